//! The calls of a learner that has no leader.
//!
//! A voter without a leader asks for votes, but a learner would stay silent. By its calls it learns that it was removed
//! while it was cut off, and voters that have lost their data learn that their cluster still exists.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raftlog::Node;

use crate::cluster::peer_client::PeerClient;
use crate::state::MemberState;

/// Calls the voters once in each election timeout while this member is a learner without a leader. Runs until the
/// member stops.
pub(crate) async fn call_voters(
    member: Arc<MemberState>,
    node: Node,
    peer_client: PeerClient,
    election_timeout: Duration,
) {
    let mut leadership = node.leadership();
    while leadership.wait_for(|now| now.leader.is_none()).await.is_ok() {
        let mut voters = node.membership().borrow().voters.clone();
        if voters.contains(&member.member_id.get()) {
            voters.clear();
        }
        let calls = join_all(voters.into_iter().map(|id| peer_client.status_within(id, election_timeout)));
        tokio::join!(calls, tokio::time::sleep(election_timeout));
    }
}
