//! `--leader-priority`: the leader hands over to a voter with a higher priority that has kept up for a while.
//!
//! Elections do not change, so any voter leads while no better one is healthy. Each transfer raises the priority of
//! the leader, so transfers end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::MemberId;
use futures_util::future::join_all;
use raftlog::Node;

use crate::cluster::peer_client::PeerClient;
use crate::state::MemberState;

/// How long a voter must have kept up.
const KEPT_UP_MILLIS: usize = 10_000;
/// How often the leader checks the voters in that time.
const CHECKS: u32 = 10;
/// Each failed transfer doubles that time, up to this factor: it costs an election, and the leader cannot see whether
/// the voter reaches a majority.
const BACKOFF_MAX: u32 = 32;

/// Transfers the leadership by priority. Runs until the member stops.
pub(crate) async fn watch(
    member: Arc<MemberState>,
    node: Node,
    peer_client: PeerClient,
    election_timeout: Duration,
) {
    // A simulation lowers the time, so that transfers meet its faults.
    let millis = member.host.limit("kept up millis", KEPT_UP_MILLIS).max(KEPT_UP_MILLIS / 10);
    let interval = Duration::from_millis(millis as u64) / CHECKS;
    let (mut leadership, mut streaks, mut backoff) = (node.leadership(), Streaks::default(), 1);
    while leadership.wait_for(|now| now.is_leader).await.is_ok() {
        let before = node.status();
        tokio::time::sleep(interval).await;
        let (last, voters) =
            (before.last.map_or(0, |last| last.index), node.membership().borrow().voters.clone());
        let keeping_up = node.progress().into_iter().filter(|(id, progress)| {
            *id != before.id
                && voters.contains(id)
                && progress.acknowledged.is_some_and(|age| age < election_timeout)
                && progress.matched.is_some_and(|matched| matched.index >= last)
        });
        streaks.check(before.term, keeping_up.map(|(id, _)| id));
        let peer_client = &peer_client;
        let asked = streaks.of_at_least(CHECKS * backoff).into_iter().map(|id| async move {
            Some((peer_client.status_within(id, election_timeout).await?.leader_priority, id))
        });
        let best = join_all(asked).await.into_iter().flatten().max();
        let Some((priority, to)) = best.filter(|(priority, _)| *priority > member.leader_priority) else {
            continue;
        };
        let transferee_member_id = MemberId::new(to).to_string();
        tracing::info!(transferee_member_id, priority, "transferring the leadership to a higher priority");
        match node.transfer_leadership(to).await {
            Ok(()) => backoff = 1,
            Err(error) => {
                tracing::warn!(transferee_member_id, %error, "leadership transfer failed");
                if error == raftlog::TransferError::TimedOut {
                    backoff = BACKOFF_MAX.min(2 * backoff);
                }
            }
        }
        streaks = Streaks::default();
    }
}

/// The number of consecutive checks of one term at which each voter had kept up.
#[derive(Debug, Default)]
struct Streaks {
    term: u64,
    checks: BTreeMap<u64, u32>,
}

impl Streaks {
    fn check(&mut self, term: u64, keeping_up: impl Iterator<Item = u64>) {
        let before = |id| self.checks.get(&id).filter(|_| self.term == term).copied().unwrap_or(0);
        let checks = keeping_up.map(|id| (id, before(id).saturating_add(1))).collect();
        *self = Self { term, checks };
    }

    fn of_at_least(&self, checks: u32) -> Vec<u64> {
        self.checks.iter().filter(|(_, streak)| **streak >= checks).map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missed_check_or_a_new_term_ends_a_streak() {
        let mut streaks = Streaks::default();
        for (term, keeping_up, expected) in [
            (1, &[2, 3][..], &[][..]),
            (1, &[2, 3], &[2, 3]),
            (1, &[3], &[3]),
            (1, &[2, 3], &[3]),
            (2, &[2, 3], &[]),
            (2, &[2], &[2]),
        ] {
            streaks.check(term, keeping_up.iter().copied());
            assert_eq!(streaks.of_at_least(2), expected);
        }
    }
}
