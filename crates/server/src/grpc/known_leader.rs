//! The leader that response headers name.

use std::sync::OnceLock;

use raftlog::Leadership;
use tokio::sync::watch;

/// The leader as raft reports it. The member's state exists before raft starts, so it is connected later.
#[derive(Debug, Default)]
pub(crate) struct KnownLeader(OnceLock<watch::Receiver<Leadership>>);

impl KnownLeader {
    pub(crate) fn follow(&self, leadership: watch::Receiver<Leadership>) {
        self.0.get_or_init(|| leadership);
    }

    /// The ID of the leader, or 0 if this member knows none.
    pub(crate) fn id(&self) -> u64 {
        self.0.get().and_then(|leadership| leadership.borrow().leader).unwrap_or(0)
    }
}
