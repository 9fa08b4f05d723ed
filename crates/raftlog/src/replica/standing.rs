//! What the tasks of a replica tell each other, and what a replica reports to the other members.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;

use crate::node::Node;

#[derive(Debug, Default)]
pub(super) struct Standing {
    pub(super) cluster_version: u32,
    /// The checksum of the saved file, while that holds the initial state.
    pub(super) initial_checksum: Option<u32>,
    /// Whether this member has the initial state of its cluster, or a later one.
    pub(super) is_founded: bool,
    /// The members that keep the cluster version down; `None` until they were asked.
    pub(super) outdated: Option<Vec<u64>>,
    pub(super) is_saving: bool,
    pub(super) is_stopping: bool,
}

/// The response to an empty request.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MemberReport {
    /// The member's `Machine::VERSION`.
    #[prost(uint32, required, tag = "1", default = "1")]
    pub(super) version: u32,
    /// The checksum of the member's initial state, until the members have agreed on one.
    #[prost(fixed32, optional, tag = "2")]
    pub(super) initial_checksum: Option<u32>,
    /// The member has announced a save of its machine, so the others postpone their saves.
    #[prost(bool, tag = "3")]
    pub(super) is_saving: bool,
    /// The member is shutting down, so it is no successor for the leader.
    #[prost(bool, tag = "4")]
    pub(super) is_stopping: bool,
    /// The disk space that the member lacks for a snapshot.
    #[prost(uint64, tag = "5")]
    pub(super) missing_bytes: u64,
}

impl Standing {
    pub(super) fn report(&self, version: u32, missing_bytes: u64) -> MemberReport {
        let Self { is_saving, is_stopping, .. } = *self;
        let initial_checksum = self.initial_checksum.filter(|_| !self.is_founded);
        MemberReport { version, initial_checksum, is_saving, is_stopping, missing_bytes }
    }
}

/// Asks all members, including this one. A member that does not respond in time has `None`.
pub(super) async fn reports(node: &Node, timeout: Duration) -> BTreeMap<u64, Option<MemberReport>> {
    let ask = |id| async move {
        let response = node.call(id, Bytes::new(), timeout).await;
        (id, response.ok().and_then(|response| MemberReport::decode(response).ok()))
    };
    join_all(node.newest_membership().members.into_keys().map(ask)).await.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_empty_report_of_an_older_library_means_version_1() {
        assert_eq!(MemberReport::decode(Bytes::new()).unwrap(), Standing::default().report(1, 0));
    }
}
