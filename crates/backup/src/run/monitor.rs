//! The log and the metrics of `run`.

use std::collections::BTreeSet;
use std::fmt;

use parking_lot::Mutex;
use serve::prometheus::Page;

use crate::times;

/// A failure of one side is logged at most once in this many milliseconds.
const QUIET_MILLIS: i64 = 30_000;

/// The level of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// The normal course.
    Info,
    /// A failure, or a gap in the backup.
    Warn,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Side {
    Source,
    Store,
}

type Log = Box<dyn Fn(Level, &str) + Send + Sync>;

/// Receives what [`Backup::run`](crate::Backup::run) reports.
pub struct Monitor {
    log: Log,
    started: i64,
    status: Mutex<Status>,
}

#[derive(Debug, Default)]
pub(super) struct Status {
    saved_time: i64,
    saved_revision: i64,
    pub(super) snapshot_time: i64,
    pub(super) spooled_bytes: u64,
    pub(super) chains: u64,
    /// The other clusters that are saved to the same location.
    other_writers: BTreeSet<u64>,
    /// Whether a write has failed since old objects were last deleted.
    pub(super) has_refused_write: bool,
    /// For each side, the number of failures and the time of the last one that was logged.
    failures: [(u64, i64); 2],
}

impl fmt::Debug for Monitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Monitor").field("status", &self.status).finish_non_exhaustive()
    }
}

impl Monitor {
    /// A monitor that passes log lines to a function. They may contain text from the source or the store.
    pub fn new(log: impl Fn(Level, &str) + Send + Sync + 'static) -> Self {
        Self { log: Box::new(log), started: times::now(), status: Mutex::default() }
    }

    /// The metrics, in the text format of Prometheus.
    #[must_use]
    pub fn metrics(&self) -> String {
        let status = self.status.lock();
        let age = |time: i64| {
            let millis = (times::now() - if time > 0 { time } else { self.started }).abs();
            format!("{}.{:03}", millis / 1000, millis % 1000)
        };
        let mut page = Page::default();
        let name = |name| format!("etcd_rs_backup_{name}");
        let help = "The age of the newest state that is known to be saved.";
        page.gauge(&name("age_seconds"), help, age(status.saved_time));
        page.gauge(&name("revision"), "The newest saved revision.", status.saved_revision);
        let help = "The age of the newest saved snapshot.";
        page.gauge(&name("snapshot_age_seconds"), help, age(status.snapshot_time));
        let help = "The size of the changes that wait for the store.";
        page.gauge(&name("spool_bytes"), help, status.spooled_bytes);
        page.counter(&name("chains_total"), "The chains that this process has begun.", status.chains);
        let help = "The other clusters that are saved to the same location.";
        page.gauge(&name("other_clusters"), help, status.other_writers.len());
        let failures = name("failures_total");
        page.about(&failures, "counter", "The calls that have failed.");
        for (side, (count, _)) in ["source", "store"].into_iter().zip(status.failures) {
            page.line(format_args!("{failures}{{side=\"{side}\"}} {count}"));
        }
        page.text
    }

    /// Whether the store has a state that the source had after the start of this process.
    #[must_use]
    pub fn has_saved(&self) -> bool {
        let status = self.status.lock();
        status.saved_revision > 0 && status.saved_time >= self.started
    }

    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Status) -> T) -> T {
        change(&mut self.status.lock())
    }

    /// Records that the state of this revision and time is in the store.
    pub(crate) fn saved(&self, revision: i64, time: i64) {
        let mut status = self.status.lock();
        if time >= status.saved_time || times::is_future(status.saved_time) {
            status.saved_revision = revision;
            status.saved_time = time;
        }
    }

    /// Replaces the saved state, also by an older one.
    pub(super) fn reset(&self, revision: i64, time: i64) {
        self.update(|status| {
            status.saved_revision = revision;
            status.saved_time = time;
        });
    }

    pub(super) fn other_writers(&self, clusters: &BTreeSet<u64>) {
        let known = self.update(|status| std::mem::replace(&mut status.other_writers, clusters.clone()));
        for cluster in clusters.difference(&known) {
            self.warn(&format!(
                "cluster {cluster:x} is saved to this location, too, so a restore must choose a chain; give each cluster \
                 its own location"
            ));
        }
    }

    pub(super) fn info(&self, message: &str) {
        (self.log)(Level::Info, message);
    }

    pub(super) fn warn(&self, message: &str) {
        (self.log)(Level::Warn, message);
    }

    pub(super) fn failed(&self, side: Side, message: &str) {
        let now = times::now();
        let mut status = self.status.lock();
        let (count, logged) = &mut status.failures[side as usize];
        *count += 1;
        if (now - *logged).abs() >= QUIET_MILLIS {
            *logged = now;
            drop(status);
            self.warn(message);
        }
    }
}
