//! What happened in a run: the lines for a reader, and a hash that also covers each byte on the network.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::io::{self, Write as _};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber, span};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::system;

static TRACE: LazyLock<Mutex<Trace>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Trace {
    text: String,
    hash: u64,
    /// The machine that runs at the moment; 0 for clients and faults.
    machine: usize,
    /// How often each notable thing happened.
    counts: BTreeMap<String, u64>,
    /// Whether lines are printed at once, so that those of a run that hangs can be seen.
    is_printed: bool,
}

fn trace() -> MutexGuard<'static, Trace> {
    TRACE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Log messages of members that show what a run has reached.
const COUNTED: &[&str] = &[
    "a member has returned without data; replacing it",
    "all listed members are new; founding a cluster",
    "applied snapshot",
    "disarmed a fence at the source",
    "fenced the source",
    "finished scheduled compaction",
    "less than a majority of the members has enough disk space; raising alarm",
    "membership changed",
    "replaying committed entries",
    "the process of the leader has ended; starting an election",
    "transferring the leadership",
    "transferring the leadership of a removed member",
    "transferring the leadership to a higher priority",
];

/// Adds a line to the trace.
macro_rules! note {
    ($($text:tt)*) => { $crate::trace::line(format_args!($($text)*)) };
}

/// Ends the run with a finding unless the condition holds.
macro_rules! check {
    ($condition:expr, $($text:tt)*) => {
        if !$condition {
            $crate::trace::fail(format_args!($($text)*))
        }
    };
}

pub(crate) use {check, note};

/// Collects the log of the members, and makes a panic a finding.
pub(crate) fn begin(is_printed: bool) {
    trace().is_printed = is_printed;
    let log = MemberLog { is_verbose: std::env::var_os("DEBUG_LOG").is_some() };
    tracing::subscriber::set_global_default(log).expect("a process has one run");
    std::panic::set_hook(Box::new(|panic| {
        let text = panic.to_string().replace('\n', " ");
        fail(format_args!("{text}"))
    }));
}

pub(crate) fn enter(machine: usize) {
    trace().machine = machine;
}

pub(crate) fn line(text: fmt::Arguments<'_>) {
    let now = system::now();
    let text = text.to_string();
    let trace = &mut *trace();
    let machine = if trace.machine == 0 { String::new() } else { format!("m{}", trace.machine) };
    let line = format!("{:3}.{:03} {machine:3} {text}\n", now / 1000, now % 1000);
    trace.hash = xxh3_64_with_seed(line.as_bytes(), trace.hash);
    if trace.is_printed {
        print(&line);
    } else {
        trace.text += &line;
    }
}

pub(crate) fn hash(bytes: &[u8]) {
    let mut trace = trace();
    trace.hash = xxh3_64_with_seed(bytes, trace.hash ^ system::now());
}

pub(crate) fn count(what: &str) {
    *trace().counts.entry(what.to_owned()).or_default() += 1;
}

pub(crate) fn counted(what: &str) -> u64 {
    trace().counts.get(what).copied().unwrap_or(0)
}

/// Ends a run that has passed. The parent process reads these lines.
pub(crate) fn pass() -> ! {
    for (what, count) in &trace().counts {
        print(&format!("count {count} {what}\n"));
    }
    end("passed", 0)
}

/// Ends the run with a finding, and prints its trace.
pub(crate) fn fail(finding: fmt::Arguments<'_>) -> ! {
    let finding = format!("FAILED: {finding}");
    print(&trace().text);
    end(&finding, 1)
}

#[expect(clippy::exit, reason = "a finding ends the run wherever it is made")]
fn end(verdict: &str, code: i32) -> ! {
    print(&format!("end {} {:016x} {verdict}\n", system::now(), trace().hash));
    std::process::exit(code)
}

/// `print!` would panic if the reader has gone, and the report of that panic needs the trace.
#[expect(clippy::exit, reason = "the run has no reader any more")]
fn print(text: &str) {
    if io::stdout().write_all(text.as_bytes()).is_err() {
        std::process::exit(1);
    }
}

/// With the variable `DEBUG_LOG`, the trace also has the debug logs of the members and of openraft.
struct MemberLog {
    is_verbose: bool,
}

impl Subscriber for MemberLog {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_ours = ["etcd_rs", "raftlog"].iter().any(|name| metadata.target().starts_with(name));
        let level = match () {
            () if self.is_verbose && (is_ours || metadata.target().starts_with("openraft")) => Level::DEBUG,
            () if is_ours => Level::INFO,
            () => Level::ERROR,
        };
        metadata.is_event() && *metadata.level() <= level
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(if self.is_verbose { LevelFilter::DEBUG } else { LevelFilter::INFO })
    }

    fn event(&self, event: &Event<'_>) {
        let mut message = String::new();
        let mut fields = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| match field.name() {
            "message" => message = format!("{value:?}"),
            name => write!(fields, " {name}={value:?}").expect("a string grows"),
        });
        if COUNTED.contains(&message.as_str()) {
            count(&format!("log: {message}"));
        }
        note!("{} {message}{fields}", event.metadata().level());
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
