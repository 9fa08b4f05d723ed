//! Selects the program by the name of its file.
//!
//! | the name | examples | program |
//! |---|---|---|
//! | contains `etcd`, and later `utl` | `etcdutl`, `etcd-rs-utl.old` | [`Program::Utl`] |
//! | contains `etcd`, and later `ctl` | `etcdctl`, `etcd-rs-ctl-3.7` | [`Program::Ctl`] |
//! | otherwise begins with `etcd` | `etcd`, `etcd-rs.old` | the server |
//! | anything else | | the one it was built as |
//!
//! One file with links works under all names. Messages use the name under which the program was started.

use std::path::Path;

use crate::command::{self, Command};
use crate::utl;

/// One of the two programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// `etcd-rs-ctl`, which connects to members.
    Ctl,
    /// `etcd-rs-utl`, which works on the files of stopped members.
    Utl,
}

/// The program that a file name selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NamedProgram {
    /// `etcd-rs`.
    Server,
    /// One of the command lines.
    Tool(Program),
}

impl NamedProgram {
    /// The program that the name of this process selects, if any.
    #[must_use]
    pub fn of_process() -> Option<Self> {
        Self::of(&file_name()?)
    }

    fn of(file_name: &str) -> Option<Self> {
        let (before, after) = file_name.split_once("etcd")?;
        let tools = [("ctl", Program::Ctl), ("utl", Program::Utl)].into_iter();
        match tools.filter_map(|(word, tool)| Some((after.find(word)?, tool))).min_by_key(|(at, _)| *at) {
            Some((_, tool)) => Some(Self::Tool(tool)),
            None => before.is_empty().then_some(Self::Server),
        }
    }
}

impl Program {
    /// The root command.
    pub(crate) fn root(self) -> &'static Command {
        match self {
            Self::Ctl => &command::ROOT,
            Self::Utl => &utl::ROOT,
        }
    }

    /// The program that owns this root command.
    pub(crate) fn of(root: &'static Command) -> Self {
        if std::ptr::eq(root, &utl::ROOT) { Self::Utl } else { Self::Ctl }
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: `etcdutl.old` started the client.
    #[test]
    fn a_copy_with_a_suffix_is_the_same_program() {
        for (names, expected) in [
            (["etcd", "etcd-rs"], Some(NamedProgram::Server)),
            (["etcdctl", "etcd-rs-ctl"], Some(NamedProgram::Tool(Program::Ctl))),
            (["etcdutl", "etcd-rs-utl"], Some(NamedProgram::Tool(Program::Utl))),
            (["other", "ask-etcd"], None),
        ] {
            for suffix in ["", ".old", "-3.7", "_linux_amd64"] {
                assert_eq!(names.map(|name| NamedProgram::of(&format!("{name}{suffix}"))), [expected; 2]);
            }
        }
    }
}
