//! The command tree, and how a command line is matched to a command.

/// The action of a command that runs an async function.
#[doc(hidden)]
#[macro_export]
macro_rules! run {
    ($function:ident) => {
        $crate::command::Action::Run(|invocation| Box::pin($function(invocation)))
    };
}

mod alarm;
mod any_member;
mod auth;
mod backup;
mod check;
mod compaction;
pub mod completion;
mod defrag;
mod del;
mod downgrade;
mod du;
mod elect;
mod endpoint;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod get;
pub mod help;
mod history;
mod key_files;
mod key_range;
mod lease;
mod lock;
mod ls;
mod make_mirror;
mod member;
mod move_leader;
pub mod options;
mod put;
mod quota;
mod restore;
mod role;
mod session;
mod snapshot;
mod standby;
mod tokens;
mod top;
mod txn;
mod user;
pub mod version;
mod watch;

use std::future::Future;
use std::pin::Pin;

use crate::failure::{Failure, Result};
use crate::flags::{self, Flag};
use crate::global::{self, Environment};
use crate::output::out;
use crate::program::Program;

pub use session::{Invocation, Session, say};

/// One command.
#[derive(Debug)]
pub struct Command {
    pub name: &'static str,
    /// The second part of the help; lines are separated by `\n`.
    pub usage: &'static str,
    pub short: &'static str,
    /// More than fits on a line; lines are separated by `\n`.
    pub long: &'static str,
    pub flags: &'static [Flag],
    pub action: Action,
}

/// What a command does when it is run.
pub enum Action {
    /// A group of subcommands, which inherit its flags. Run alone, it prints its help.
    Parent(&'static [&'static Command]),
    Run(fn(Invocation) -> Running),
}

impl std::fmt::Debug for Action {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Parent(_) => "Parent",
            Self::Run(_) => "Run",
        })
    }
}

/// A running command.
pub type Running = Pin<Box<dyn Future<Output = Result>>>;

/// The flag `--help`, which every command has.
static HELP: Flag = Flag::bool("help", "show this help").short('h');
/// The flag `--version` of the root command.
static VERSION: Flag = Flag::bool("version", "show the version");

/// The commands that etcdctl does not have. Their names must be complete, so that abbreviations such as `h` and
/// `u` still mean commands of etcdctl.
const ADDED: [&str; 15] = [
    "backup",
    "cluster",
    "deploy",
    "du",
    "export",
    "history",
    "import",
    "ls",
    "quota",
    "restore",
    "standby",
    "switch-from-etcd",
    "switch-to-etcd",
    "top",
    "undelete",
];

/// The root command of etcdctl, without the [offline commands](root_with).
pub static ROOT: Command = Command::new(
    "",
    "",
    "A command line client for etcd v3.",
    Action::Parent(&[
        &alarm::COMMAND,
        &auth::COMMAND,
        &backup::COMMAND,
        &check::COMMAND,
        &compaction::COMMAND,
        &completion::COMMAND,
        &defrag::COMMAND,
        &del::COMMAND,
        &downgrade::COMMAND,
        &du::COMMAND,
        &elect::COMMAND,
        &endpoint::COMMAND,
        &key_files::EXPORT,
        &get::COMMAND,
        &help::COMMAND,
        &history::COMMAND,
        &key_files::IMPORT,
        &lease::COMMAND,
        &lock::COMMAND,
        &ls::COMMAND,
        &make_mirror::COMMAND,
        &member::COMMAND,
        &move_leader::COMMAND,
        &options::COMMAND,
        &put::COMMAND,
        &quota::COMMAND,
        &restore::RESTORE,
        &role::COMMAND,
        &snapshot::COMMAND,
        &standby::COMMAND,
        &top::COMMAND,
        &txn::COMMAND,
        &restore::UNDELETE,
        &user::COMMAND,
        &version::COMMAND,
        &watch::COMMAND,
    ]),
)
.flags(&global::FLAGS);

/// The root command of `etcd-rs-ctl`, with further subcommands of `snapshot`. Those read files, for which they need the server.
///
/// The result is never freed, so call this once.
#[must_use]
pub fn root_with(offline_snapshot: &[&'static Command]) -> &'static Command {
    let snapshot = snapshot::COMMAND.with_children([snapshot::COMMAND.children(), offline_snapshot].concat());
    let others = ROOT.children().iter().copied().filter(|child| child.name != snapshot.name);
    ROOT.with_children(others.chain([snapshot]).collect())
}

impl Command {
    /// A command without flags and a long description.
    pub const fn new(name: &'static str, usage: &'static str, short: &'static str, action: Action) -> Self {
        Self { name, usage, short, long: "", flags: &[], action }
    }

    pub const fn long(self, long: &'static str) -> Self {
        Self { long, ..self }
    }

    pub const fn flags(self, flags: &'static [Flag]) -> Self {
        Self { flags, ..self }
    }

    pub fn children(&self) -> &'static [&'static Self] {
        match self.action {
            Action::Parent(children) => children,
            Action::Run(_) => &[],
        }
    }

    fn with_children(&self, mut children: Vec<&'static Self>) -> &'static Self {
        children.sort_by_key(|child| child.name);
        Box::leak(Box::new(Self { action: Action::Parent(children.leak()), ..*self }))
    }

    /// Finds a subcommand by its name or by a unique prefix of it.
    fn child(&self, typed: &str) -> Option<&'static Self> {
        let children = self.children();
        if let Some(child) = children.iter().find(|child| child.name == typed) {
            return Some(child);
        }
        let may_be = |child: &&&Self| child.name.starts_with(typed) && !ADDED.contains(&child.name);
        let mut candidates = children.iter().filter(may_be);
        match (candidates.next(), candidates.next()) {
            (Some(only), None) => Some(only),
            _ => None,
        }
    }
}

/// The commands from the root to the selected one.
pub type Path = Vec<&'static Command>;

/// The flags that a command accepts: its own, then the inherited ones.
pub fn flags_of(path: &[&'static Command]) -> Vec<&'static Flag> {
    let own = path.last().map_or(&[][..], |command| command.flags);
    let root = (path.len() == 1).then_some(&VERSION);
    own.iter().chain([&HELP]).chain(root).chain(inherited(path)).collect()
}

/// The flags that a command inherits from its parents.
pub(crate) fn inherited(path: &[&'static Command]) -> Vec<&'static Flag> {
    let above = path.len().saturating_sub(1);
    path[..above].iter().flat_map(|command| command.flags).collect()
}

/// The names of the commands in a path, without the program.
pub fn words(path: &[&'static Command]) -> String {
    path.iter().skip(1).map(|command| command.name).collect::<Vec<_>>().join(" ")
}

/// Finds the command in a command line and removes its name from the arguments.
///
/// Flags may come before the name of the command and between its words. An unknown flag is assumed to take a
/// value, as in cobra.
pub fn find(root: &'static Command, mut args: Vec<Vec<u8>>) -> Result<(Path, Vec<Vec<u8>>)> {
    let mut path: Path = vec![root];
    while let Some(at) = first_word(&flags_of(&path), &args) {
        let word = String::from_utf8_lossy(&args[at]).into_owned();
        let here = path[path.len() - 1];
        match here.child(&word) {
            Some(child) => {
                path.push(child);
                args.remove(at);
            }
            None if path.len() == 1 => return Err(unknown_command(root, &word)),
            None => break,
        }
    }
    Ok((path, args))
}

fn first_word(flags: &[&'static Flag], args: &[Vec<u8>]) -> Option<usize> {
    let mut skip = false;
    for (at, arg) in args.iter().enumerate() {
        if std::mem::take(&mut skip) {
            continue;
        }
        match arg.as_slice() {
            b"--" => return None,
            [b'-', b'-', name @ ..] => {
                skip = !name.contains(&b'=') && !is_bool(flags, |flag| flag.name.as_bytes() == name);
            }
            [b'-', letter] => skip = !is_bool(flags, |flag| flag.short == Some(char::from(*letter))),
            [] | [b'-', ..] => {}
            _ => return Some(at),
        }
    }
    None
}

fn is_bool(flags: &[&'static Flag], wanted: impl Fn(&Flag) -> bool) -> bool {
    flags.iter().any(|flag| wanted(flag) && flag.kind == flags::Kind::Bool)
}

/// Converts an argument to an `OsString`.
fn os_string(bytes: &[u8]) -> std::ffi::OsString {
    std::os::unix::ffi::OsStringExt::from_vec(bytes.to_vec())
}

fn unknown_command(root: &Command, word: &str) -> Failure {
    let program = crate::program::started_as();
    let mut message = format!("unknown command {} for \"{program}\"", crate::go::quote(word.as_bytes()));
    let close: Vec<&str> = root
        .children()
        .iter()
        .map(|command| command.name)
        .filter(|name| {
            strsim::levenshtein(&word.to_lowercase(), name) <= 2 || name.starts_with(&word.to_lowercase())
        })
        .collect();
    if !close.is_empty() {
        message.push_str(&format!("\n\nDid you mean this?\n\t{}\n", close.join("\n\t")));
    }
    Failure::error(message).with_hint(format!("Run '{program} --help' for usage."))
}

/// Runs a command line.
pub async fn run(root: &'static Command, args: Vec<Vec<u8>>, environment: Environment) -> Result {
    // An unknown flag hides the word after it, so the path may miss the command that was meant.
    let means_check = [&b"check"[..], b"cluster"].iter().all(|word| args.iter().any(|arg| arg == word));
    let usage_error = |failure| if means_check { check::no_finding(failure) } else { failure };
    let (path, args) = find(root, args).map_err(usage_error)?;
    let command = path[path.len() - 1];
    let parsed = flags::parse(&flags_of(&path), &args)
        .map_err(|message| usage_error(Failure::error(message).with_hint(help::usage(&path))))?;
    if parsed.on("version") && path.len() == 1 {
        return Ok(out(version::text(Program::of(root)))?);
    }
    match command.action {
        Action::Run(run) if !parsed.on("help") => run(Invocation { path, parsed, environment }).await,
        Action::Run(_) | Action::Parent(_) => Ok(out(help::text(&path))?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(line: &str) -> Result<(String, String), String> {
        let args = line.split(' ').map(|arg| arg.as_bytes().to_vec()).collect();
        let (path, rest) = find(&ROOT, args).map_err(|failure| failure.message.unwrap())?;
        Ok((words(&path), String::from_utf8(rest.join(&b' ')).unwrap()))
    }

    fn pair(words: &str, rest: &str) -> Result<(String, String), String> {
        Ok((words.into(), rest.into()))
    }

    #[test]
    fn commands_are_found_by_name_or_unique_prefix() {
        assert_eq!(found("get foo"), pair("get", "foo"));
        assert_eq!(found("ge foo"), pair("get", "foo"));
        assert_eq!(found("compact 5"), pair("compaction", "5"));
        assert_eq!(found("compa 5"), pair("compaction", "5"));
        assert_eq!(found("lease grant 10"), pair("lease grant", "10"));
        assert_eq!(found("lease keep 10"), pair("lease keep-alive", "10"));
        assert_eq!(found("endpoint foo"), pair("endpoint", "foo"));
        assert!(found("de x").is_err(), "del and defrag both match");
        assert_eq!(found("u list"), pair("user list", ""));
        assert!(found("hist x").is_err(), "commands that etcdctl lacks have no abbreviations");
    }

    #[test]
    fn flags_may_come_before_and_between_the_words_of_a_command() {
        assert_eq!(
            found("--endpoints a lease --hex grant -w json 10"),
            pair("lease grant", "--endpoints a --hex -w json 10")
        );
        assert_eq!(found("-wjson get k"), pair("get", "-wjson k"));
        // The root does not know this flag, so it assumes that the next word is its value.
        let unknown = "unknown command \"colour\" for \"etcd-rs-ctl\"";
        assert_eq!(found("--prefix get colour"), Err(unknown.into()));
    }

    #[test]
    fn similar_command_names_are_suggested() {
        let message = found("gett").unwrap_err();
        assert!(message.ends_with("\n\nDid you mean this?\n\tget\n"), "{message}");
    }
}
