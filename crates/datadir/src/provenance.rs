//! Which member and which [life](state::Life) of a cluster a data directory belongs to.

use std::collections::BTreeMap;

use crate::MemberRecord;

/// What a stopped member knows about itself and its cluster.
#[derive(Clone, Debug)]
pub struct Provenance {
    /// The ID of the member; 0 if it is unknown.
    pub member_id: u64,
    /// The ID of the cluster; 0 if it is unknown.
    pub cluster_id: u64,
    /// All members.
    pub members: Vec<MemberRecord>,
    /// The rolling hash of the state with which the life began.
    pub start: u64,
    /// The random number of the last start with `--force-new-cluster`.
    pub forced_mark: u64,
    /// The incarnation of each member, by ID.
    pub incarnations: BTreeMap<u64, u64>,
}
