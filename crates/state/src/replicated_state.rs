use std::fmt;

use api::{ClusterId, MemberId};
use lease::Lessor;

use crate::{Alarms, Life, Members, PrefixQuotas, Quota, Standby, Users};

/// The tables in memory. Only the [`StateMachine`](crate::StateMachine) changes their replicated content, and any
/// thread may read them.
#[non_exhaustive]
pub struct ReplicatedState {
    /// The id of this member.
    pub member_id: MemberId,
    /// The id of the cluster.
    pub cluster_id: ClusterId,
    /// The committed keys and their history.
    pub reader: mvcc::Reader,
    /// The leases.
    pub lessor: Lessor,
    /// The active alarms.
    pub alarms: Alarms,
    /// The members and the cluster version.
    pub members: Members,
    /// The life of the cluster to which the state belongs.
    pub life: Life,
    /// The users, roles and tokens.
    pub users: Users,
    /// This member's limit on live data. It changes responses, but never the state.
    pub quota: Quota,
    /// The quotas by prefix.
    pub prefix_quotas: PrefixQuotas,
    /// Whether the cluster follows another one.
    pub standby: Standby,
}

impl fmt::Debug for ReplicatedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicatedState").field("member_id", &self.member_id).finish_non_exhaustive()
    }
}

impl ReplicatedState {
    /// The memory that grows with the live keys: the index, and the leases with their keys.
    #[must_use]
    pub fn key_memory_bytes(&self) -> usize {
        let (leases, attached) = self.lessor.memory_bytes();
        usize::try_from(self.reader.index_bytes()).unwrap_or(usize::MAX).saturating_add(leases + attached)
    }
}
