//! Passes the leadership on before an orderly stop, so that the commands of the other members do not fail.
//!
//! A transfer is an election of Raft, so no guarantee rests on these steps. Each has a time limit.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::standing;
use crate::config::Config;
use crate::leader::transfer::TransferError;
use crate::node::Node;

const POLL: Duration = Duration::from_millis(5);

/// This member must have stopped taking its own commands.
pub(super) async fn hand_over(node: &Node, config: &Config) {
    if !node.status().is_leader {
        return;
    }
    let reports = standing::reports(node, config.election_timeout / 2).await;
    let stays = |id: &u64| matches!(reports.get(id), Some(Some(report)) if !report.is_stopping);
    let (staying, gone): (Vec<u64>, Vec<u64>) = node.newest_membership().voters.into_iter().partition(stays);
    if staying.len() <= gone.len() {
        return;
    }
    let deadline = Instant::now() + config.election_timeout;
    for other in staying.iter().cycle() {
        match node.transfer_leadership(node.successor().filter(stays).unwrap_or(*other)).await {
            Ok(()) | Err(TransferError::NotLeader) => break,
            // Under load, a follower is often a batch behind.
            Err(TransferError::Unfit { .. }) if Instant::now() < deadline => sleep(POLL).await,
            Err(error) => return tracing::warn!(%error, "cannot transfer the leadership"),
        }
    }
    // The new leader commits the entries in flight, but only this member can respond to their callers.
    let deadline = Instant::now() + config.election_timeout;
    while node.metrics().proposals_pending > 0 && Instant::now() < deadline {
        sleep(POLL).await;
    }
    // The other followers hear of the new leader meanwhile.
    sleep(config.heartbeat).await;
}
