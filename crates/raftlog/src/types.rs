//! The types with which openraft is instantiated. They are private to this crate.

pub(crate) mod membership;
pub(crate) mod proposal;
pub(crate) mod record;
pub(crate) mod runtime;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use openraft::entry::{RaftEntry, RaftPayload};
use openraft::vote::leader_id_std;

use crate::application::LogId;
use crate::config::Member;
use crate::types::proposal::Responder;
use crate::types::runtime::Runtime;

/// There is one leader per term, so a position consists of a term and an index, as in the Raft paper.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Data;
    type R = ();
    type NodeId = u64;
    type Node = Member;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = Vote;
    type Membership = RaftMembership;
    type MembershipEdit = openraft::ChangeMembers<u64, Member>;
    type Payload = Payload;
    type Entry = LogEntry;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Responder<T>
    where
        T: Send + 'static;
    type Batch<T>
        = Vec<T>
    where
        T: Send + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub(crate) type CommittedLeaderId = leader_id_std::CommittedLeaderId<u64>;
pub(crate) type RaftLogId = openraft::LogId<CommittedLeaderId>;
pub(crate) type Vote = openraft::vote::Vote<leader_id_std::LeaderId<u64, u64>>;
pub(crate) type RaftMembership = openraft::Membership<u64, Member>;
pub(crate) type StoredMembership = openraft::StoredMembership<CommittedLeaderId, RaftMembership>;

pub(crate) type SnapshotMeta = openraft::SnapshotMeta<CommittedLeaderId, RaftMembership>;
pub(crate) type Snapshot<D> = openraft::Snapshot<CommittedLeaderId, RaftMembership, D>;

/// Converts our position to openraft's.
pub(crate) fn to_raft(log_id: LogId) -> RaftLogId {
    RaftLogId::new_term_index(log_id.term, log_id.index)
}

/// Converts openraft's position to ours.
pub(crate) fn from_raft(log_id: &RaftLogId) -> LogId {
    LogId { term: log_id.leader_id.term, index: log_id.index }
}

/// The data of a proposal. openraft requires that it can be printed; only its length is.
#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) struct Data(pub(crate) Bytes);

impl fmt::Debug for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The content of an entry: data of the application, a membership, both, or nothing. With both, the
/// application learns of a membership change in the entry that makes it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Payload {
    pub(crate) data: Data,
    pub(crate) membership: Option<Arc<RaftMembership>>,
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.membership {
            None => write!(f, "{}", self.data),
            Some(membership) => write!(f, "{} and {membership}", self.data),
        }
    }
}

impl RaftPayload for Payload {
    type D = Data;
    type Membership = RaftMembership;

    fn blank() -> Self {
        Self::default()
    }

    fn with_normal(self, data: Data) -> Self {
        Self { data, ..self }
    }

    fn with_membership(self, membership: RaftMembership) -> Self {
        Self { membership: Some(Arc::new(membership)), ..self }
    }

    fn get_membership(&self) -> Option<RaftMembership> {
        self.membership.as_deref().cloned()
    }
}

/// An entry in the log. Cloning it does not copy the data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogEntry {
    pub(crate) leader: CommittedLeaderId,
    pub(crate) index: u64,
    pub(crate) payload: Payload,
    /// Whether the data was left in the log. Only [`entries_stream`](crate::log_store::LogReader) returns such entries.
    pub(crate) is_outline: bool,
}

impl LogEntry {
    pub(crate) fn position(&self) -> LogId {
        LogId { term: self.leader.term, index: self.index }
    }

    /// The entry without its data.
    pub(crate) fn into_outline(self) -> Self {
        Self { payload: Payload { data: Data::default(), ..self.payload }, is_outline: true, ..self }
    }

    /// The approximate memory use of the entry.
    pub(crate) fn size(&self) -> usize {
        size_of::<Self>() + self.payload.data.0.len() + self.payload.membership.as_ref().map_or(0, |_| 256)
    }
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.position(), self.payload)
    }
}

impl RaftEntry for LogEntry {
    type CommittedLeaderId = CommittedLeaderId;
    type Payload = Payload;

    fn new(log_id: RaftLogId, payload: Payload) -> Self {
        Self { leader: log_id.leader_id, index: log_id.index, payload, is_outline: false }
    }

    fn log_id_parts(&self) -> (&CommittedLeaderId, u64) {
        (&self.leader, self.index)
    }

    fn get_membership(&self) -> Option<RaftMembership> {
        self.payload.get_membership()
    }
}
