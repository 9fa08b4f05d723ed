//! The thread that frees the space of purged entries.
//!
//! Deleting a file needs a sync of RocksDB's list of files and the time to remove it, together 30 to 90 ms
//! for the files of a busy log. The writer thread, and with it every client, would have to wait for that.

use std::sync::Arc;

use host::{Work, Worker};
use tokio::sync::mpsc;

use super::SharedLog;
use crate::error::{Error, Result};

pub(super) struct Reclaimer {
    /// For each purge, the first index to keep.
    kept_from: mpsc::UnboundedSender<u64>,
    thread: Worker,
}

impl Reclaimer {
    pub(super) fn start(shared: Arc<SharedLog>) -> Result<Self> {
        let host = shared.host;
        let (kept_from, mut purges) = mpsc::unbounded_channel();
        let run = async move {
            while let Some(index) = purges.recv().await {
                host.stall(Work::Disk).await;
                if let Err(error) = shared.disk.reclaim(index) {
                    return shared.failure.set(error);
                }
            }
        };
        let thread = host.worker("raftlog-reclaim", run);
        let thread =
            thread.map_err(|error| Error::Core(format!("cannot start the reclaim thread: {error}")))?;
        Ok(Self { kept_from, thread })
    }

    /// Deletes the files that only contain entries below `index`. The purge position must be durable before,
    /// so that after a crash the log does not lack its beginning.
    pub(super) fn reclaim(&self, index: u64) {
        // Sending fails if the thread has ended after an error. Then the log is not written any more.
        self.kept_from.send(index).ok();
    }

    /// Waits until all requests are done.
    pub(super) async fn finish(self) {
        drop(self.kept_from);
        self.thread.join().await.ok();
    }
}
