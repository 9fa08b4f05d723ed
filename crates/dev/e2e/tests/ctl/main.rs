//! Tests of `etcd-rs-ctl` and `etcd-rs-utl`. Most of them compare the output with that of etcdctl, with
//! members of etcd-rs and of a real etcd.

#![allow(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod access;
mod backup;
mod get;
mod golden;
mod history;
mod key_files;
mod locks;
mod members;
mod mirror;
mod own_output;
mod quota;
mod released;
mod restore_prefix;
mod same;
mod secrets;
mod snapshot;
mod terminal;
mod undelete;
mod usage;
mod utl;
mod walkthrough;
mod watch;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use etcd_rs_e2e as e2e;

fn ours() -> PathBuf {
    e2e::programs().ctl.clone()
}

fn theirs() -> PathBuf {
    e2e::real_etcd().join("etcdctl")
}

/// The exit code and output of a command.
#[derive(Debug, PartialEq, Eq)]
struct Said {
    code: Option<i32>,
    output: String,
    error: String,
}

fn ask(program: &Path, endpoints: &str, line: &str, stdin: &str) -> Said {
    let mut child = Command::new(program)
        .env_remove("ETCDCTL_API")
        .args(e2e::LONG_TIMEOUTS)
        .args(["--endpoints", endpoints])
        .args(line.split_whitespace().map(|word| word.trim_matches('\'')))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The write fails if the program exits before it reads stdin.
    child.stdin.take().unwrap().write_all(stdin.as_bytes()).unwrap_or(());
    let output = child.wait_with_output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    Said {
        code: output.status.code(),
        output: String::from_utf8_lossy(&output.stdout).into_owned(),
        // The real etcdctl also prints the log of its client library.
        error: errors.lines().filter(|line| line.starts_with("Error: ")).collect(),
    }
}
