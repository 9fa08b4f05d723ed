//! Setup of members by an operator: flags, configuration files, certificates and the files in `contrib`. The
//! tests run our server and a real etcd as processes.

#![allow(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod bootstrap;
mod contrib;
mod docs;
mod from_source;
mod helm;
mod init;
mod mistakes;
mod namespace;
mod no_flags;
mod old_processors;
mod packages;
mod startup;
mod three_hosts;
mod tls;

use std::path::{Path, PathBuf};
use std::process::Command;

use e2e::Target;

use etcd_rs_e2e as e2e;

/// The server program of a target, without the environment variables of the tests.
fn program(target: Target) -> Command {
    let mut command = Command::new(match target {
        Target::Real => e2e::real_etcd().join("etcd"),
        Target::InProcess | Target::Binary => e2e::programs().server.clone(),
    });
    command.env_remove("ETCD_REAL").env_remove("ETCD_RS_BIN").env_remove("ETCD_RS_SEED");
    command
}

/// A file in `contrib`.
fn contrib_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../contrib").join(name)
}

/// Creates two tests from each line: with our server and with a real etcd.
macro_rules! on_both {
    ($($test:ident($target:ident) $run:expr;)+) => {$(
        mod $test {
            use super::*;
            #[test]
            fn binary() {
                let $target = $crate::Target::Binary;
                $run
            }
            #[test]
            fn real_etcd() {
                let $target = $crate::Target::Real;
                $run
            }
        }
    )+};
}
use on_both;
