//! Which of the two command lines runs, and under which name. Messages use that name.

use std::path::Path;

use crate::command::Command;
use crate::global;

/// One of the two programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// `etcd-rs-ctl`, which connects to members.
    Ctl,
    /// `etcd-rs-utl`, which works on the files of stopped members.
    Utl,
}

impl Program {
    /// The program of a root command. Only `etcd-rs-ctl` has the flags of a connection.
    pub(crate) fn of(root: &Command) -> Self {
        if std::ptr::eq(root.flags, global::FLAGS.as_slice()) { Self::Ctl } else { Self::Utl }
    }
}

/// The name under which the program was started.
pub(crate) fn started_as() -> String {
    const NAME: &str = "etcd-rs-ctl";
    if cfg!(test) {
        return NAME.to_owned();
    }
    file_name().unwrap_or_else(|| NAME.to_owned())
}

fn file_name() -> Option<String> {
    let started_as = std::env::args_os().next()?;
    Some(Path::new(&started_as).file_name()?.to_string_lossy().into_owned())
}
