//! Saves the machine when the log has grown, so that the log can be purged.
//!
//! All members reach that point at the same entry, so they take turns. A member announces its save, asks the others, and
//! withdraws if one of them has announced a save, too. No guarantee rests on that: a member that does not respond is
//! ignored, and an overdue save begins without a turn.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use host::Host;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::machine::Machine;
use super::shared_machine::SharedMachine;
use super::standing;
use crate::config::Config;
use crate::node::Node;

/// A save is overdue at these multiples of [`Config::snapshot_entries`] and [`Config::snapshot_bytes`].
const OVERDUE: (u64, u64) = (10, 2);
/// After a lack of space or of file descriptors, the next attempt waits this many times as long as the failed one took.
const BACKOFF_FACTOR: u32 = 30;
/// The limit of the log's files after a save. [`Config::keep_entries`] large commands could take gigabytes.
const LOG_BYTES_MAX: usize = 512 << 20;

/// The saves of a [`Replica`](crate::Replica) since it was opened.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct SaveMetrics {
    /// The number of saves that have succeeded.
    pub completed: u64,
    /// How long the last of them took.
    pub last_duration: Duration,
    /// The size of the saved machine. The disk needs room for a second file.
    pub file_bytes: u64,
    /// Whether the last save did not fit on the disk. The log then grows until a save succeeds, or until the member stops.
    pub lacks_space: bool,
    /// Whether the last save found no free file descriptor. It is retried, too.
    pub lacks_descriptors: bool,
}

pub(super) struct Saver<'a, M: Machine> {
    pub(super) node: &'a Node,
    pub(super) config: &'a Config,
    pub(super) shared: &'a Arc<SharedMachine<M>>,
    pub(super) metrics: &'a watch::Sender<SaveMetrics>,
}

impl<M: Machine> Saver<'_, M> {
    /// Returns the error of a save that must stop the member.
    pub(super) async fn run(&self) -> io::Error {
        // The file of entry 0 does not show that there is a log, so a lost log would go unnoticed.
        let has_only_log = self.saved() == 0 && self.shared.standing.borrow().is_founded;
        let mut attempted = 0;
        let mut due = has_only_log.then(Instant::now);
        loop {
            sleep(self.config.heartbeat).await;
            let has_adopted = self.shared.has_adopted.swap(false, Ordering::Relaxed);
            if !has_adopted && due.is_none_or(|due| Instant::now() < due) {
                if !self.has_grown(attempted, (1, 1)) {
                    continue;
                }
                while !self.has_grown(attempted, OVERDUE) && !self.claim_turn().await {}
            }
            attempted = self.applied();
            due = None;
            let begun = Instant::now();
            match self.save().await {
                // After an adoption, a first voter that starts late gets a snapshot, which older libraries know, too.
                Ok(()) => {
                    self.node.purge_flushed(has_adopted.then(|| self.saved()), LOG_BYTES_MAX).await;
                    continue;
                }
                Err(error) if durable::descriptors::are_exhausted(&error) => {
                    tracing::warn!(%error, "cannot save the machine without a free file descriptor; retrying");
                    self.metrics.send_modify(|metrics| metrics.lacks_descriptors = true);
                }
                Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                    tracing::error!(
                        %error, dir = %self.config.dir.display(),
                        "cannot save the machine, so the log keeps growing; enlarge the disk to hold the state twice"
                    );
                    self.metrics.send_modify(|metrics| metrics.lacks_space = true);
                }
                Err(error) => return error,
            }
            due = Some(Instant::now() + begun.elapsed().max(self.config.heartbeat) * BACKOFF_FACTOR);
        }
    }

    pub(super) async fn save(&self) -> io::Result<()> {
        let shared = Arc::clone(self.shared);
        let begun = Instant::now();
        shared.unsaved_bytes.store(0, Ordering::Relaxed);
        self.announce(true);
        let saved = Host::REAL.blocking(move || shared.save()).await;
        self.announce(false);
        let has_saved = saved.map_err(|_| io::Error::other("the machine has panicked"))??;
        self.metrics.send_modify(|metrics| {
            metrics.lacks_space = false;
            metrics.lacks_descriptors = false;
            if has_saved {
                metrics.completed += 1;
                metrics.last_duration = begun.elapsed();
            }
        });
        Ok(())
    }

    fn applied(&self) -> u64 {
        self.node.applied().borrow().map_or(0, |last| last.index)
    }

    fn saved(&self) -> u64 {
        self.shared.dir.saved().last.map_or(0, |last| last.index)
    }

    /// Whether the log has grown by these multiples of its limits since the last attempt or snapshot.
    fn has_grown(&self, attempted: u64, (entries, bytes): (u64, u64)) -> bool {
        let unsaved_entries = self.applied().saturating_sub(attempted.max(self.saved()));
        unsaved_entries >= self.config.snapshot_entries.max(1).saturating_mul(entries)
            || self.shared.unsaved_bytes.load(Ordering::Relaxed)
                > self.config.snapshot_bytes.saturating_mul(bytes)
    }

    fn announce(&self, is_saving: bool) {
        self.shared.standing.send_modify(|now| now.is_saving = is_saving);
    }

    async fn claim_turn(&self) -> bool {
        // Each member pauses for a different time, so two that have withdrawn do not meet again.
        let Config { id: own, heartbeat, .. } = *self.config;
        let lower_ids: u32 = self.node.newest_membership().members.range(..own).map(|_| 1).sum();
        sleep(if self.node.status().is_leader { heartbeat / 2 } else { heartbeat * (2 + lower_ids) }).await;
        self.announce(true);
        let mut reports = standing::reports(self.node, self.config.election_timeout / 2).await;
        reports.remove(&own);
        let is_free = reports.values().flatten().all(|report| !report.is_saving);
        self.announce(is_free);
        is_free
    }
}
