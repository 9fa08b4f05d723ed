//! Runs groups of tests: `etcd-rs-runner ARTIFACTS GROUP[=ETCD]... [-- PATTERN...]`.
//!
//! `ARTIFACTS` has the JSON messages of the build. `ETCD` is the directory of the real etcd for that group. With
//! patterns, only the tests whose names contain one of them run.
//!
//! Each test has a process of its own. So a deadline can end it with all its children. And it shares no sockets with
//! other tests: between `fork` and `exec`, the child of one test would keep the closed port of another in use.
//! cargo-nextest works alike, but a newcomer would have to compile it first.

#![expect(clippy::print_stdout, reason = "the results are the output")]

mod process;
mod suite;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anyhow::{Context as _, Result, ensure};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use crate::suite::Test;

/// No test takes half of this, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(15 * 60);
/// Many tests wait for elections and leases.
const TESTS_PER_CORE: usize = 2;
/// What a test prints if the real etcd has the wrong version for it.
const NOT_COMPARED: &str = "not compared with a real etcd";
/// The start of the line with which a test panics if it lacks a privilege.
const NOT_PERMITTED: &str = "skipped for lack of a privilege";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Passed,
    Skipped,
    Failed,
}

fn main() -> Result<ExitCode> {
    // The children of a process that handles a signal do not ignore it, even if a script has started that process
    // in the background.
    let is_interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&is_interrupted))?;
    }
    let arguments: Vec<String> = env::args().skip(1).collect();
    let mut parts = arguments.split(|argument| argument == "--");
    let (artifacts, groups) = parts.next().and_then(<[_]>::split_first).context("no file of artifacts")?;
    let patterns = parts.next().unwrap_or_default();
    let etcds: BTreeMap<&str, &str> =
        groups.iter().map(|group| group.split_once('=').unwrap_or((group, "none"))).collect();

    let mut tests = suite::list(&fs::read_to_string(artifacts).with_context(|| artifacts.clone())?)?;
    tests.retain(|test| etcds.contains_key(test.group));
    tests.retain(|test| patterns.is_empty() || patterns.iter().any(|pattern| test.id.contains(pattern)));
    ensure!(!tests.is_empty(), "no test matches");
    for pattern in patterns {
        ensure!(tests.iter().any(|test| test.id.contains(pattern)), "no test matches {pattern}");
    }

    let verdicts = run_all(&tests, &etcds, &is_interrupted);
    let count = |kind| verdicts.iter().filter(|verdict| **verdict == kind).count();
    let passed = count(Verdict::Passed);
    let failed = count(Verdict::Failed);
    let skipped = tests.len() - passed - failed;
    println!("{passed} passed, {failed} failed, {skipped} skipped");
    // A developer may have any version of etcd and no privileges, but CI must run every test.
    let is_complete = skipped == 0 || (verdicts.len() == tests.len() && env::var_os("CI").is_none());
    Ok(if failed == 0 && is_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints each result, and at the end again the names of the tests that did not pass.
fn run_all(tests: &[Test], etcds: &BTreeMap<&str, &str>, is_interrupted: &AtomicBool) -> Vec<Verdict> {
    let started = AtomicUsize::new(0);
    let (finished, results) = mpsc::channel();
    let next = || tests.get(started.fetch_add(1, Ordering::Relaxed));
    thread::scope(|scope| {
        for finished in
            vec![finished; TESTS_PER_CORE * thread::available_parallelism().map_or(1, usize::from)]
        {
            scope.spawn(move || {
                while let Some(test) = next().filter(|_| !is_interrupted.load(Ordering::Relaxed)) {
                    let began = Instant::now();
                    let outcome = process::run(test.command(etcds[test.group]), DEADLINE, is_interrupted);
                    finished.send((test, began.elapsed(), outcome)).ok();
                }
            });
        }
        let mut verdicts = Vec::new();
        let mut summary = String::new();
        let mut programs = BTreeMap::new();
        for (test, took, outcome) in results {
            let cpu = outcome.as_ref().map_or(Duration::ZERO, |success| success.cpu).as_secs_f64();
            if outcome.is_err() && is_interrupted.load(Ordering::Relaxed) {
                continue;
            }
            let (verdict, word, output) = judge(outcome.map(|success| success.output));
            let line = format!("{word:7} {:6.1} s {cpu:6.2} s CPU  {}\n", took.as_secs_f64(), test.id);
            print!("{line}{output}");
            if verdict != Verdict::Passed {
                summary += &line;
            }
            if output.starts_with(NOT_PERMITTED) {
                summary += &output;
            }
            verdicts.push(verdict);
            *programs.entry(test.id.split("::").next().unwrap_or_default()).or_default() += cpu;
        }
        print_programs(programs);
        print!("\n{summary}");
        verdicts
    })
}

/// Prints the CPU time of each test program that has taken a second, the costliest last.
fn print_programs(seconds: BTreeMap<&str, f64>) {
    let mut programs = Vec::from_iter(seconds.into_iter().filter(|(_, cpu)| *cpu >= 1.0));
    programs.sort_by(|one, other| one.1.total_cmp(&other.1));
    println!();
    for (program, cpu) in programs {
        println!("{cpu:7.0} s CPU  {program}");
    }
}

/// The verdict on a test's output, the word for that verdict, and the part of the output that explains it.
fn judge(outcome: Result<String>) -> (Verdict, &'static str, String) {
    match outcome.map_err(|error| format!("{error:#}\n")) {
        Ok(output) if output.contains(NOT_COMPARED) => (Verdict::Skipped, "SKIPPED", output),
        Ok(_) => (Verdict::Passed, "ok", String::new()),
        Err(output) => match output.lines().find(|line| line.starts_with(NOT_PERMITTED)) {
            Some(reason) => (Verdict::Skipped, "SKIPPED", format!("{reason}\n")),
            None => (Verdict::Failed, "FAILED", output),
        },
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    /// Regression: the tests that need namespaces, cgroups or tracing failed for an ordinary user.
    #[test]
    fn only_a_test_that_lacks_a_privilege_is_skipped_instead_of_failing() {
        let reason = "skipped for lack of a privilege: the test needs root (refused)\n";
        let skipped = judge(Err(anyhow!("thread 'a' panicked:\n{reason}exit status: 101")));
        assert_eq!(skipped, (Verdict::Skipped, "SKIPPED", reason.to_owned()));
        assert_eq!(judge(Err(anyhow!("Operation not permitted"))).0, Verdict::Failed);
    }
}
