//! Tests of the binary that need no running member.

#![expect(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod arguments;
mod init;
mod utl;

use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// The binary, started under a name.
fn program(name: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_etcd-rs"));
    command.arg0(name);
    command
}
