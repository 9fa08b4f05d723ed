//! `make-mirror`: copies a prefix to another cluster, then applies every change of it until the command is
//! stopped.
//!
//! The keys are copied at one revision, and the changes after it are watched. If the connection to either
//! cluster breaks, the command reconnects and continues after the last applied change; etcdctl exits. Only
//! permanent errors end it, such as history that was compacted meanwhile.

mod copy;
mod destination;
mod persist;

use std::cell::Cell;
use std::time::Duration;

use client::{Client, TlsOptions};
use tokio::time::{Instant, interval_at};

use super::{Command, Invocation, Session, get, say};
use crate::failure::{Failure, Result};
use crate::flags::{Flag, Kind, Parsed};
use crate::global;
use crate::output::err_line;
use crate::progress::Progress;
use crate::secrets;

use destination::Destination;

pub(super) static COMMAND: Command = Command {
    name: "make-mirror",
    usage: "[options] <destination>",
    short: "Copies keys to another cluster and keeps them up to date",
    long: "Copies all keys with the prefix, then applies their changes to the destination, also after a lost connection.\n\
           With --rev above 1, copies nothing and applies the changes from that revision on.\n\
           Prints the number of changes every 30 seconds.",
    flags: &[
        Flag::string("dest-cacert", "", "verify the destination's certificate with this CA bundle"),
        Flag::string("dest-cert", "", "TLS certificate file of this client for the destination"),
        Flag::new("dest-insecure-transport", Kind::Bool, "true", "connect to the destination without TLS"),
        Flag::string("dest-key", "", "TLS key file of this client for the destination"),
        Flag::string(
            "dest-password",
            "",
            "password for the destination; --dest-user then holds only the name",
        ),
        Flag::string("dest-prefix", "", "prefix that replaces --prefix in the keys at the destination"),
        Flag::string("dest-user", "", "name[:password] for the destination; prompts for a missing password"),
        Flag::uint("max-txn-ops", "128", "maximum number of changes in a transaction (0: no limit)"),
        Flag::bool("no-dest-prefix", "remove --prefix from the keys at the destination"),
        Flag::string("prefix", "", "copy only keys with this prefix"),
        Flag::int("rev", "apply only the changes from this revision on"),
    ],
    action: run!(run),
};

/// How often the number of mirrored changes is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
const MAX_TXN_OPS: u64 = 128;

/// The keys to mirror, and how to rename them.
#[derive(Debug, PartialEq, Eq)]
struct MirrorPlan {
    prefix: String,
    dest_prefix: String,
    /// The revision from which to apply changes; 0 copies all keys first.
    revision: i64,
    /// The maximum number of changes in a transaction; `usize::MAX` for no limit.
    max_txn_ops: usize,
}

/// The progress of the mirror.
#[derive(Debug, Default)]
struct Tally {
    changes: Cell<u64>,
    /// The source revision up to which all changes are applied; 0 during the initial copy.
    revision: Cell<i64>,
}

impl Tally {
    fn add(&self, changes: usize) {
        self.changes.set(self.changes.get() + u64::try_from(changes).unwrap_or(u64::MAX));
    }

    fn words(&self) -> String {
        match (self.changes.get(), self.revision.get()) {
            (changes, 0) => format!("{changes} keys copied"),
            (changes, revision) => format!("{changes} changes mirrored, up to revision {revision}"),
        }
    }
}

async fn run(invocation: Invocation) -> Result {
    let [endpoint] = invocation.args() else {
        return Err(Failure::bad_args("make-mirror takes one destination argument"));
    };
    let endpoint = String::from_utf8_lossy(endpoint).into_owned();
    let plan = MirrorPlan::new(&invocation.parsed)?;
    secrets::refuse_logins(std::slice::from_ref(&endpoint), "--dest-user")?;
    let (session, parsed) = invocation.session()?;
    let client = destination(&session, &parsed, endpoint).await?;
    let source = session.connect().await?;
    let tally = Tally::default();
    let destination = Destination::new(client, &plan, &tally);
    let ended = shown(&tally, mirror(&source, &destination, &plan)).await;
    if tally.revision.get() > 0 {
        let reached = tally.revision.get();
        let to = &plan.dest_prefix;
        let renaming = match to.is_empty() {
            true => "--no-dest-prefix".to_owned(),
            false => format!("--dest-prefix {}", shell_word(to)),
        };
        err_line(format!(
            "mirrored up to revision {reached}; continue with `--rev {} {renaming}`",
            reached + 1
        ));
    }
    ended
}

/// Quotes a prefix for a command that the user pastes into a shell.
fn shell_word(prefix: &str) -> String {
    let escaped = crate::go::quote(prefix.as_bytes());
    if !escaped.contains(['$', '`', '!', '\\']) {
        return escaped;
    }
    // In this form a shell reads Go's escapes, and a control character stays out of the terminal.
    let inner = escaped.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or_default();
    let dollar = if inner.contains(['\\', '\'']) { "$" } else { "" };
    format!("{dollar}'{}'", inner.replace('\'', "\\'"))
}

/// Runs `work`, and meanwhile prints the number of changes and shows the progress.
async fn shown(tally: &Tally, work: impl Future<Output = Result>) -> Result {
    tokio::pin!(work);
    let mut reports = interval_at(Instant::now() + REPORT_INTERVAL, REPORT_INTERVAL);
    let mut progress = Progress::new();
    loop {
        tokio::select! {
            ended = &mut work => return ended,
            _ = reports.tick() => {
                progress.hide();
                say(tally.changes.get().to_string())?;
            }
            () = progress.tick() => progress.show(None, || tally.words()),
        }
    }
}

/// Mirrors until a permanent error.
async fn mirror(source: &Client, destination: &Destination<'_>, plan: &MirrorPlan) -> Result {
    let mut next = plan.revision;
    if next == 0 {
        next = copy::everything(source, destination, &plan.prefix).await? + 1;
    }
    destination.reached(next - 1);
    loop {
        let broken = copy::changes(source, destination, &plan.prefix, next).await;
        if !persist::passes(&broken) {
            return Err(broken.into());
        }
        next = destination.revision() + 1;
    }
}

impl MirrorPlan {
    fn new(parsed: &Parsed) -> Result<Self> {
        let text = |name| parsed.get(name).unwrap_or_default().to_owned();
        let prefix = text("prefix");
        let mut dest_prefix = text("dest-prefix");
        let removed = parsed.on("no-dest-prefix");
        get::exclude(removed && !dest_prefix.is_empty(), "--dest-prefix", "--no-dest-prefix")?;
        // An empty store is at revision 1, so `--rev 1` means that all keys are copied.
        let revision = Some(parsed.int("rev")).filter(|revision| *revision > 1).unwrap_or(0);
        if dest_prefix.is_empty() && !removed {
            dest_prefix.clone_from(&prefix);
        }
        let max = if parsed.is_set("max-txn-ops") { parsed.uint("max-txn-ops") } else { MAX_TXN_OPS };
        let max_txn_ops = usize::try_from(max).ok().filter(|max| *max > 0).unwrap_or(usize::MAX);
        Ok(Self { prefix, dest_prefix, revision, max_txn_ops })
    }
}

/// Connects to the destination, with the timeouts and limits of the source.
async fn destination(session: &Session, parsed: &Parsed, endpoint: String) -> Result<Client> {
    let text = |name| parsed.get(name).unwrap_or_default();
    let credentials =
        global::credentials(text("dest-user"), text("dest-password"), "Destination Password: ")?;
    let file = |name| Some(text(name)).filter(|file| !file.is_empty());
    let files = [file("dest-cacert"), file("dest-cert"), file("dest-key")];
    let secure = files.iter().any(Option::is_some)
        || (parsed.is_set("dest-insecure-transport") && !parsed.on("dest-insecure-transport"));
    let tls = if secure { Some(global::with_files(TlsOptions::new(), files)?) } else { None };
    session.globals.connect_as(vec![endpoint], tls, credentials).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Parsed, String> {
        let known: Vec<&'static Flag> = COMMAND.flags.iter().collect();
        let args: Vec<Vec<u8>> = line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
        crate::flags::parse(&known, &args).map_err(|error| error.to_string())
    }

    fn plan(line: &str) -> Result<(String, i64, usize), String> {
        let plan = MirrorPlan::new(&parse(line)?).map_err(|failure| failure.message.unwrap())?;
        Ok((plan.dest_prefix, plan.revision, plan.max_txn_ops))
    }

    /// Regression: with `--rev` the keys lost their prefix, and overwrote other keys.
    #[test]
    fn keys_keep_their_prefix_without_dest_prefix_or_no_dest_prefix() {
        let expected = |dest_prefix: &str, revision| Ok((dest_prefix.to_owned(), revision, 128));
        assert_eq!(plan("d"), expected("", 0));
        assert_eq!(plan("d --prefix a"), expected("a", 0));
        assert_eq!(plan("d --prefix a --rev 1"), expected("a", 0));
        assert_eq!(plan("d --prefix a --dest-prefix b"), expected("b", 0));
        assert_eq!(plan("d --prefix a --no-dest-prefix"), expected("", 0));
        assert_eq!(plan("d --prefix a --rev 7"), expected("a", 7));
        assert_eq!(plan("d --prefix a --rev 7 --no-dest-prefix"), expected("", 7));
        assert_eq!(plan("d --prefix a --rev 7 --dest-prefix b"), expected("b", 7));
    }

    /// Regression: a shell expanded the prefix of the hint, and the continued mirror wrote other keys.
    #[test]
    fn a_shell_reads_a_quoted_prefix_unchanged() {
        for prefix in ["", "a/", "a b", "it's", "/$svc/", "`id`", "a\tb", "a\\b", "\"", "it's $5!", "é"] {
            let script = format!("printf %s {}", shell_word(prefix));
            let output = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), prefix, "{script}");
        }
    }

    #[test]
    fn max_txn_ops_0_removes_the_limit() {
        assert_eq!(plan("d --max-txn-ops 5"), Ok((String::new(), 0, 5)));
        assert_eq!(plan("d --max-txn-ops 0"), Ok((String::new(), 0, usize::MAX)));
        let refused = "invalid argument \"-1\" for \"--max-txn-ops\" flag: strconv.ParseUint: parsing \"-1\": invalid syntax";
        assert_eq!(plan("d --max-txn-ops=-1"), Err(refused.to_owned()));
    }

    #[test]
    fn dest_prefix_and_no_dest_prefix_are_mutually_exclusive() {
        let refused = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
        assert_eq!(plan("d --dest-prefix b --no-dest-prefix"), Err(refused.to_owned()));
    }
}
