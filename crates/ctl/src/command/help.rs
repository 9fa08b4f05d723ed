//! `help`, and the help of every command, in the layout of etcdctl 3.7.
//!
//! It has the description, the usage, the subcommands and the flags. The global flags of `etcd-rs-ctl` are
//! listed by `options`. After an invalid flag, the part from `Usage:` on is printed.

use super::{Action, Command, Invocation, flags_of, inherited, words};
use crate::failure::Result;
use crate::flags::{Flag, Kind};
use crate::global;
use crate::go::quote;
use crate::output::{err_line, out};
use crate::program::{self, Program};

pub static COMMAND: Command = Command::new(
    "help",
    "[command]",
    "Shows the help of a command",
    Action::Run(|invocation| Box::pin(async move { run(&invocation) })),
);

/// The commands of `etcd-rs-ctl`, grouped by purpose.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Key-value commands",
        &[
            "compaction",
            "del",
            "export",
            "get",
            "history",
            "import",
            "lease",
            "ls",
            "put",
            "restore",
            "txn",
            "undelete",
            "watch",
        ],
    ),
    (
        "Cluster maintenance commands",
        &[
            "alarm",
            "backup",
            "defrag",
            "downgrade",
            "du",
            "endpoint",
            "member",
            "move-leader",
            "quota",
            "snapshot",
            "standby",
            "top",
        ],
    ),
    ("Concurrency commands", &["elect", "lock"]),
    ("Authentication commands", &["auth", "role", "user"]),
    ("Utility commands", &["check", "completion", "help", "make-mirror", "options", "version"]),
];

fn run(invocation: &Invocation) -> Result {
    match super::find(invocation.path[0], invocation.args().to_vec()) {
        Ok((path, _)) => Ok(out(text(&path))?),
        Err(_) => {
            let topics: Vec<String> =
                (0..invocation.args().len()).map(|index| format!("`{}`", invocation.text(index))).collect();
            err_line(format!("Unknown help topic [{}]", topics.join(" ")));
            err_line(usage(&invocation.path[..1]).trim_end());
            Ok(())
        }
    }
}

/// Whether the path belongs to `etcd-rs-ctl`.
fn is_ctl(path: &[&'static Command]) -> bool {
    Program::of(path[0]) == Program::Ctl
}

/// The complete help of a command.
pub fn text(path: &[&'static Command]) -> String {
    let command = path[path.len() - 1];
    // etcdutl prints only the usage; some of our commands have a description as well.
    if !is_ctl(path) && command.long.is_empty() {
        return usage(path);
    }
    let description = match command.long {
        "" => command.short.to_owned(),
        long if long.starts_with(command.short) => long.to_owned(),
        long => format!("{}.\n{long}", command.short),
    };
    if !is_ctl(path) {
        return format!("{}\n\n{}", description.trim_end(), usage(path));
    }
    // Examples use the name under which the program was started, so that they can be pasted.
    let description = description.replace("etcd-rs-ctl", &program::started_as());
    let pointer = format!(
        "Use \"{} options\" for a list of global command-line options (applies to all commands).\n",
        program::started_as()
    );
    format!("{}\n\n{}{pointer}", description.trim_end(), usage(path))
}

/// The usage of a command, with its subcommands and flags.
pub fn usage(path: &[&'static Command]) -> String {
    let command = path[path.len() - 1];
    let typed = words(path);
    let name = [&program::started_as(), &*typed].join(" ");
    let name = name.trim_end();
    let parent = !command.children().is_empty();
    let mut text = match (parent, command.usage) {
        (true, _) => format!("Usage:\n  {name} [command]\n"),
        (false, "") => format!("Usage:\n  {name} [flags]\n"),
        (false, usage) => format!("Usage:\n  {name} {usage} [flags]\n"),
    };
    text.push_str(&commands(path));
    let (own, above) = shown_flags(path);
    for (title, flags) in [("Flags", own), ("Global Flags", above)] {
        if !flags.is_empty() {
            text.push_str(&format!("\n{title}:\n{}", flag_lines(&flags, path)));
        }
    }
    if parent {
        text.push_str(&format!("\nUse \"{name} [command] --help\" for more information about a command.\n"));
    }
    text
}

/// The subcommands with their descriptions.
fn commands(path: &[&'static Command]) -> String {
    let children = path[path.len() - 1].children();
    if children.is_empty() {
        return String::new();
    }
    let block = |title: &str, chosen: &dyn Fn(&Command) -> bool| {
        const NARROWEST: usize = 11;
        let width = children.iter().map(|child| child.name.len()).max().unwrap_or(0).max(NARROWEST);
        let mut rows: Vec<&Command> = children.iter().copied().filter(|child| chosen(child)).collect();
        rows.sort_by_key(|child| child.name);
        let lines = rows.iter().map(|child| format!("  {:width$} {}\n", child.name, child.short));
        format!("\n{title}\n{}", lines.collect::<String>())
    };
    if path.len() == 1 && is_ctl(path) {
        return GROUPS
            .iter()
            .map(|(title, names)| block(title, &|child| names.contains(&child.name)))
            .collect();
    }
    block("Available Commands:", &|_| true)
}

/// The flags of a command and the inherited ones, without hidden flags.
fn shown_flags(path: &[&'static Command]) -> (Vec<&'static Flag>, Vec<&'static Flag>) {
    let same = |one: &Flag, other: &Flag| std::ptr::eq(one, other);
    let hidden = |flag: &Flag| {
        is_ctl(path) && (path.len() == 1 || global::FLAGS.iter().any(|global| same(global, flag)))
            || same(flag, &super::VERSION)
    };
    let above = inherited(path);
    let (above, own): (Vec<&Flag>, Vec<&Flag>) = flags_of(path)
        .into_iter()
        .filter(|flag| !hidden(flag))
        .partition(|flag| above.iter().any(|other| same(other, flag)));
    (own, above)
}

/// One line for each flag, sorted by name. The last command of `path` is named in the text of `--help`.
pub(super) fn flag_lines(flags: &[&Flag], path: &[&'static Command]) -> String {
    let mut flags = flags.to_vec();
    flags.sort_by_key(|flag| flag.name);
    let rows: Vec<(String, String)> = flags
        .iter()
        .map(|flag| {
            let short = flag.short.map_or("    ".to_owned(), |short| format!("-{short}, "));
            let left = format!("  {short}--{}{}", flag.name, type_name(flag.kind));
            let help = match std::ptr::eq(*flag, &super::HELP) {
                true => format!("help for {}", name_of(path)),
                false => flag.help.to_owned(),
            };
            (left, help + &default(flag))
        })
        .collect();
    let width = rows.iter().map(|(left, _)| left.len()).max().unwrap_or(0);
    rows.iter().map(|(left, help)| format!("{left:width$}   {help}\n")).collect()
}

fn name_of(path: &[&'static Command]) -> String {
    match path {
        [_] => program::started_as(),
        _ => path[path.len() - 1].name.to_owned(),
    }
}

/// The placeholder for the value of a flag.
fn type_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Bool => "",
        Kind::Int => " int",
        Kind::Uint => " uint",
        Kind::Duration => " duration",
        Kind::String => " string",
        Kind::List => " strings",
    }
}

/// The default value, unless it is empty, zero or false.
fn default(flag: &Flag) -> String {
    match (flag.kind, flag.default) {
        (Kind::Bool, "false") | (Kind::Int | Kind::Uint, "0") | (_, "") => String::new(),
        (Kind::Bool | Kind::Int | Kind::Uint | Kind::Duration, default) => format!(" (default {default})"),
        (Kind::String, default) => format!(" (default {})", quote(default.as_bytes())),
        (Kind::List, default) => format!(" (default [{default}])"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::ROOT;
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        for child in ROOT.children() {
            let groups = GROUPS.iter().filter(|(_, names)| names.contains(&child.name));
            assert_eq!(groups.count(), 1, "{}", child.name);
        }
    }

    #[test]
    fn inherited_flags_are_listed_separately_and_global_flags_are_hidden() {
        let (path, _) = super::super::find(&ROOT, vec![b"endpoint".into(), b"hashkv".into()]).unwrap();
        let (own, above) = shown_flags(&path);
        let names = |flags: &[&Flag]| flags.iter().map(|flag| flag.name).collect::<Vec<_>>();
        assert_eq!(names(&own), ["rev", "help"]);
        assert_eq!(names(&above), ["cluster"]);
    }

    #[test]
    fn flags_are_aligned_with_their_types_and_defaults() {
        let flags =
            [Flag::int("limit", "maximum number"), Flag::string("write-out", "simple", "format").short('w')];
        let lines = flag_lines(&flags.iter().collect::<Vec<_>>(), &[&ROOT]);
        assert_eq!(
            lines,
            "      --limit int          maximum number\n  \
             -w, --write-out string   format (default \"simple\")\n"
        );
    }
}
