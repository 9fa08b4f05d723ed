//! Holds log lines until a thread has written them, so that no request waits for an output.
//!
//! A full queue drops its oldest lines. The lines of a fatal error or a shutdown are the newest, so they stay.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tracing::Level;

use super::output::Output;
use crate::LogFormat;

/// The capacity of a queue: about 8,000 lines.
const QUEUE_BYTES: usize = 2 << 20;

/// The lines for one output.
#[derive(Default)]
pub(super) struct LineQueue {
    /// Never held during a write.
    state: Mutex<QueuedLines>,
    filled: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct QueuedLines {
    lines: VecDeque<(Level, Arc<str>)>,
    bytes: usize,
    /// The number of the last line that was added, and of the last one that was written.
    added: u64,
    written: u64,
    dropped: u64,
}

impl LineQueue {
    /// Starts the thread, which runs until the process ends.
    pub(super) fn start(output: Output, format: LogFormat) -> io::Result<Arc<Self>> {
        let queue = Arc::<Self>::default();
        let taken = Arc::clone(&queue);
        std::thread::Builder::new().name("log".to_owned()).spawn(move || taken.write_to(output, format))?;
        Ok(queue)
    }

    pub(super) fn push(&self, level: Level, line: Arc<str>) {
        let mut state = self.state.lock();
        state.bytes += line.len();
        while state.bytes > QUEUE_BYTES
            && let Some((_, oldest)) = state.lines.pop_front()
        {
            state.bytes -= oldest.len();
            state.dropped += 1;
        }
        state.lines.push_back((level, line));
        state.added += 1;
        drop(state);
        self.filled.notify_one();
    }

    pub(super) fn dropped(&self) -> u64 {
        self.state.lock().dropped
    }

    /// Waits until the lines so far are written, or the output has accepted no line for `timeout`.
    pub(super) fn flush(&self, timeout: Duration) {
        let mut state = self.state.lock();
        let last = state.added;
        while state.written < last {
            let before = state.written;
            self.written.wait_while_for(&mut state, |state| state.written == before, timeout);
            if state.written == before {
                return;
            }
        }
    }

    fn write_to(&self, mut output: Output, format: LogFormat) {
        let mut write = |level, line: &str| {
            if output.write(level, line).is_err() && Output::stderr().write(level, line).is_err() {
                self.state.lock().dropped += 1;
            }
        };
        loop {
            let mut state = self.state.lock();
            self.filled.wait_while(&mut state, |state| state.lines.is_empty());
            let (level, line) = state.lines.pop_front().expect("the wait ends with a line");
            state.bytes -= line.len();
            let number = state.added - state.lines.len() as u64;
            let missing = number - 1 - state.written;
            drop(state);
            if missing > 0 {
                write(Level::WARN, &super::render_gap(format, missing));
            }
            write(level, &line);
            self.state.lock().written = number;
            self.written.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;

    #[test]
    fn a_blocked_output_loses_only_what_exceeds_the_queue_and_reports_it() {
        const LINE_BYTES: usize = 1024;
        for (count, loses) in [(QUEUE_BYTES / LINE_BYTES, false), (3 * QUEUE_BYTES / LINE_BYTES, true)] {
            let (reader, writer) = io::pipe().unwrap();
            let queue = LineQueue::start(Output::Stream(Box::new(writer)), LogFormat::Json).unwrap();
            (1..=count).for_each(|n| queue.push(Level::INFO, format!("{n:0$}\n", LINE_BYTES - 1).into()));
            queue.flush(Duration::from_millis(1));
            let mut lines = BufReader::new(reader).lines();
            let mut last = 0;
            let mut reported = 0;
            while last < count as u64 {
                let line: serde_json::Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
                if let Some(missing) = line["dropped-lines"].as_u64() {
                    last += missing;
                    reported += missing;
                    assert!(last < count as u64, "the newest line stays");
                } else {
                    last += 1;
                    assert_eq!(line, last);
                }
            }
            assert_eq!((reported, reported > 0), (queue.dropped(), loses));
        }
    }
}
