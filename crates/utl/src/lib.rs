//! The commands of `etcd-rs-utl`, which is compatible with etcdutl. They use no environment variables.
//!
//! Most commands work on the files of stopped members. Those in `deployment` work on hosts. The crate `etcd-rs-ctl` parses
//! the command line, runs the command and prints its result.

mod bbolt;
#[cfg(test)]
mod completeness;
mod data_dir;
mod database;
mod defrag;
mod deployment;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod hashkv;
mod log;
mod migrate;
mod migrate_from_etcd;
mod required;
mod rewrite;
mod snapshot;
mod stopped;

use ctl::command::{Action, Command, completion, help, version};
use ctl::flags::{Flag, Kind};

use crate::deployment::{deploy, init, restore, switch};

/// The global flags.
static FLAGS: [Flag; 2] = [
    Flag::new(
        "timeout",
        Kind::Duration,
        "10s",
        "how long to wait while another process has the files open (0: no limit)",
    ),
    Flag::string("write-out", "simple", "output format (fields, json, protobuf, simple, table)").short('w'),
];

/// The subcommands of `snapshot` that `etcd-rs-ctl` has, too, as older versions of etcdctl do.
pub static OFFLINE_SNAPSHOT: [&Command; 2] = [&snapshot::restore::COMMAND, &snapshot::status::COMMAND];

/// The root command.
pub static ROOT: Command = Command::new(
    "",
    "",
    "A command line tool for the files and the hosts of etcd-rs and etcd 3.",
    Action::Parent(&[
        &bbolt::COMMAND,
        &completion::COMMAND,
        &defrag::COMMAND,
        &deploy::COMMAND,
        &hashkv::COMMAND,
        &help::COMMAND,
        &init::COMMAND,
        &migrate::COMMAND,
        &migrate_from_etcd::COMMAND,
        &restore::COMMAND,
        &snapshot::COMMAND,
        &switch::FROM_ETCD,
        &switch::TO_ETCD,
        &version::COMMAND,
    ]),
)
.flags(&FLAGS);
