//! The commands of `etcd-rs-utl`, which use no environment variables. Those that work on hosts are in `deployment`.
//!
//! They have the same structure as those of `etcd-rs-ctl` (`command`), with a root command and global flags
//! of their own.

pub(crate) mod bbolt;
mod data_dir;
pub(crate) mod database;
mod defrag;
pub(crate) mod hashkv;
pub(crate) mod log;
pub(crate) mod migrate;
pub(crate) mod migrate_from_etcd;
mod required;
mod rewrite;
pub(crate) mod snapshot;
pub(crate) mod stopped;

use crate::command::{Action, Command, completion, help, version};
use crate::deployment::{deploy, init, restore, switch};
use crate::flags::{Flag, Kind};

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

/// The root command.
pub(crate) static ROOT: Command = Command::new(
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
