//! Runs many seeds. Each has a process of its own, because statics of the members and their dependencies would
//! carry state from one run to the next.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use rustix::process::{Resource, Rlimit, setrlimit};

use crate::faults::long;

/// A run that takes more seconds of CPU time than this, even without optimisation, is in an endless loop.
const CPU_SECONDS_MAX: u64 = 200;
/// A run that takes more seconds than this, even on a busy machine, is in a deadlock.
const SECONDS_MAX: u32 = 900;
/// Every seed that is a multiple of this runs twice, and must have the same trace.
const REPEAT_EVERY: u64 = 20;
/// How many lines of the trace of the first finding are printed.
const TRACE_LINES: usize = 60;

/// The result of one run.
#[derive(Default)]
struct Verdict {
    seed: u64,
    finding: Option<String>,
    virtual_millis: u64,
    hash: String,
    output: String,
}

fn run(seed: u64, bug: Option<&str>, is_shown: bool) -> Verdict {
    let (status, output) = start(seed, bug, is_shown).expect("a process can be started");
    let end = output.lines().last().and_then(|last| last.strip_prefix("end "));
    let Some([millis, hash, verdict]) =
        end.and_then(|end| <[&str; 3]>::try_from(Vec::from_iter(end.splitn(3, ' '))).ok())
    else {
        let finding = (!status.success()).then(|| format!("FAILED: the run crashed or hung ({status})"));
        return Verdict { seed, finding, output, ..Verdict::default() };
    };
    let finding = (!status.success()).then(|| verdict.to_owned());
    Verdict { seed, finding, virtual_millis: millis.parse().unwrap_or(0), hash: hash.to_owned(), output }
}

#[expect(unsafe_code, reason = "the limits must be set in the child")]
fn start(seed: u64, bug: Option<&str>, is_shown: bool) -> io::Result<(std::process::ExitStatus, String)> {
    // The members sync a few small files, which takes no time in memory.
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--child", "--seed", &seed.to_string()]).envs(bug.map(|bug| (format!("BUG_{bug}"), "1")));
    command.args((!is_shown).then_some("--quiet")).current_dir(directory.path()).stderr(Stdio::inherit());
    command.stdout(if is_shown { Stdio::inherit() } else { Stdio::piped() });
    let factor = if long::SEEDS.contains(&seed) { 20 } else { 1 };
    let seconds = Some(CPU_SECONDS_MAX * u64::from(factor));
    let limit = Rlimit { current: seconds, maximum: seconds };
    // SAFETY: the closure makes two system calls, and neither allocates nor locks.
    unsafe {
        command.pre_exec(move || {
            libc::alarm(SECONDS_MAX * factor);
            Ok(setrlimit(Resource::Cpu, limit)?)
        })
    };
    let output = command.output()?;
    Ok((output.status, String::from_utf8_lossy(&output.stdout).into_owned()))
}

/// Runs the seeds on all cores, until `take` returns false.
fn run_all(
    seeds: impl Iterator<Item = u64> + Send,
    run: impl Fn(u64) -> Verdict + Sync,
    take: impl FnMut(Verdict) -> bool + Send,
) {
    let seeds = Mutex::new(seeds);
    let take = Mutex::new(take);
    let is_over = AtomicBool::new(false);
    let next = || seeds.lock().ok()?.next().filter(|_| !is_over.load(Ordering::Relaxed));
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(verdict) = next().map(&run) {
                    is_over.fetch_or(!take.lock().is_ok_and(|mut take| take(verdict)), Ordering::Relaxed);
                }
            });
        }
    });
}

/// Runs one seed and prints its trace. Returns whether it passed.
pub(crate) fn show(seed: u64, bug: Option<&str>) -> bool {
    run(seed, bug, true).finding.inspect(|_| println!("seed {seed} has failed")).is_none()
}

fn pinned() -> impl Iterator<Item = u64> {
    let seeds = include_str!("../pinned-seeds.txt").lines().filter(|line| !line.starts_with('#'));
    seeds
        .filter_map(|line| line.split_whitespace().next())
        .map(|seed| seed.parse().expect("a line begins with a seed"))
}

/// Runs the pinned seeds and these. Returns whether all passed.
pub(crate) fn sweep(seeds: Range<u64>, bug: Option<&str>) -> bool {
    let run_and_repeat = |seed| {
        let mut verdict = run(seed, bug, false);
        if verdict.finding.is_none() && seed % REPEAT_EVERY == 0 && run(seed, bug, false).hash != verdict.hash
        {
            verdict.finding = Some("FAILED: the second run has another trace".to_owned());
        }
        verdict
    };
    let began = Instant::now();
    let mut counts = BTreeMap::<String, u64>::new();
    let mut runs = 0;
    let mut failures = 0;
    let mut virtual_millis = 0;
    run_all(pinned().filter(|seed| !seeds.contains(seed)).chain(seeds.clone()), run_and_repeat, |verdict| {
        let Verdict { seed, finding, output, .. } = verdict;
        runs += 1;
        virtual_millis += verdict.virtual_millis;
        for (count, what) in output.lines().filter_map(|line| line.strip_prefix("count ")?.split_once(' ')) {
            *counts.entry(what.to_owned()).or_default() += count.parse().unwrap_or(0);
        }
        if let Some(finding) = finding {
            if failures == 0 {
                let lines: Vec<&str> = output.lines().collect();
                println!(
                    "{}\n`make sim SEED={seed}` prints the whole trace.",
                    lines[lines.len().saturating_sub(TRACE_LINES)..].join("\n")
                );
            }
            println!("seed {seed} {finding:.300}");
            failures += 1;
        }
        if runs % 500 == 0 {
            println!("{runs} seeds so far, {failures} failed");
        }
        true
    });
    counts.iter().for_each(|(what, count)| println!("{count:10} {what}"));
    let simulated = virtual_millis / 1000;
    let took = began.elapsed().as_secs();
    let passed = runs - failures;
    println!("{passed} seeds passed, {failures} failed; {simulated} s of virtual time took {took} s");
    failures == 0
}

/// Returns whether one of the seeds finds this bug.
pub(crate) fn find_planted(seeds: Range<u64>, bug: &str) -> bool {
    let mut first: Option<(u64, String)> = None;
    run_all(
        seeds.clone(),
        |seed| run(seed, Some(bug), false),
        |Verdict { seed, finding, .. }| {
            // A finding counts only if the bug is its cause.
            if let Some(finding) = finding.filter(|_| run(seed, None, false).finding.is_none()) {
                first = first.take().into_iter().chain([(seed, finding)]).min();
            }
            first.is_none()
        },
    );
    match &first {
        Some((seed, finding)) => {
            println!("{bug}: found by seed {seed}: {:.110}", finding.trim_start_matches("FAILED: "));
        }
        None => println!("{bug}: NOT FOUND by the seeds {seeds:?}"),
    }
    first.is_some()
}
