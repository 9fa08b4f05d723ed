//! The server without any flags, and with etcd's sample configuration. It uses etcd's default ports, so it
//! runs in a network namespace.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use e2e::{LONG_TIMEOUTS, Running, Target, programs, run_alone};

use etcd_rs_e2e as e2e;

use crate::{on_both, program};

/// Starts the server in a directory, and returns it with its process ID.
fn start(target: Target, directory: &Path, flags: &[&str]) -> (Running, String) {
    e2e::privilege::require_namespaces();
    let script = "ip link set lo up && echo $$ && exec \"$0\" \"$@\"";
    let mut command = Command::new("unshare");
    command
        .args(["--map-root-user", "--net", "sh", "-c", script])
        .arg(program(target).get_program())
        .args(flags);
    // Environment variables could set flags, too.
    let server = Running::new(command.env_clear().current_dir(directory));
    let process = server.line();
    (server, process)
}

/// The log lines up to the one that reports readiness.
fn log(server: &Running) -> Vec<String> {
    let mut lines = vec![server.complaint()];
    while !lines.iter().any(|line| line.contains("ready to serve client requests")) {
        lines.push(server.complaint());
    }
    lines
}

/// The loopback ports on which the process listens. Fails if it listens on another address.
fn ports(process: &str) -> Vec<u16> {
    let table = fs::read_to_string(format!("/proc/{process}/net/tcp")).unwrap();
    let loopback = format!("{:08X}", u32::from_ne_bytes(Ipv4Addr::LOCALHOST.octets()));
    let listening = table.lines().filter_map(|line| {
        let [_, local, _, "0A", ..] = line.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        let (address, port) = local.split_once(':').unwrap();
        assert_eq!(address, loopback, "{table}");
        Some(u16::from_str_radix(port, 16).unwrap())
    });
    let mut ports: Vec<u16> = listening.collect();
    ports.sort_unstable();
    ports
}

/// The output of our client, which finds the server without flags.
fn says(process: &str, words: &[&str]) -> String {
    let mut command = Command::new("nsenter");
    command.args(["--target", process, "--user", "--preserve-credentials", "--net", "--"]);
    command.arg(&programs().ctl).args(LONG_TIMEOUTS).args(words).env_clear();
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

async fn serves_without_flags(target: Target) {
    let directory = tempfile::tempdir().unwrap();
    for (begins, value) in [("starting", "once"), ("restarting", "again")] {
        let (server, process) = start(target, directory.path(), &[]);
        let log = log(&server);
        let parts = [begins, "8e9e05c52164694d", "cdf818194e3a8c32"];
        assert!(log.iter().any(|line| parts.iter().all(|part| line.contains(part))), "{log:#?}");
        assert_eq!(ports(&process), [2379, 2380]);
        let member =
            "8e9e05c52164694d, started, default, http://localhost:2380, http://localhost:2379, false\n";
        assert_eq!(says(&process, &["member", "list"]), member);
        assert_eq!(says(&process, &["put", "started", value]), "OK\n");
        assert!(directory.path().join("default.etcd/member").is_dir());
        server.signal("TERM");
        server.ended().await;
    }
}

/// etcd's sample configuration file, which many users copy. It also configures the proxy, which no longer
/// exists.
async fn serves_with_etcds_sample_file(target: Target) {
    let directory = tempfile::tempdir().unwrap();
    let sample = include_str!("../../../../../fuzz/corpus/config_file/etcd_sample");
    fs::write(directory.path().join("etcd.conf.yml"), sample).unwrap();
    let (server, process) = start(target, directory.path(), &["--config-file=etcd.conf.yml"]);
    // The sample enables structured logging, with which etcd 3.4 does not log its readiness.
    while !server.complaint().contains("serving client traffic") {}
    assert_eq!(says(&process, &["put", "a", "1"]), "OK\n");
    server.signal("TERM");
    server.ended().await;
}

on_both! {
    the_server_needs_no_flags(target) run_alone(serves_without_flags(target));
    the_server_runs_with_etcds_sample_file(target) run_alone(serves_with_etcds_sample_file(target));
}
