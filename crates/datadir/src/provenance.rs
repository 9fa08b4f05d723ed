//! Which member and which [life](state::Life) of a cluster a data directory belongs to.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::MemberRecord;

/// What a stopped member of etcd or etcd-rs knows about itself and its cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Provenance {
    /// The ID of the member; 0 if it is unknown.
    pub member_id: u64,
    /// The ID of the cluster; 0 if it is unknown.
    pub cluster_id: u64,
    /// All members.
    pub members: Vec<MemberRecord>,
    /// The rolling hash of the state with which the life began. etcd records neither this field nor the next ones.
    pub start: u64,
    /// The random number of the last start with `--force-new-cluster`.
    pub forced_mark: u64,
    /// The incarnation of each member, by ID.
    pub incarnations: BTreeMap<u64, u64>,
}

impl Provenance {
    /// Whether the records contradict each other. A member that lags knows only some incarnations.
    #[must_use]
    pub fn is_other_life(&self, other: &Self) -> bool {
        let differs =
            |(id, own): (&u64, &u64)| other.incarnations.get(id).is_some_and(|theirs| theirs != own);
        let ids = [self.cluster_id, other.cluster_id];
        (ids[0] != ids[1] && !ids.contains(&0))
            || (self.start, self.forced_mark) != (other.start, other.forced_mark)
            || self.incarnations.iter().any(differs)
    }
}
