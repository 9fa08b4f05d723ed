//! The server on x86-64 processors without newer instructions, which qemu-user emulates.

#![cfg(target_arch = "x86_64")]

use std::process::Command;

use e2e::{LONG_TIMEOUTS, Running, free_port, programs, run_alone};
use tempfile::TempDir;

use etcd_rs_e2e as e2e;

/// Regression: RocksDB's checksum used PCLMULQDQ from about 200 bytes on, so the server died of SIGILL at a put.
///
/// `qemu64` lacks SSE 4.2, `Nehalem` lacks PCLMULQDQ, and `Westmere` has both. Each processor checks the checksums
/// that the one before it wrote.
#[test]
fn a_data_directory_moves_between_processors_with_and_without_checksum_instructions() {
    run_alone(async {
        let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
        let [client, peer] = [free_port(), free_port()].map(|port| format!("http://127.0.0.1:{port}"));
        let ctl = |words: &[&str]| {
            let mut command = Command::new(&programs().ctl);
            let output =
                command.args(["--endpoints", &client]).args(LONG_TIMEOUTS).args(words).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        let mut values = String::new();
        for (number, processor) in ["qemu64", "Westmere", "Nehalem"].into_iter().enumerate() {
            let mut command = Command::new("qemu-x86_64");
            command.args(["-cpu", processor]).arg(&programs().server).current_dir(directory.path());
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            let server = Running::new(command.args(["--listen-peer-urls", &peer]));
            while !server.complaint().contains("ready to serve client requests") {}
            for size in [1, 200, 5000, 100_000] {
                let value = "x".repeat(size);
                assert_eq!(ctl(&["put", &format!("{number}/{size:06}"), &value]), "OK\n", "{processor}");
                values += &format!("{value}\n");
            }
            assert!(ctl(&["get", "--prefix", "--print-value-only", ""]) == values, "{processor}");
            server.signal("TERM");
            server.ended().await;
        }
    });
}
