//! Gives the disk space of the log back ahead of time.

use super::Node;
use crate::application::LogId;
use crate::disk_space;
use crate::error::Result;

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
        let voters = self.membership().borrow().voters.clone();
        disk_space::shrink_log(&self.inner.raft, &self.inner.log, self.unneeded(|id| voters.contains(&id)))
            .await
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

    /// The last applied entry that all responding members have which count.
    fn unneeded(&self, counts: impl Fn(u64) -> bool) -> Option<LogId> {
        let others = self.progress().into_iter().filter(|(id, progress)| {
            counts(*id)
                && progress.acknowledged.is_some_and(|age| age <= self.inner.transfer.election_timeout)
        });
        others.map(|(_, progress)| progress.matched).fold(self.status().applied, Option::min)
    }
}
