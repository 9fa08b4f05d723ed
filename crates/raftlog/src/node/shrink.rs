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
        let inner = &*self.inner;
        let voters = self.membership().borrow().voters.clone();
        let others = self.progress().into_iter().filter(|(id, progress)| {
            voters.contains(id)
                && progress.acknowledged.is_some_and(|age| age <= inner.transfer.election_timeout)
        });
        let unneeded =
            others.map(|(_, progress)| progress.matched).fold(self.status().applied, Option::<LogId>::min);
        disk_space::shrink_log(&inner.raft, &inner.log, unneeded).await
    }
}
