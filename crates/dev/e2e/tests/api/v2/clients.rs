//! Clients that only know the v2 API: python-etcd, Patroni and the old etcdctl.

use std::process::Output;

use e2e::{Member, Settings, Target, real_etcd, run_alone};
use tokio::process::Command;

use super::COMPARED_BEFORE;
use etcd_rs_e2e as e2e;

async fn start(target: Target) -> Member {
    Member::start_with(target, Settings { flags: &["--enable-v2=true"], ..Settings::default() }).await
}

/// Runs a script with the address of a server.
fn python(script: &'static str) {
    let run = async |target| {
        let member = start(target).await;
        let address = member.client_url().trim_start_matches("http://");
        let mut python = Command::new("/usr/bin/python3");
        let said = python.args(["-c", script, address]).output().await.expect("Debian's Python is installed");
        assert!(said.status.success(), "{target:?}: {}", String::from_utf8_lossy(&said.stderr));
    };
    run_alone(run(Target::Binary));
    // The script must be right about etcd.
    if Target::Real.is_before("3.6", "the v2 API") {
        run_alone(run(Target::Real));
    }
}

#[test]
fn python_etcd_works() {
    python(include_str!("python_etcd.py"));
}

#[test]
fn patroni_elects_a_leader() {
    python(include_str!("patroni.py"));
}

/// The command lines of etcdctl, in their order.
const COMMANDS: &[&str] = &[
    "set /a 1",
    "get /a",
    "get /none",
    "mk /a 2",
    "mk /d/b 2",
    "update /a 3",
    "update /none 3",
    "set /a 4 --swap-with-value 9",
    "set /a 4 --swap-with-value 3",
    "ls --sort",
    "ls --sort / --recursive -p",
    "mkdir /d",
    "mkdir /e --ttl 100",
    "updatedir /e --ttl 200",
    "rm /d",
    "rmdir /d",
    "rm /d --recursive",
    "rmdir /e",
    "ls /d",
    "get /a/b",
    "-o extended get /none",
    "role add ops",
    "role grant ops --path /a* --readwrite",
    "role get ops",
    "role list",
    "user add root:r",
    "user add alice:a",
    "user grant alice --roles ops",
    "user get alice",
    "user list",
    "auth enable",
    "get /a",
    "set /a 5",
    "-u alice:a set /a 5",
    "-u alice:a set /b 5",
    "-u alice:wrong get /a",
    "-u root:r user remove alice",
    "-u root:r role revoke guest --path /* --write",
    "set /a 5",
    "-u root:r auth disable",
    "set /a 5",
];

#[test]
fn etcdctl_prints_the_same_as_with_etcd() {
    if !Target::Real.is_before(COMPARED_BEFORE, "the v2 API") {
        return;
    }
    run_alone(async {
        let (ours, real) = tokio::join!(start(Target::Binary), start(Target::Real));
        let run = async |member: &Member, line: &str| {
            let mut etcdctl = Command::new(real_etcd().join("etcdctl"));
            etcdctl.env("ETCDCTL_API", "2").args(["--endpoints", member.client_url()]).args(line.split(' '));
            let Output { status, stdout, stderr } = etcdctl.output().await.expect("etcdctl can be run");
            // Errors end with an index.
            let said = [stdout, stderr].map(|said| String::from_utf8_lossy(&said).into_owned()).concat();
            let said: String =
                said.split_inclusive([' ', '\n']).filter(|word| !word.starts_with('[')).collect();
            (status.code(), said)
        };
        for line in COMMANDS {
            let (one, other) = tokio::join!(run(&ours, line), run(&real, line));
            assert_eq!(one, other, "{line}");
        }
    });
}

/// `etcd-rs-ctl put` said no more than that it does not know `put`.
#[test]
fn commands_of_the_v3_api_are_refused_with_the_reason() {
    let run = |arguments: &[&str]| {
        let mut ctl = std::process::Command::new(&e2e::programs().ctl);
        let variables = [("ETCDCTL_API", "2"), ("ETCDCTL_ENDPOINTS", "http://127.0.0.1:1")];
        let said = ctl.envs(variables).args(arguments).output().expect("etcd-rs-ctl can be run");
        let text = if said.status.success() { said.stdout } else { said.stderr };
        (said.status.code(), String::from_utf8(text).expect("the output is text"))
    };
    let (code, said) = run(&["put", "a", "b"]);
    assert!(code == Some(1) && said.contains("Unset ETCDCTL_API"), "{said}");
    // Without a command, the help is printed.
    let (code, said) = run(&[]);
    assert!(code == Some(0) && said.contains("cluster-health"), "{said}");
}
