//! Logs with etcd's message that another member has accepted this one.
//!
//! Start scripts conclude from the line that a restarted member still belongs to its cluster. A connection does not
//! show that, and neither does a call from the leader, which also calls a member that it has just removed. A
//! response does, because members refuse the calls of a removed member.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use crate::cluster::peer_client::PeerClient;
use crate::member::MemberState;

/// Calls the other members until one responds.
pub(super) async fn log_first_response(member: Arc<MemberState>, peer_client: PeerClient, pause: Duration) {
    let own = member.member_id.get();
    let mut changes = member.signals.members();
    loop {
        let others = member.members.list().into_iter().filter(|other| other.id != own);
        let peer_client = &peer_client;
        let mut calls: FuturesUnordered<_> =
            others.map(|other| async move { peer_client.status(&other).await.map(|_| other.id) }).collect();
        if calls.is_empty() && changes.changed().await.is_err() {
            return;
        }
        while let Some(responded) = calls.next().await {
            if let Some(id) = responded {
                tracing::info!(
                    local_member_id = own,
                    remote_peer_id = id,
                    "established TCP streaming connection with remote peer"
                );
                return;
            }
        }
        tokio::time::sleep(pause).await;
    }
}
