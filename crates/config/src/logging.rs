//! Writes log lines in etcd's format.
//!
//! By default, each line on standard error is a JSON object with `level`, `ts`, `caller` and `msg`, followed
//! by the fields. Other programs wait for some messages, such as `ready to serve client requests`, so these
//! are identical to etcd's. `--log-format=console` writes the same in tab-separated columns for people, with
//! the fields as an object at the end.
//!
//! Each output has a queue and a thread. For each place in the code, only the first hundred lines in a
//! second are written, and then every hundredth, as in etcd. This prevents clients from filling the disk with log lines.

#![allow(clippy::disallowed_methods, reason = "the log belongs to the process, not to a member")]

pub mod output;
mod queue;

use std::collections::HashMap;
use std::fmt::{self, Write as _};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use self::output::Output;
use self::queue::LineQueue;
use crate::error::{Error, Result};
use crate::{Config, LogFormat};

/// The target of an error after which the process exits. Its line has the level `fatal`, which tracing lacks.
pub const FATAL: &str = "etcd_rs::fatal";
/// The name of a field whose value is a JSON object. The line gets the fields of that object, because the names
/// of tracing's own fields are fixed at compile time.
const FLATTENED: &str = "flattened";
/// An exiting process stops waiting for an output that accepts no line for this long.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

static QUEUES: OnceLock<Vec<Arc<LineQueue>>> = OnceLock::new();

/// Sets up logging for the process. Further calls, for example by a second embedded member, have no effect.
///
/// A thread writes the lines. The process waits for them when it exits or panics.
///
/// # Errors
/// An output cannot be opened. The log is then written to standard error, so that the error can be logged.
pub fn init(config: &Config) -> Result<()> {
    let rotation = config.enable_log_rotation.then_some(config.log_rotation);
    let opened: Result<Vec<Output>> =
        config.log_outputs.iter().map(|output| Output::open(output, rotation)).collect();
    let (outputs, opened) = match opened {
        Ok(outputs) => (outputs, Ok(())),
        Err(error) => (vec![Output::stderr()], Err(error)),
    };
    if QUEUES.get().is_some() {
        return opened;
    }
    let queues: std::io::Result<Vec<_>> =
        outputs.into_iter().map(|output| LineQueue::start(output, config.log_format)).collect();
    let queues = queues.map_err(Error::io("start the thread of the log"))?;
    QUEUES.get_or_init(|| {
        let lines = LogLines { format: config.log_format, counts: Mutex::default(), queues: queues.clone() };
        if tracing_subscriber::registry().with(lines.with_filter(filter(config.log_level))).try_init().is_ok()
        {
            flush_at_exit();
        }
        queues
    });
    opened
}

/// Waits for the queued lines. A caller that ends the process without `exit` must call this first.
pub extern "C" fn flush() {
    QUEUES.get().into_iter().flatten().for_each(|queue| queue.flush(FLUSH_TIMEOUT));
}

#[expect(unsafe_code, reason = "callers of `init` hold no guard, and Rust has no other hook for the exit")]
fn flush_at_exit() {
    // SAFETY: `flush` uses only a static that is never dropped, and does not call `exit`.
    unsafe { libc::atexit(flush) };
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        flush();
        report(panic);
    }));
}

/// The number of lines that the outputs have not accepted.
pub fn dropped_lines() -> u64 {
    QUEUES.get().into_iter().flatten().map(|queue| queue.dropped()).sum()
}

/// The filter for a log level. Other libraries log internal details, so only their warnings and errors are
/// written. openraft also warns about every message to an unreachable member, and reports the stop of a
/// member as an error. raftlog logs the real errors once, so openraft's warnings are written only at the
/// level debug.
fn filter(level: LevelFilter) -> Targets {
    let openraft = if level >= LevelFilter::DEBUG { LevelFilter::WARN } else { LevelFilter::OFF };
    // Each target includes all that begin with the same text.
    Targets::new()
        .with_default(level.min(LevelFilter::WARN))
        .with_target("etcd_rs", level)
        .with_target("raftlog", level)
        .with_target("openraft", openraft)
}

struct LogLines {
    format: LogFormat,
    /// The number of lines from each place in the code. The lock is held only for counting.
    counts: Mutex<HashMap<Identifier, Count>>,
    queues: Vec<Arc<LineQueue>>,
}

impl<S: Subscriber> Layer<S> for LogLines {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if !self.is_written(event.metadata().callsite()) {
            return;
        }
        let line: Arc<str> = render(self.format, event).into();
        self.queues.iter().for_each(|queue| queue.push(*event.metadata().level(), Arc::clone(&line)));
    }
}

impl LogLines {
    /// Counts a line from this place in the code, and returns whether to write it.
    fn is_written(&self, place: Identifier) -> bool {
        let now = Instant::now();
        let mut counts = self.counts.lock();
        counts.entry(place).or_insert(Count { since: now, lines: 0 }).next(now)
    }
}

/// How many lines from each place are written in a second. After that, only multiples of this number are.
const LINES_MAX: u64 = 100;

/// The lines from one place within a second.
struct Count {
    since: Instant,
    lines: u64,
}

impl Count {
    fn next(&mut self, now: Instant) -> bool {
        if now.saturating_duration_since(self.since) >= Duration::from_secs(1) {
            *self = Self { since: now, lines: 0 };
        }
        self.lines += 1;
        self.lines <= LINES_MAX || self.lines.is_multiple_of(LINES_MAX)
    }
}

fn render(format: LogFormat, event: &Event<'_>) -> String {
    let mut parts = EventFields::default();
    event.record(&mut parts);
    let metadata = event.metadata();
    let level = if metadata.target() == FATAL { "fatal" } else { level(*metadata.level()) };
    render_parts(format, level, (metadata.file().unwrap_or(""), metadata.line().unwrap_or(0)), &parts)
}

/// The line that replaces dropped lines.
fn render_gap(format: LogFormat, lines: u64) -> String {
    let message = "dropped log lines because the output was blocked".to_owned();
    let parts = EventFields { message, fields: format!(",\"dropped-lines\":{lines}") };
    render_parts(format, "warn", (file!(), line!()), &parts)
}

fn render_parts(format: LogFormat, level: &str, (file, number): (&str, u32), parts: &EventFields) -> String {
    let mut line = String::with_capacity(256);
    let caller = format!("{}:{number}", file.rsplit_once("/src/").map_or(file, |(_, path)| path));
    match format {
        LogFormat::Json => {
            line.push_str("{\"level\":\"");
            line.push_str(level);
            line.push_str("\",\"ts\":\"");
            timestamp(&mut line);
            line.push_str("\",\"caller\":");
            quote(&mut line, &caller);
            line.push_str(",\"msg\":");
            quote(&mut line, &parts.message);
            line.push_str(&parts.fields);
            line.push_str("}\n");
        }
        LogFormat::Console => {
            timestamp(&mut line);
            line.push('\t');
            line.push_str(level);
            line.push('\t');
            line.push_str(&caller);
            line.push('\t');
            line.push_str(&parts.message);
            if let Some(fields) = parts.fields.strip_prefix(',') {
                line.push_str("\t{");
                line.push_str(fields);
                line.push('}');
            }
            line.push('\n');
        }
    }
    line
}

fn level(level: Level) -> &'static str {
    match level {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        Level::DEBUG | Level::TRACE => "debug",
    }
}

const GROWS: &str = "a string grows as needed";

fn timestamp(line: &mut String) {
    let mut writer = tracing_subscriber::fmt::format::Writer::new(line);
    SystemTime.format_time(&mut writer).expect(GROWS);
}

/// The message of an event, and its fields in the form `,"name":value`.
#[derive(Default)]
struct EventFields {
    message: String,
    fields: String,
}

impl EventFields {
    fn raw(&mut self, field: &Field, value: impl fmt::Display) {
        self.name(field);
        write!(self.fields, "{value}").expect(GROWS);
    }

    /// Writes the name of a field. etcd's names have dashes where Rust's have underscores.
    fn name(&mut self, field: &Field) {
        self.fields.push(',');
        quote(&mut self.fields, &field.name().replace('_', "-"));
        self.fields.push(':');
    }
}

impl Visit for EventFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            write!(self.message, "{value:?}").expect(GROWS);
        } else {
            self.name(field);
            quote(&mut self.fields, &format!("{value:?}"));
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.message.push_str(value);
        } else if field.name() == FLATTENED
            && let Ok(serde_json::Value::Object(fields)) = serde_json::from_str(value)
        {
            for (name, value) in fields {
                self.fields.push(',');
                quote(&mut self.fields, &name);
                write!(self.fields, ":{value}").expect(GROWS);
            }
        } else {
            self.name(field);
            quote(&mut self.fields, value);
        }
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.raw(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.raw(field, value);
    }

    /// IDs of members and clusters are hexadecimal, as on the command line.
    fn record_u64(&mut self, field: &Field, value: u64) {
        if field.name().ends_with("_id") {
            self.record_str(field, &format!("{value:x}"));
        } else {
            self.raw(field, value);
        }
    }
}

/// Appends `text` as a JSON string.
fn quote(line: &mut String, text: &str) {
    line.push('"');
    for c in text.chars() {
        match c {
            '"' => line.push_str("\\\""),
            '\\' => line.push_str("\\\\"),
            '\n' => line.push_str("\\n"),
            '\r' => line.push_str("\\r"),
            '\t' => line.push_str("\\t"),
            c if u32::from(c) < 0x20 => write!(line, "\\u{:04x}", u32::from(c)).expect(GROWS),
            c => line.push(c),
        }
    }
    line.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogOutput;

    #[test]
    fn repeated_lines_are_sampled_after_the_first_hundred() {
        let now = Instant::now();
        let mut count = Count { since: now, lines: 0 };
        let mut written = |now| (0..1000).filter(|_| count.next(now)).count();
        assert_eq!(written(now), 109);
        assert_eq!(written(now + Duration::from_secs(1)), 109);
    }

    /// Returns the log that `say` writes.
    fn written(format: LogFormat, say: impl FnOnce()) -> String {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let output = Output::open(&LogOutput::File(path.clone()), None).unwrap();
        let queue = LineQueue::start(output, format).unwrap();
        let lines = LogLines { format, counts: Mutex::default(), queues: vec![Arc::clone(&queue)] };
        tracing::subscriber::with_default(tracing_subscriber::registry().with(lines), say);
        queue.flush(Duration::from_secs(600));
        std::fs::read_to_string(path).unwrap()
    }

    #[test]
    fn sampling_applies_to_each_place_in_the_code() {
        let log = written(LogFormat::Json, || {
            for _ in 0..10_000 {
                tracing::warn!("request stats");
            }
            tracing::warn!("something else");
        });
        assert!(log.lines().count() < 5000 && log.contains("something else"));
    }

    #[test]
    fn console_lines_have_tab_separated_columns() {
        let log = written(LogFormat::Console, || {
            tracing::warn!(took_ms = 5, member_id = 0x8e_u64, "it took long");
            tracing::info!("nothing more to say");
        });
        let lines: Vec<Vec<&str>> = log.lines().map(|line| line.split('\t').collect()).collect();
        let [[_, "warn", place, "it took long", fields], [_, "info", _, "nothing more to say"]] =
            [&lines[0][..], &lines[1][..]]
        else {
            panic!("{log}")
        };
        assert!(place.starts_with("logging.rs:"), "{log}");
        assert_eq!(*fields, r#"{"took-ms":5,"member-id":"8e"}"#);
    }

    #[test]
    fn levels_apply_to_our_crates_and_libraries_log_only_warnings() {
        let levels = [Level::ERROR, Level::WARN, Level::INFO, Level::DEBUG, Level::TRACE];
        for (level, openraft, others) in [
            (Level::ERROR, None, Level::ERROR),
            (Level::WARN, None, Level::WARN),
            (Level::INFO, None, Level::WARN),
            (Level::DEBUG, Some(Level::WARN), Level::WARN),
        ] {
            let filter = filter(level.into());
            for (target, expected) in [
                ("etcd_rs", Some(level)),
                ("etcd_rs_server::apply", Some(level)),
                ("raftlog::node", Some(level)),
                ("openraft::core", openraft),
                ("h2::client", Some(others)),
            ] {
                let last = levels.iter().rfind(|level| filter.would_enable(target, level));
                assert_eq!(last, expected.as_ref(), "{target} at {level}");
            }
        }
    }

    #[test]
    fn control_characters_and_quotes_are_escaped() {
        let mut line = String::new();
        quote(&mut line, "a\"b\\c\n\u{1}");
        assert_eq!(line, r#""a\"b\\c\n\u0001""#);
    }
}
