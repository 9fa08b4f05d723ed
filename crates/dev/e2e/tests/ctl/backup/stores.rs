//! `backup` with MinIO, and with a store that is full.

use std::fs;
use std::process::Command;

use api::etcdserverpb as pb;
use etcd_rs_e2e::random::Source;
use etcd_rs_e2e::{Http, Member, Running, Shell, Target, eventually, free_port, put, run, tool};

use super::commands::metric;
use super::{Backup, logs};

const CERTIFICATES: &str = "mkdir -p .minio/certs
new() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \"$@\"; }
new -subj /CN=ca -keyout ca.key -out ca.crt -addext subjectAltName=IP:127.0.0.1
new -subj /CN=ca -keyout other.key -out other.crt -addext subjectAltName=IP:127.0.0.1
new -subj /CN=minio -keyout .minio/certs/private.key -out .minio/certs/public.crt -CA ca.crt -CAkey ca.key \
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";

/// Creates the bucket `locked` with the folder `prod`, as a console does.
const LOCKED_BUCKET: &str = r#"put() {
    curl -sS --fail-with-body --noproxy '*' --cacert ca.crt --aws-sigv4 aws:amz:us-east-1:s3 -u tester:test-secret -X PUT \
        -H "x-amz-content-sha256: $(printf %s "$2" | sha256sum | cut -c-64)" -H "$3" -H 'content-type: text/xml' \
        -H "content-md5: $(printf %s "$2" | openssl md5 -binary | base64)" -d "$2" "https://$ADDRESS/$1"
}
put locked '' 'x-amz-bucket-object-lock-enabled: true'
put locked/prod/ '' 'accept: */*'
rule='<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>'
put 'locked?object-lock=' \
    "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>$rule</ObjectLockConfiguration>" 'accept: */*'"#;

/// Starts MinIO on loopback, with the bucket `bucket`.
async fn minio(backup: &Backup, address: &str) -> Running {
    fs::create_dir_all(backup.path("minio/bucket")).unwrap();
    let mut command = Command::new(tool("minio"));
    command.args(["server", "--quiet", "--address", address]).arg(backup.path("minio")).env_clear();
    command.env("HOME", backup.path("")).envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]);
    let server =
        Running::new(command.envs([("MINIO_ROOT_USER", "tester"), ("MINIO_ROOT_PASSWORD", "test-secret")]));
    eventually("MinIO", async || (backup.ask("list @").code == Some(0)).then_some(())).await;
    server
}

fn in_bucket(member: &Member, url: &str) -> Backup {
    // With these credentials no request asks a cloud for others. Values from a secret often have a line end.
    let variables = [
        ("AWS_ENDPOINT_URL", url),
        ("AWS_ACCESS_KEY_ID", "tester"),
        ("AWS_SECRET_ACCESS_KEY", "test-secret"),
    ];
    let variables = variables.map(|(name, value)| (name, format!("{value}\n"))).into();
    Backup { location: "s3://bucket/a/prod".to_owned(), variables, ..Backup::of(Shell::ours(member)) }
}

/// Puts so much noise that a snapshot needs two parts, and returns one value.
async fn fill(member: &Member) -> Vec<u8> {
    let mut random = Source::new(1);
    let noise: Vec<u8> =
        (0..1 << 18).flat_map(|_| random.below(1 << 31).to_le_bytes()[..3].to_vec()).collect();
    for number in 0..12 {
        member
            .put_with(pb::PutRequest { value: noise.clone().into(), ..put(&format!("large{number}"), "") })
            .await;
    }
    noise
}

#[test]
fn a_bucket_may_have_a_private_ca_and_object_lock() {
    run(Target::Binary, async |member| {
        let address = format!("127.0.0.1:{}", free_port());
        let mut backup = in_bucket(&member, &format!("https://{address}"));
        let directory = backup.path("");
        let sh = |script: &str| {
            let output = Command::new("sh")
                .args(["-ec", script])
                .env("ADDRESS", &address)
                .current_dir(&directory)
                .output();
            assert!(output.as_ref().unwrap().status.success(), "{output:?}");
        };
        sh(CERTIFICATES);
        backup.variables.push(("AWS_CA_BUNDLE", "ca.crt".to_owned()));
        let server = minio(&backup, &address).await;
        sh(LOCKED_BUCKET);
        backup.location = "s3://locked/prod".to_owned();
        // The first write of a process is one request, or has parts.
        drop(backup.begin(&member, "").await);
        let running = backup.start("--retention 1ms --snapshot-interval 1s");
        logs(&running, "old objects");
        backup.finish(running, &member).await;
        fill(&member).await;
        backup.location = "s3://locked/large".to_owned();
        backup.finish(backup.begin(&member, "").await, &member).await;
        backup.variables.pop();
        backup.refuses("list @", "certificate");

        // Regression: a server was refused if its own certificate was the trusted CA.
        drop(server);
        sh("cp ca.key .minio/certs/private.key; cp ca.crt .minio/certs/public.crt");
        backup.variables.push(("AWS_CA_BUNDLE", "ca.crt".to_owned()));
        let _server = minio(&backup, &address).await;
        backup.says("verify @");
        for wrong in [
            ("AWS_CA_BUNDLE", "other.crt".to_owned()),
            ("AWS_ENDPOINT_URL", format!("https://{}", address.replace("127.0.0.1", "localhost"))),
        ] {
            backup.variables.push(wrong);
            backup.refuses("list @", "certificate");
            backup.variables.pop();
        }
    });
}

/// Regression: a running backup kept the certificates that it had read at its start.
#[test]
fn a_running_backup_follows_the_renewal_of_the_trusted_certificates() {
    for variable in ["AWS_CA_BUNDLE", "SSL_CERT_FILE"] {
        run(Target::Binary, async |member| {
            let address = format!("127.0.0.1:{}", free_port());
            let mut backup = in_bucket(&member, &format!("https://{address}"));
            backup.variables.push((variable, "ca.crt".to_owned()));
            let renew = async |script: &str| {
                let output = Command::new("sh").args(["-ec", script]).current_dir(backup.path("")).output();
                assert!(output.as_ref().unwrap().status.success(), "{output:?}");
                minio(&backup, &address).await
            };
            let mut server = renew(CERTIFICATES).await;
            let running = backup.begin(&member, "").await;
            let self_signed = format!(
                "{CERTIFICATES}; cp ca.key .minio/certs/private.key; cp ca.crt .minio/certs/public.crt"
            );
            // Only a bundle can trust a server whose certificate is that of a CA.
            let scripts = [CERTIFICATES, &self_signed, &self_signed];
            for script in &scripts[..if variable == "AWS_CA_BUNDLE" { 3 } else { 1 }] {
                drop(server);
                server = renew(script).await;
                member.put("renewed", "").await;
                backup.saved(&member).await;
            }
            backup.finish(running, &member).await;
        });
    }
}

#[test]
fn a_backup_to_s3_outlasts_a_store_that_is_down() {
    run(Target::Binary, async |member| {
        let address = format!("127.0.0.1:{}", free_port());
        let backup = in_bucket(&member, &format!("http://{address}"));
        let server = minio(&backup, &address).await;
        let noise = fill(&member).await;
        let metrics = format!("127.0.0.1:{}", free_port());
        let running = backup.begin(&member, &format!("--spool-size 1MB --listen-metrics {metrics}")).await;
        let saved = member.revision().await;
        drop(server);
        for _ in 0..2 {
            member.put_with(pb::PutRequest { value: noise.clone().into(), ..put("large0", "") }).await;
        }
        logs(&running, "the spool is full");
        member.put("meanwhile", "x").await;
        let page = eventually("a failure", async || {
            let page = Http::send_to(&metrics, "GET", "/metrics", &[], "").await.body().await;
            (metric(&page, "failures_total{side=\"store\"}") != "0").then_some(page)
        })
        .await;
        assert!((2..=saved).contains(&metric(&page, "revision").parse().unwrap()), "{page}");
        let _server = minio(&backup, &address).await;
        backup.saved(&member).await;
        backup.finish(running, &member).await;
        assert_eq!(backup.ranges().len(), 1);
    });
}

/// Regression: a new chain waited for its first snapshot, and the retention waited for that chain.
#[test]
fn the_retention_runs_while_the_store_refuses_writes() {
    etcd_rs_e2e::privilege::require_namespaces();
    run(Target::Binary, async |member| {
        let backup = Backup::of(Shell::ours(&member));
        let running = backup.begin(&member, "--snapshot-interval 100ms").await;
        logs(&running, "saved a snapshot");
        drop(running);
        member.put("a", "").await;
        member.compact(member.revision().await).await;
        let run = backup.command("run @ --interval 100ms --retention 1ms");
        let script = "mv store old; mkdir store; mount -t tmpfs -o size=4m none store; cp -r old/* store
                      cat /dev/zero >store/.filler; exec \"$@\"";
        let mut command = Command::new("unshare");
        command.args(["-rm", "sh", "-c", script, "sh"]).arg(run.get_program()).args(run.get_args());
        let running = Running::new(command.current_dir(backup.path("")));
        logs(&running, "cannot write to store");
        logs(&running, "saved a snapshot");
    });
}
