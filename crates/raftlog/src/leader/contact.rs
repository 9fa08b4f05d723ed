//! When the leader was last heard, and whether this leader takes proposals.
//!
//! openraft keeps reporting a leader long after it has gone silent, so this module checks whether there is a
//! working one.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::rt::Instant as _;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::raft::Raft;

/// Whether openraft takes proposals as the leader: it has counted a quorum within the last election timeout. That count
/// proves nothing; guarantees rest on [`confirmations`](crate::network::confirmations).
pub(crate) fn takes_proposals(raft: &Raft, election_timeout: Duration) -> bool {
    let metrics = raft.data_metrics();
    let acknowledged = metrics.borrow_watched().last_quorum_acked;
    acknowledged.is_some_and(|at| at.elapsed() < election_timeout)
}

/// When the leader was last heard.
#[derive(Debug, Default)]
pub(crate) struct Contact {
    heard: Mutex<Option<(u64, Instant)>>,
    /// Notified when a different leader is heard.
    met: Notify,
}

impl Contact {
    /// Records that a leader has sent entries or a heartbeat that were accepted.
    pub(crate) fn heard(&self, leader: u64) {
        let mut heard = self.heard.lock();
        let before = heard.replace((leader, Instant::now()));
        if before.is_none_or(|(before, _)| before != leader) {
            self.met.notify_one();
        }
    }

    /// Waits until a different leader is heard.
    pub(crate) async fn met(&self) {
        self.met.notified().await;
    }

    /// How long ago this leader was heard; `None` if another one was heard since, or none.
    pub(crate) fn age(&self, leader: u64) -> Option<Duration> {
        let heard = *self.heard.lock();
        heard.filter(|(heard, _)| *heard == leader).map(|(_, at)| at.elapsed())
    }
}
