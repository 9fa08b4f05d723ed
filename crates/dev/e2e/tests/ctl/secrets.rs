//! No command shows a secret from a variable or a file, whether that is well-formed or not.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use etcd_rs_e2e::{Session, Target, programs, run};

const MARKER: &str = "m4rk3r";
const KEY: &str = "-----BEGIN PRIVATE KEY-----\nm4rk3r\n-----END PRIVATE KEY-----";

/// Runs a command line with only these variables. Returns whether it has succeeded.
fn hides(program: &Path, dir: &Path, line: &str, variables: &[(&str, &str)]) -> bool {
    let mut command = Command::new(program);
    command.env_clear().envs(variables.iter().copied()).current_dir(dir).stdin(Stdio::null());
    let output = command.args(line.split(' ')).output().unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(!said.to_lowercase().contains(MARKER), "{line} with {variables:?}: {said}");
    output.status.success()
}

/// URLs with a password. Its characters may end a part of a URL, or an element of a list.
fn with_passwords(address: &str) -> Vec<String> {
    let passwords = ["m4rk3r", "m4rk3r@m4rk3r", "m4rk3r/m4rk3r", "m4rk3r,m4rk3r", "m4rk3r m4rk3r"];
    let logins =
        ["http://", "htp://", ""].map(|scheme| passwords.map(|it| format!("{scheme}me:{it}@{address}")));
    logins.concat()
}

/// Regression: the warning about an unknown variable, `--debug`, the help of the v2 commands, and each error about an
/// endpoint showed the password.
#[test]
fn the_client_shows_no_secret() {
    programs();
    run(Target::Binary, async |member| {
        Session::anonymous(&member).enable(MARKER).await;
        let url = member.client_url();
        let dir = member.scratch();
        let ctl = |line: &str, variables: &[(&str, &str)]| {
            let defaults = [
                ("ETCDCTL_ENDPOINTS", url),
                ("ETCDCTL_DIAL_TIMEOUT", "60s"),
                ("ETCDCTL_COMMAND_TIMEOUT", "60s"),
            ];
            hides(&programs().ctl, dir, line, &[&defaults, variables].concat())
        };
        let root = ("ETCDCTL_USER", "root:m4rk3r");
        assert!(ctl("get a --debug", &[root, ("ETCDCTL_ROOT_PASSWORD", MARKER)]));
        assert!(ctl("endpoint status --debug", &[("ETCDCTL_USER", "root"), ("ETCDCTL_PASSWORD", MARKER)]));
        for variable in [
            ("ETCDCTL_USER", "root:m4rk3r-wrong"),
            ("ETCDCTL_USER", "root m4rk3r"),
            ("ETCDCTL_AUTH_JWT_TOKEN", MARKER),
            ("ETCDCTL_AUTH_JWT_TOKEN", "m4rk3r\n\u{e4}"),
            ("ETCDCTL_KEY", KEY),
            ("ETCDCTL_CACERT", &KEY.replace('\n', " ")),
        ] {
            assert!(!ctl("get a --debug", &[variable]), "{variable:?}");
        }
        assert!(!ctl("get a", &[("ETCDCTL_CERT", KEY), ("ETCDCTL_KEY", KEY)]));
        assert!(!ctl("get a --user=root", &[root]));
        assert!(!ctl("get a -uroot:m4rk3r", &[]) && !ctl("auth enable --root-password-file=m4rk3r", &[]));

        let v2 = ("ETCDCTL_API", "2");
        assert!(ctl("--help", &[v2, ("ETCDCTL_USERNAME", "root:m4rk3r"), ("ETCDCTL_KEY_FILE", KEY)]));
        assert!(!ctl("get a --debug", &[v2, ("ETCDCTL_USERNAME", "root:m4rk3r")]));
        let urls = with_passwords(url.trim_start_matches("http://"));
        for url in &urls {
            assert!(!ctl("get a --debug", &[("ETCDCTL_ENDPOINTS", url)]));
            assert!(!ctl("get a --debug", &[v2, ("ETCDCTL_ENDPOINTS", url)]));
        }
        for line in
            ["endpoint health", "endpoint status --cluster", "check cluster", "defrag", "snapshot save out"]
        {
            assert!(!ctl(line, &[root, ("ETCDCTL_ENDPOINTS", &urls[0])]), "{line}");
        }
        assert!(ctl("get --help", &[v2, ("ETCDCTL_ENDPOINTS", &urls[0])]));
        assert!(!ctl(&format!("make-mirror {}", urls[0]), &[root]));
    });
}

/// Regression: `init` quoted a URL that it had refused for its password.
#[test]
fn the_deployment_tool_shows_no_secret() {
    let dir = tempfile::tempdir().unwrap();
    let utl = |line: &str| hides(&programs().utl, dir.path(), line, &[]);
    for url in with_passwords("127.0.0.1").iter().filter(|url| !url.contains(' ')) {
        for words in [format!("--standby-of={url}"), format!("--backup={url}"), format!("b={url}")] {
            assert!(!utl(&format!("init refused a=127.0.0.1 {words}")), "{words}");
        }
    }
    assert!(utl("init prod a=127.0.0.1 --backup=s3://bucket"));
    let on_one_line = KEY.replace('\n', "");
    for (file, texts) in [
        ("cluster.env", ["ETCD_STANDBY_USER=a:m4rk3r", "ETCD_STANDBY_USER: a:m4rk3r", "A='m4rk3r"]),
        ("a/etcd-rs.env", ["ETCD_STANDBY_USER=a:m4rk3r", "m4rk3r", "A='m4rk3r"]),
        ("root/bucket.env", ["AWS_SECRET_ACCESS_KEY=m4rk3r", "m4rk3r", "A='m4rk3r"]),
        ("root/root-password", [MARKER, "m4rk3r\nm4rk3r", "m4rk3r\0"]),
        ("authorities/ca.key", [KEY, &on_one_line, MARKER]),
        ("authorities/ca.crt", [KEY, &on_one_line, MARKER]),
        ("a/peer.key", [KEY, &on_one_line, MARKER]),
    ] {
        let path = dir.path().join("prod").join(file);
        let before = fs::read(&path).unwrap_or_default();
        for text in texts {
            fs::write(&path, text).unwrap();
            utl("init prod");
        }
        fs::write(&path, before).unwrap();
    }
    fs::write(dir.path().join("key"), KEY).unwrap();
    for line in ["snapshot status key", "snapshot restore key", "hashkv key", "bbolt check key"] {
        assert!(!utl(line), "{line}");
    }
}
