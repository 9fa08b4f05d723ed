//! Refuses changes of the membership that would harm the cluster.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};

use super::Node;
use crate::application::LogId;
use crate::types::{self, membership::Membership};
use crate::writes::change::{Change, ChangeError};

/// How long a promotion waits for its learner.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_POLL: Duration = Duration::from_millis(10);

impl Node {
    /// The newest membership and its position, once this member has applied it.
    pub(crate) async fn settled_membership(&self) -> Result<(LogId, Membership), ChangeError> {
        let stored = self.inner.raft.server_metrics().borrow_watched().membership_config.clone();
        let position = stored.log_id().as_ref().map(types::from_raft).ok_or(ChangeError::NotLeader)?;
        self.wait_applied(position.index).await.map_err(|_| ChangeError::Stopped)?;
        if self.membership_position() != Some(position) {
            return Err(ChangeError::Outdated);
        }
        Ok((position, Membership::of_raft(stored.membership())))
    }

    pub(crate) async fn guard_change(&self, change: &Change) -> Result<(), ChangeError> {
        let was_removed =
            |id| self.inner.links.roster.as_ref().is_some_and(|roster| roster.is_removed(id, None));
        match *change {
            Change::AddLearner { id, .. } if was_removed(id) => Err(ChangeError::Refused(format!(
                "member {id:x} was removed, and an id cannot be used again"
            ))),
            Change::Promote { id } if !self.voters().contains(&id) => self.wait_for_learner(id).await,
            _ => Ok(()),
        }
    }

    /// A new voter counts at once. If it does not respond, the cluster may lack the quorum to remove it again.
    async fn wait_for_learner(&self, id: u64) -> Result<(), ChangeError> {
        let begun = Instant::now();
        let committed = self.status().committed;
        // The change itself reports an unknown member.
        while self.inner.raft.learner_ids().any(|learner| learner == id) {
            if !self.status().is_leader {
                return Err(ChangeError::NotLeader);
            }
            let progress = self.progress().get(&id).copied().unwrap_or_default();
            if progress.matched >= committed && progress.acknowledged.is_some_and(|age| age < begun.elapsed())
            {
                break;
            }
            if begun.elapsed() > CATCH_UP_TIMEOUT {
                return Err(ChangeError::Refused(format!(
                    "learner {id:x} does not respond or has not caught up"
                )));
            }
            sleep(CATCH_UP_POLL).await;
        }
        Ok(())
    }
}
