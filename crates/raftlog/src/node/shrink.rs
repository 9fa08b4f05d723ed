//! Gives the disk space of the log back ahead of time.

use super::Node;
use crate::application::LogId;
use crate::disk_space;
use crate::error::Result;
use crate::leader::transfer::Progress;

impl Node {
    /// Flushes the application, purges the log up to there regardless of
    /// [`keep_entries`](crate::Config::keep_entries), and deletes its files. Call this while disk space is
    /// short. It does nothing if the log is small.
    ///
    /// A leader keeps the entries that a responding voter lacks, because a snapshot would need more space on
    /// that member. So the log may stay large; call this again later.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped or the disk fails.
    pub async fn shrink_log(&self) -> Result<()> {
        self.shrink_log_to(0).await
    }

    /// Flushes the application and purges all applied entries, so that members that join later get a snapshot.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped or the disk fails.
    #[doc(hidden)]
    pub async fn purge_applied(&self) -> Result<()> {
        let applied = self.inner.applied.borrow().map(|last| last.index);
        disk_space::purge(&self.inner.raft, &self.inner.log, applied).await
    }

    /// Like [`shrink_log`](Self::shrink_log), but keeps up to `bytes_max` of the newest entries.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped or the disk fails.
    #[doc(hidden)]
    pub async fn shrink_log_to(&self, bytes_max: usize) -> Result<()> {
        let log = &self.inner.log;
        if log.file_bytes()? <= bytes_max.max(disk_space::SHRINK_BYTES_MIN) {
            return Ok(());
        }
        let voters = self.membership().borrow().voters.clone();
        let mut unneeded = self.unneeded(|id| voters.contains(&id)).map(|last| last.index);
        if bytes_max > 0 {
            // The next purge is not due at once.
            unneeded = unneeded.min(log.excess(bytes_max / 4 * 3)?);
        }
        disk_space::purge(&self.inner.raft, log, unneeded).await
    }

    /// The size of the log's files that purging can free; 0 if the log is closed.
    #[doc(hidden)]
    pub fn log_bytes(&self) -> u64 {
        self.inner.log.file_bytes().unwrap_or(0) as u64
    }

    /// The disk space that this member lacks for a snapshot that it needs; 0 if it has refused none.
    #[doc(hidden)]
    pub fn snapshot_missing_bytes(&self) -> u64 {
        let applied = self.inner.applied.borrow().map(|last| last.index);
        self.inner.log.metrics().snapshot_missing_bytes(applied)
    }

    /// Whether this member leads, and a member does not respond that may not need a snapshot yet.
    #[doc(hidden)]
    pub fn misses_member(&self) -> bool {
        let purged = self.inner.log.positions().purged;
        self.progress().iter().any(|(id, progress)| {
            *id != self.inner.id
                && !self.responds(progress)
                && (progress.matched.is_none() || progress.matched >= purged)
        })
    }

    /// If the files of the log take more than `bytes_max`, purges it to half of that, regardless of
    /// [`keep_entries`](crate::Config::keep_entries). Call this regularly if entries are large.
    ///
    /// It purges only entries that the flushed application contains. A leader keeps those that a responding member
    /// lacks, so that one snapshot is enough to catch up.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped or the disk fails.
    pub async fn limit_log(&self, bytes_max: usize) -> Result<()> {
        let log = &self.inner.log;
        if log.excess(bytes_max)?.is_none() {
            return Ok(());
        }
        let unneeded = self.unneeded(|_| true).map(|last| last.index);
        disk_space::purge(&self.inner.raft, log, log.excess(bytes_max / 2)?.min(unneeded)).await
    }

    fn responds(&self, progress: &Progress) -> bool {
        progress.acknowledged.is_some_and(|age| age <= self.inner.transfer.election_timeout)
    }

    /// The last applied entry that all responding members have which count.
    ///
    /// The log is of no use to a member that needs a snapshot and is not receiving one, because each attempt sends the
    /// newest state. A wrong guess costs a snapshot, but no entry: only flushed entries are purged.
    fn unneeded(&self, counts: impl Fn(u64) -> bool) -> Option<LogId> {
        let purged = self.inner.log.positions().purged;
        let others = self.progress().into_iter().filter(|(id, progress)| {
            let uses_log =
                progress.matched >= purged || self.inner.links.snapshots_sent.get(*id).under_way > 0;
            counts(*id) && self.responds(progress) && uses_log
        });
        others.map(|(_, progress)| progress.matched).fold(self.status().applied, Option::min)
    }
}
