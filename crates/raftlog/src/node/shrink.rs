//! Gives the disk space of the log back ahead of time.

use std::time::Duration;

use super::{Node, Status};
use crate::application::LogId;
use crate::error::{Error, Result};

/// A smaller log is not worth a flush of the application.
const SHRINK_BYTES_MIN: u64 = 8 << 20;
/// How long to wait for a snapshot or a purge. openraft puts both off while another member needs the log.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// How often to look whether the step is done.
const STEP_POLL: Duration = Duration::from_millis(2);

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
        if inner.log.table_bytes()? < SHRINK_BYTES_MIN {
            return Ok(());
        }
        let stopped = |error| Error::Core(format!("cannot shrink the log: {error}"));
        let before = self.status();
        let voters = self.membership().borrow().voters.clone();
        let others = self.progress().into_iter().filter(|(id, progress)| {
            voters.contains(id)
                && progress.acknowledged.is_some_and(|age| age <= inner.transfer.election_timeout)
        });
        let unneeded =
            others.map(|(_, progress)| progress.matched).fold(before.applied, Option::<LogId>::min);
        if before.snapshot < unneeded {
            inner.raft.trigger().snapshot().await.map_err(stopped)?;
            self.wait_for_step(|status| status.snapshot > before.snapshot).await;
        }
        let upto = self.status().snapshot.min(unneeded);
        if let Some(last) = upto.filter(|_| before.purged < upto) {
            inner.raft.trigger().purge_log(last.index).await.map_err(stopped)?;
            self.wait_for_step(|status| status.purged >= upto).await;
        }
        inner.log.free_purged().await
    }

    /// Returns when `is_done`, or after [`STEP_TIMEOUT`].
    async fn wait_for_step(&self, is_done: impl Fn(&Status) -> bool) {
        let done = async {
            while !is_done(&self.status()) {
                tokio::time::sleep(STEP_POLL).await;
            }
        };
        tokio::time::timeout(STEP_TIMEOUT, done).await.ok();
    }
}
