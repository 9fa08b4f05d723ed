//! Golden outputs of every command of `etcd-rs-ctl` in every format, with a real member:
//! `golden/THEME/SCRIPT`.
//!
//! A line is a command line in the syntax of `Console`. With the prefix `* ` it runs in each format, whose
//! name replaces `%`; with `** ` it also runs with and without `--hex`. The lines below it are the exit code,
//! if it is not 0, and the output: `1> ` for stdout and `2> ` for stderr. IDs, times and sizes are masked.
//!
//! `UPDATE_GOLDEN=1` updates the outputs. Compare them with the output of etcdctl 3.7.

use std::fmt::Write as _;

use etcd_rs_e2e::{Console, Member, Settings, Shell, Target, run_alone};

const FORMATS: [&str; 5] = ["simple", "json", "fields", "table", "protobuf"];

/// A member and a console that is connected to it.
struct World {
    console: Console,
    /// Keeps the member running; dropped last.
    _member: Member,
}

impl World {
    fn new() -> Self {
        let settings = Settings { default_peer_url: true, ..Settings::default() };
        let handle = tokio::runtime::Handle::current();
        let member = tokio::task::block_in_place(|| {
            handle.block_on(async { Member::start_with(Target::Binary, settings).await })
        });
        Self { console: Console::new(Shell::ours(&member), &member, "console"), _member: member }
    }

    /// Runs a line, in all formats if requested.
    fn command(&mut self, line: &str) -> String {
        let (line, hex) = match (line.strip_prefix("* "), line.strip_prefix("** ")) {
            (_, Some(line)) => (line, &["", " --hex"][..]),
            (Some(line), None) => (line, &[""][..]),
            (None, None) => return self.run(line, ""),
        };
        let each = FORMATS.iter().flat_map(|format| hex.iter().map(move |hex| (format, hex)));
        each.map(|(format, hex)| {
            let flags = format!(" -w {format}{hex}");
            let (command, input) = line.split_once(" <<< ").unwrap_or((line, ""));
            let input = if input.is_empty() { String::new() } else { format!(" <<< {input}") };
            let heading = format!("{command}{flags}").replace('%', format);
            self.run(&format!("{heading}{input}"), &format!("$ {heading}\n"))
        })
        .collect()
    }

    fn run(&mut self, line: &str, heading: &str) -> String {
        let outcome = self.console.run(line);
        let mut text = heading.to_owned();
        if outcome.code != 0 {
            writeln!(text, "exit {}", outcome.code).unwrap();
        }
        for (sign, said) in [("1>", &outcome.stdout), ("2>", &outcome.stderr)] {
            for line in self.console.masked(said).lines().map(timeless).map(without_build) {
                let between = if line.is_empty() { "" } else { " " };
                writeln!(text, "{sign}{between}{line}").unwrap();
            }
        }
        text
    }
}

/// Masks the timestamp of a log line.
fn timeless(line: &str) -> String {
    match line.split_once("Z\t") {
        Some((_, said)) => format!("<time>\t{said}"),
        None => line.to_owned(),
    }
}

/// Masks the version of etcd-rs and its commit in the last cell of a table.
fn without_build(line: String) -> String {
    match line.split_once(concat!("| ", env!("CARGO_PKG_VERSION"), " (")) {
        Some((cells, _)) => format!("{cells}| <build> |"),
        None => line,
    }
}

fn check(theme: &str) {
    let scripts = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/ctl/golden/");
    run_alone(async { testing::golden::run(format!("{scripts}{theme}"), World::new, World::command) });
}

#[test]
fn keys() {
    check("keys");
}

#[test]
fn watch() {
    check("watch");
}

#[test]
fn leases() {
    check("leases");
}

#[test]
fn cluster() {
    check("cluster");
}

#[test]
fn access() {
    check("access");
}

#[test]
fn concurrency() {
    check("concurrency");
}

#[test]
fn utility() {
    check("utility");
}

#[test]
fn own_commands() {
    check("own");
}
