//! `backup` with a server that responds as a proxy or a broken cloud may, and with credentials that must stay secret.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use etcd_rs_e2e::{Member, Shell, Target, eventually, run};

use super::Backup;

const MARKER: &str = "TOPSECRET";
const LOCATIONS: [&str; 3] = ["s3://bucket/prod", "gs://bucket/prod", "az://bucket/prod"];

/// A backup whose three clouds are one server. `respond` gets the head of a request, and returns a status and a body.
fn in_clouds(member: &Member, respond: impl Fn(&str) -> (u16, String) + Send + 'static) -> Backup {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let (status, body) =
                respond(&lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join(" "));
            let head = format!("HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {}", body.len());
            drop(write!(stream, "{head}\r\n\r\n{body}"));
        }
    });
    let account = format!(
        r#"{{"gcs_base_url":"{url}","disable_oauth":true,"client_email":"","private_key_id":"","private_key":"{MARKER}"}}"#
    );
    // With these credentials no request asks a cloud for others.
    let variables = vec![
        ("AWS_ENDPOINT_URL", url.clone()),
        ("AWS_ACCESS_KEY_ID", format!("{MARKER}id")),
        ("AWS_SECRET_ACCESS_KEY", format!("{MARKER}key")),
        ("AWS_SESSION_TOKEN", format!("{MARKER}token")),
        ("GOOGLE_SERVICE_ACCOUNT_KEY", account),
        ("GOOGLE_ALLOW_HTTP", "true".to_owned()),
        ("AZURE_STORAGE_ENDPOINT", url),
        ("AZURE_ALLOW_HTTP", "true".to_owned()),
        ("AZURE_STORAGE_ACCOUNT_NAME", "account".to_owned()),
        ("AZURE_STORAGE_SAS_TOKEN", format!("sv=1&sig={MARKER}%2Bsig")),
    ];
    Backup { variables, ..Backup::of(Shell::ours(member)) }
}

/// A listing of these names, for the cloud that a request is meant for.
fn listing(request: &str, names: &[&str]) -> (u16, String) {
    let entries = |entry: &str| names.iter().map(|name| entry.replace("NAME", name)).collect::<String>();
    let blob = "<Blob><Name>NAME</Name><Properties><Last-Modified>Thu, 01 Jan 2026 00:00:00 GMT</Last-Modified>\
                <Content-Length>1</Content-Length><Content-Type>a</Content-Type></Properties></Blob>";
    let object =
        "<Contents><Key>NAME</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>";
    match request.contains("comp=list") {
        true => (200, format!("<EnumerationResults><Blobs>{}</Blobs></EnumerationResults>", entries(blob))),
        false => (200, format!("<ListBucketResult>{}</ListBucketResult>", entries(object))),
    }
}

/// Regression: a maintenance page counted as an empty backup, so members without data began an empty cluster.
#[test]
fn only_a_listing_shows_that_a_backup_is_empty() {
    run(Target::Binary, async |member| {
        let page = in_clouds(&member, |_| (200, "<html><body><h1>Back soon</h1></body></html>".to_owned()));
        let empty = in_clouds(&member, |request| listing(request, &[]));
        for location in LOCATIONS {
            page.refuses(&format!("list {location}"), "the response is not a listing");
            empty.says(&format!("list {location}"));
        }
    });
}

/// Regression: one name with a doubled slash made each listing fail.
#[test]
fn an_object_with_an_odd_name_is_ignored() {
    run(Target::Binary, async |member| {
        let snapshot = "prod/0000000000000007-000000000001/000000000002-000000000002-0000000001000-0000000001000.snapshot";
        let names = ["prod//notes", "prod/../a", snapshot, "prod/a&#xD;b", "prod/a\tb"];
        let backup = in_clouds(&member, move |request| listing(request, &names));
        for location in LOCATIONS {
            assert!(backup.says(&format!("list {location}")).contains("revisions 2 to 2"), "{location}");
        }
    });
}

/// Runs a command that must fail for a cause, and shows the marker neither as text nor as bytes.
fn hides_the_marker(backup: &Backup, line: &str, cause: &str) {
    let said = backup.ask(line);
    let text = format!("{}{}", said.out, said.err);
    let bytes = format!("{:?}", MARKER.as_bytes());
    assert!(said.code != Some(0) && text.contains(cause), "{line}: {text}");
    assert!(!text.contains(MARKER) && !text.contains(bytes.trim_matches(['[', ']'])), "{line}: {text}");
}

/// Regression: errors quoted locations with passwords, malformed credentials, and the tokens that a server repeated.
#[test]
fn no_error_shows_a_secret() {
    run(Target::Binary, async |member| {
        let echo = |request: &str| {
            (403, format!("<Error><Code>Denied</Code><Message>{request}</Message><Id>{request}</Id></Error>"))
        };
        let mut backup = in_clouds(&member, echo);
        for location in LOCATIONS {
            hides_the_marker(&backup, &format!("list {location}"), "Denied");
        }
        for location in [
            "s3://id:@@bucket/prod",
            "s3://id:@/more@bucket",
            "s3://id:@",
            "s3+http://id:@@host/bucket",
            "az://bucket/prod?sv=1&sig=@",
            "https://host/bucket?sig=@",
            "AccountName=a;AccountKey=@",
        ] {
            let location = location.replacen('@', MARKER, 1);
            for command in ["list", "run", "verify"] {
                let output = backup.command(command).arg(&location).output().unwrap();
                let text = String::from_utf8_lossy(&output.stderr);
                assert!(
                    !output.status.success() && text.contains("location") && !text.contains(MARKER),
                    "{text}"
                );
            }
        }

        let account =
            r#"{"client_email":"","private_key_id":"","private_key":"-----BEGIN PRIVATE KEY----- @ -"}"#;
        let usual = backup.variables.clone();
        let file = backup.path("account.json").display().to_string();
        fs::write(&file, format!(r#"{{"type":"{MARKER}"}}"#)).unwrap();
        for (name, value) in [
            ("AWS_ENDPOINT_URL", "http://id:@host"),
            ("AWS_REGION", "eu AWS_SECRET_ACCESS_KEY=@"),
            ("AWS_SKIP_SIGNATURE", "false AWS_SECRET_ACCESS_KEY=@"),
            ("AWS_SESSION_TOKEN", "@\nmore"),
            ("AWS_CA_BUNDLE", "-----BEGIN PRIVATE KEY----- @"),
            ("GOOGLE_SERVICE_ACCOUNT_KEY", "\"@\""),
            ("GOOGLE_SERVICE_ACCOUNT_KEY", account),
            ("GOOGLE_SERVICE_ACCOUNT", account),
            ("GOOGLE_APPLICATION_CREDENTIALS", account),
            ("GOOGLE_APPLICATION_CREDENTIALS", &file),
            ("AZURE_STORAGE_ACCOUNT_KEY", "AccountName=a;AccountKey=@"),
        ] {
            backup.variables.clone_from(&usual);
            backup.variables.retain(|(other, _)| *other != "GOOGLE_SERVICE_ACCOUNT_KEY");
            backup.variables.push((name, value.replace('@', MARKER)));
            let cloud =
                ["AWS", "GOOGLE", "AZURE"].iter().position(|prefix| name.starts_with(prefix)).unwrap();
            hides_the_marker(&backup, &format!("list {}", LOCATIONS[cloud]), name);
        }

        fs::write(backup.path("wrong"), format!("{MARKER}\n")).unwrap();
        for line in ["verify . --key-file wrong", "new-key wrong"] {
            hides_the_marker(&backup, line, "wrong: line 1 is not a key");
        }
        let key = "5e".repeat(32);
        let said = backup.ask(&format!("verify . --key-file {key}"));
        assert!(said.err.contains("in place of the name") && !said.err.contains(&key), "{said:?}");
    });
}

#[test]
fn a_restore_request_logs_no_secret_of_its_location() {
    etcd_rs_e2e::run_alone(async {
        let mut member = Member::stopped(Target::Binary);
        let flags =
            ["--auto-join", "--restore-request=1", &format!("--restore-from=s3://id:{MARKER}@bucket")];
        member.add_flags(flags.map(str::to_owned));
        member.begin().await;
        let log =
            async || fs::read_to_string(member.log()).ok().filter(|log| log.contains("is not a location"));
        let log = eventually("the error", log).await;
        let mut lines = log.lines().filter(|line| line.contains("bootstrap/"));
        assert!(lines.clone().count() > 1 && lines.all(|line| !line.contains(MARKER)), "{log}");
    });
}
