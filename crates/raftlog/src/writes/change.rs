//! Changes of the membership.
//!
//! Each change is one entry with the application's bytes and the new membership. It changes at most one
//! voter, so no joint consensus is needed.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::{ChangeMembershipRequest, ClientWriteResponse, Precondition};
use tokio::time::Instant;

use crate::application::LogId;
use crate::config::Member;
use crate::raft::Raft;
use crate::types::membership::Membership;
use crate::types::{self, Data, Payload, TypeConfig};

/// How long a change waits for the previous one to be committed.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
/// How often it is tried again meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A change of the membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Adds a learner.
    AddLearner {
        /// The id of the new member, which must never have been used in this cluster.
        id: u64,
        /// The member's address.
        member: Member,
    },
    /// Promotes a learner to a voter.
    Promote {
        /// The learner.
        id: u64,
    },
    /// Demotes a voter to a learner. A leader cannot demote itself, because it would keep leading.
    Demote {
        /// The voter.
        id: u64,
    },
    /// Removes a member. A leader that removes itself transfers its leadership once the change is committed.
    Remove {
        /// The member.
        id: u64,
    },
    /// Changes the URLs of a member.
    Update {
        /// The member.
        id: u64,
        /// The member's new address.
        member: Member,
    },
}

impl Change {
    fn apply(&self, membership: &mut Membership) -> Result<(), ChangeError> {
        let id = self.id();
        let is_known = membership.members.contains_key(&id);
        if matches!(self, Self::AddLearner { .. }) == is_known {
            return Err(ChangeError::Refused(if is_known {
                format!("member {id:x} exists already")
            } else {
                format!("member {id:x} does not exist")
            }));
        }
        match self {
            Self::AddLearner { member, .. } | Self::Update { member, .. } => {
                membership.members.insert(id, member.clone());
            }
            Self::Promote { .. } => {
                membership.voters.insert(id);
            }
            Self::Demote { .. } => {
                membership.voters.remove(&id);
            }
            Self::Remove { .. } => {
                membership.voters.remove(&id);
                membership.members.remove(&id);
            }
        }
        if membership.voters.is_empty() {
            return Err(ChangeError::Refused("the last voter cannot be removed or demoted".to_owned()));
        }
        Ok(())
    }

    /// The id of the member to change.
    pub fn id(&self) -> u64 {
        match self {
            Self::AddLearner { id, .. }
            | Self::Promote { id }
            | Self::Demote { id }
            | Self::Remove { id }
            | Self::Update { id, .. } => *id,
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddLearner { id, .. } => write!(f, "add {id:x}"),
            Self::Promote { id } => write!(f, "promote {id:x}"),
            Self::Demote { id } => write!(f, "demote {id:x}"),
            Self::Remove { id } => write!(f, "remove {id:x}"),
            Self::Update { id, .. } => write!(f, "update {id:x}"),
        }
    }
}

/// Why a membership change failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// This member is not the leader. Nothing was proposed.
    #[error("this member is not the leader")]
    NotLeader,
    /// The change is invalid for the current membership.
    #[error("{0}")]
    Refused(String),
    /// Another change is in progress. Nothing was proposed.
    #[error("another membership change is in progress")]
    Busy,
    /// The membership is no longer the one that the caller has checked. Nothing was proposed.
    #[error("the membership has changed meanwhile")]
    Outdated,
    /// Another leader took over. The change may be committed later.
    #[error("the leader changed before the change was committed")]
    LeaderChanged,
    /// The node stopped. The change may be committed.
    #[error("the node has stopped")]
    Stopped,
}

/// The position of the newest membership in the log, which may not be committed.
pub(crate) fn position(raft: &Raft) -> Option<LogId> {
    raft.server_metrics().borrow_watched().membership_config.log_id().as_ref().map(types::from_raft)
}

/// Proposes a change as the leader, after waiting for other changes. With a `basis`, the change must directly follow
/// the membership at that position.
pub(crate) async fn change(
    raft: &Raft,
    basis: Option<LogId>,
    change: &Change,
    data: Bytes,
) -> Result<LogId, ChangeError> {
    let deadline = Instant::now() + BUSY_TIMEOUT;
    let mut metrics = raft.server_metrics();
    loop {
        drop(metrics.borrow_and_update());
        match propose(raft, basis, change, data.clone()).await {
            // The metrics show a change when it is appended, but not when it is committed.
            Err(ChangeError::Busy) if Instant::now() < deadline => {
                drop(tokio::time::timeout(RETRY_INTERVAL, metrics.changed()).await);
            }
            outcome => return outcome,
        }
    }
}

async fn propose(
    raft: &Raft,
    basis: Option<LogId>,
    change: &Change,
    data: Bytes,
) -> Result<LogId, ChangeError> {
    let stored = raft.server_metrics().borrow_watched().membership_config.clone();
    if basis.is_some_and(|basis| Some(types::to_raft(basis)) != *stored.log_id()) {
        return Err(ChangeError::Outdated);
    }
    let mut membership = Membership::of_raft(stored.membership());
    // A leader that has removed itself only hands over. openraft would take the change, also after a restart.
    if !membership.members.contains_key(raft.node_id()) {
        return Err(ChangeError::NotLeader);
    }
    change.apply(&mut membership)?;
    let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: *stored.log_id() };
    let payload = Payload { data: Data(data), membership: None };
    let written: Result<ClientWriteResponse<TypeConfig>, _> = if let Change::Update { id, member } = change {
        let nodes = BTreeMap::from([(*id, member.clone())]);
        let request = ChangeMembershipRequest::new(ChangeMembers::SetNodes(nodes), true)
            .with_payload(payload.clone(), payload)
            .with_preconditions([unchanged]);
        raft.change_membership_with_payload(request).await.map(|outcome| outcome.uniform)
    } else {
        let new = types::RaftMembership::new(vec![membership.voters], membership.members)
            .map_err(|error| ChangeError::Refused(error.to_string()))?;
        raft.append_membership(new, payload, [unchanged]).await
    };
    match written {
        Ok(response) => Ok(types::from_raft(&response.log_id)),
        Err(RaftError::Fatal(_)) => Err(ChangeError::Stopped),
        Err(RaftError::APIError(error)) => Err(match error {
            ClientWriteError::ForwardToLeader(_) => ChangeError::NotLeader,
            ClientWriteError::LogEntryDiscarded(_) => ChangeError::LeaderChanged,
            ClientWriteError::PreconditionFailed(_)
            | ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
            ) => ChangeError::Busy,
            ClientWriteError::ChangeMembershipError(error) => ChangeError::Refused(error.to_string()),
        }),
    }
}
