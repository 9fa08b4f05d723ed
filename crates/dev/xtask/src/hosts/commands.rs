//! Runs commands, waits for conditions, and reports the steps of a test.

use std::process::Command;
use std::time::{Duration, Instant};

use crate::dist::text;

/// The limit for one command or condition. Only a test that fails waits this long.
pub(super) const PATIENCE: Duration = Duration::from_secs(420);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Splits a command line at its blanks. No shell reads the line.
pub(super) fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words);
    command
}

/// Runs a command line, and returns its trimmed output.
pub(super) fn run(line: &str) -> Result<String, String> {
    let output = text(&mut command(line)).map_err(|error| format!("{line}\n{error}"))?;
    Ok(output.trim().to_owned())
}

/// Repeats `attempt` until it succeeds, or returns its last error.
pub(super) fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    let start = Instant::now();
    loop {
        let tried = Instant::now();
        match attempt() {
            // An expensive attempt must leave the processor to the programs that it waits for.
            Err(_) if start.elapsed() < PATIENCE => {
                std::thread::sleep(tried.elapsed().clamp(POLL_INTERVAL, 10 * POLL_INTERVAL));
            }
            outcome => return outcome,
        }
    }
}

pub(super) fn equal(what: &str, found: &str, expected: &str) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("{what} is {found:?}, not {expected:?}")) }
}

pub(super) fn contains(text: &str, part: &str) -> Result<(), String> {
    if text.contains(part) { Ok(()) } else { Err(format!("{part:?} is missing in:\n{text}")) }
}

/// Runs one step of a test, and prints its result and its duration.
pub(super) fn step<T>(name: &str, body: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    eprint!("{name} ... ");
    let start = Instant::now();
    let outcome = body();
    eprintln!("{} ({} s)", if outcome.is_ok() { "ok" } else { "FAILED" }, start.elapsed().as_secs());
    outcome.map_err(|error| format!("{name}: {error}"))
}

/// The inner roles of this program change mounts and links, so they refuse to run outside new namespaces.
pub(super) fn require_first_process() -> Result<(), String> {
    if std::process::id() == 1 { Ok(()) } else { Err("only `make test-hosts` starts this task".to_owned()) }
}
