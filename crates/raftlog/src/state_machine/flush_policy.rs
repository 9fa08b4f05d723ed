//! Requests the snapshots that openraft does not take by itself. The log is purged after each snapshot.
//!
//! openraft counts only entries, and resets its count at each start. A member that restarts more often than it reaches that count
//! would never purge its log. So both counts continue from what the log holds at the start.

use tokio::sync::mpsc;

use crate::application::{Entry, LogId};
use crate::config::Config;
use crate::error::Result;
use crate::log_store::LogStore;

/// Counts what the application has applied since the last snapshot.
pub(crate) struct FlushPolicy {
    bytes_max: u64,
    /// The number of bytes applied since the last flush or request for one.
    bytes: u64,
    /// The last entry that was applied before this start. `bytes` began with the entries up to it.
    inherited: u64,
    /// The index at which the first snapshot since the start is due, until there is one.
    first_due: Option<u64>,
    due: mpsc::Sender<()>,
}

impl FlushPolicy {
    /// A policy for an empty log. Also returns the receiver of the requests.
    pub(crate) fn new(bytes_max: u64) -> (Self, mpsc::Receiver<()>) {
        let (due, receiver) = mpsc::channel(1);
        (Self { bytes_max, bytes: 0, inherited: 0, first_due: None, due }, receiver)
    }

    /// Continues the counts of the previous process. An inexact count delays the next purge, so that no follower needs a
    /// snapshot sooner than without the restart.
    pub(crate) fn resume(&mut self, log: &LogStore, state: Option<LogId>, config: &Config) -> Result<()> {
        let positions = log.positions();
        // The last purge has left `keep_entries` before its snapshot. Before the first one, openraft counts from index 0.
        let snapshot = positions.purged.map(|purged| purged.index.saturating_add(config.keep_entries));
        self.first_due = snapshot.map(|index| index.saturating_add(config.snapshot_entries));
        self.inherited = positions.committed.max(state).map_or(0, |last| last.index);
        // A snapshot that had too little to purge has left no trace, but has reset the count.
        self.bytes = log.bytes_after(snapshot)? % self.bytes_max.max(1);
        Ok(())
    }

    pub(super) fn applied(&mut self, entries: &[Entry]) {
        let new = &entries[entries.partition_point(|entry| entry.index <= self.inherited)..];
        let Some(last) = new.last() else { return };
        self.bytes += new.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        if self.bytes > self.bytes_max || self.first_due.is_some_and(|due| due <= last.index) {
            self.bytes = 0;
            self.first_due = None;
            // Sending fails if a request is pending, which is enough.
            self.due.try_send(()).ok();
        }
    }

    /// The snapshot that openraft takes at its start purges nothing, and so does not count.
    pub(super) fn flushed(&mut self, applied: Option<LogId>) {
        if applied.is_some_and(|last| last.index > self.inherited) {
            self.bytes = 0;
            self.first_due = None;
        }
    }
}
