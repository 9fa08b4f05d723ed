//! Progress of long commands, on stderr.
//!
//! On a terminal the progress is one line that is overwritten:
//!
//! ```text
//! [=========================                         ]  50%  12 MB
//! ```
//!
//! If the total is unknown, the line has only the text at its end. Without a terminal, commands whose work grows with the
//! store log a line now and then.

use std::io::{IsTerminal as _, Write as _};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::time::Instant;

use crate::printer::json_string;

const COLUMNS: usize = 50;
const TICK: Duration = Duration::from_millis(200);
/// The time before each log line. Short commands log none.
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// Clears the line after the cursor.
const CLEAR: &str = "\x1b[K";

/// A progress line. Dropping it without [`end`](Self::end) ends the line, so that an error message starts on
/// a new one.
#[derive(Debug)]
pub struct Progress {
    /// Whether stderr is a terminal.
    visible: bool,
    /// When the next update is due; `None` for never.
    due: Option<Instant>,
    /// The message of the log lines.
    work: &'static str,
    /// Whether the cursor is at the end of the progress line.
    open: bool,
}

impl Default for Progress {
    fn default() -> Self {
        Self::new()
    }
}

impl Progress {
    pub fn new() -> Self {
        let visible = std::io::stderr().is_terminal();
        Self { visible, due: visible.then(Instant::now), work: "", open: false }
    }

    /// Like [`new`](Self::new), but logs lines with the message `work` if stderr is no terminal.
    pub fn logged(work: &'static str) -> Self {
        let mut progress = Self::new();
        progress.work = work;
        progress.due.get_or_insert(Instant::now() + LOG_INTERVAL);
        progress
    }

    /// Waits until the line is due to be updated, which may be never.
    pub async fn tick(&self) {
        match self.due {
            None => std::future::pending().await,
            Some(due) if due > Instant::now() => tokio::time::sleep_until(due).await,
            Some(_) => {}
        }
    }

    /// Shows the completed share of the work, from 0 to 1, if it is known, and a text. Updates the line at
    /// most five times a second; other calls are cheap.
    pub fn show(&mut self, part: Option<f64>, words: impl FnOnce() -> String) {
        if self.due.is_none_or(|due| due > Instant::now()) {
            return;
        }
        if self.visible {
            self.write(part, &words());
        } else {
            to_stderr(&log_line(self.work, part, &words()));
        }
        self.due = Some(Instant::now() + if self.visible { TICK } else { LOG_INTERVAL });
    }

    /// Clears the line, so that other output can replace it.
    pub fn hide(&mut self) {
        if std::mem::take(&mut self.open) {
            to_stderr(&format!("\r{CLEAR}"));
        }
    }

    /// Runs `print`, whose lines appear above the progress. The next [`show`](Self::show) draws the progress again.
    pub fn print_above(&mut self, print: impl FnOnce()) {
        self.hide();
        print();
        if self.visible {
            self.due = Some(Instant::now());
        }
    }

    /// Shows the final state and ends the line.
    pub fn end(mut self, part: Option<f64>, words: &str) {
        if self.visible {
            self.write(part, words);
        }
    }

    fn write(&mut self, part: Option<f64>, words: &str) {
        self.open = true;
        to_stderr(&format!("\r{}{CLEAR}", line(part, words)));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.open {
            to_stderr("\n");
        }
    }
}

/// Shows the elapsed time of work that does not tell its progress, until it is dropped. The work may block.
#[derive(Debug)]
pub struct ElapsedTime(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl ElapsedTime {
    pub fn show(work: &'static str) -> Self {
        let (running, ended) = mpsc::channel();
        let thread = thread::Builder::new().spawn(move || {
            let mut progress = Progress::logged(work);
            let began = Instant::now();
            while ended.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout) {
                progress.show(None, || format!("{work} for {} s", began.elapsed().as_secs()));
            }
            progress.hide();
        });
        Self(thread.ok().map(|thread| (running, thread)))
    }
}

impl Drop for ElapsedTime {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.0.take() {
            drop(running);
            drop(thread.join());
        }
    }
}

fn log_line(work: &str, part: Option<f64>, words: &str) -> String {
    let percent = part.map(|part| format!(",\"percent\":{}", (part * 100.0).floor())).unwrap_or_default();
    format!(
        "{{\"level\":\"info\",\"msg\":{},\"progress\":{}{percent}}}\n",
        json_string(work),
        json_string(words)
    )
}

/// Writes to stderr and ignores failures.
fn to_stderr(text: &str) {
    let mut stderr = std::io::stderr().lock();
    stderr.write_all(text.as_bytes()).and_then(|()| stderr.flush()).unwrap_or(());
}

fn line(part: Option<f64>, words: &str) -> String {
    match (part.map(drawn), words) {
        (Some(bar), "") => bar,
        (Some(bar), words) => format!("{bar}  {words}"),
        (None, words) => words.to_owned(),
    }
}

fn drawn(part: f64) -> String {
    let share = |columns: usize| (0..columns).filter(|&at| at_most(at, columns, part)).count();
    let full = share(COLUMNS);
    format!("[{}{}] {:3}%", "=".repeat(full), " ".repeat(COLUMNS - full), share(100))
}

/// Whether column `at` of `columns` is within the completed part.
fn at_most(at: usize, columns: usize, part: f64) -> bool {
    let to_float = |number: usize| f64::from(u32::try_from(number).unwrap_or(u32::MAX));
    to_float(at) + 1.0 <= to_float(columns) * part + 1e-9
}

/// The completed share; 0 if `whole` is 0.
#[expect(clippy::cast_precision_loss, reason = "it is for a bar of a few dozen columns")]
pub fn part(done: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { (done as f64 / whole as f64).min(1.0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_grows_from_0_to_100_percent() {
        assert_eq!(drawn(0.0), format!("[{}]   0%", " ".repeat(50)));
        assert_eq!(drawn(0.5), format!("[{}{}]  50%", "=".repeat(25), " ".repeat(25)));
        assert_eq!(drawn(1.0), format!("[{}] 100%", "=".repeat(50)));
    }

    #[test]
    fn the_text_follows_the_bar_or_stands_alone() {
        assert_eq!(line(Some(1.0), ""), drawn(1.0));
        assert_eq!(line(Some(1.0), "3 kB"), format!("{}  3 kB", drawn(1.0)));
        assert_eq!(line(None, "3 kB"), "3 kB");
    }

    #[test]
    fn a_log_line_is_json() {
        let line = r#"{"level":"info","msg":"saving","progress":"3 kB","percent":99}"#;
        assert_eq!(log_line("saving", Some(0.999), "3 kB").trim_end(), line);
    }

    #[test]
    fn the_completed_share_is_at_most_1() {
        assert!((part(1, 4) - 0.25).abs() < 1e-9);
        assert!((part(5, 4) - 1.0).abs() < 1e-9);
        assert!(part(5, 0).abs() < 1e-9);
    }
}
