//! The members of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use crate::config::Member;
use crate::types;

/// The membership of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    /// The voters. A majority of them commits entries and elects the leader.
    pub voters: BTreeSet<u64>,
    /// All members. Those that are not voters are learners: they receive all entries but have no vote.
    pub members: BTreeMap<u64, Member>,
}

impl Membership {
    pub(crate) fn of_raft(membership: &types::RaftMembership) -> Self {
        Self {
            voters: membership.voter_ids().collect(),
            members: membership.nodes().map(|(&id, member)| (id, member.clone())).collect(),
        }
    }
}
