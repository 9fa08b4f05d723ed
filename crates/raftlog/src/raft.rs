//! openraft with the storage of this crate.

use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;

use crate::state_machine::StateMachine;
use crate::types::TypeConfig;

/// A handle to openraft.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// Watches the vote, the role and the membership. openraft also reports each message of the leader as a change.
pub(crate) struct ServerMetrics {
    receiver: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    seen: RaftServerMetrics<TypeConfig>,
}

impl ServerMetrics {
    pub(crate) fn new(raft: &Raft) -> Self {
        let receiver = raft.server_metrics();
        let seen = receiver.borrow_watched().clone();
        Self { receiver, seen }
    }

    pub(crate) fn latest(&mut self) -> &RaftServerMetrics<TypeConfig> {
        self.seen.clone_from(&self.receiver.borrow_and_update());
        &self.seen
    }

    /// Waits for a change since [`latest`](Self::latest). Returns `None` when openraft has stopped.
    pub(crate) async fn changed(&mut self) -> Option<()> {
        loop {
            self.receiver.changed().await.ok()?;
            let now = self.receiver.borrow_and_update();
            self.seen.last_leader_contact = now.last_leader_contact;
            if self.seen != *now {
                return Some(());
            }
        }
    }
}
