//! Read indexes: the position up to which entries must be applied before a linearizable read.
//!
//! A leader must [confirm](crate::network::confirmations) with a quorum that it still leads; other members ask the leader.
//! One round of requests serves all reads that were queued before it started. Reads that arrive later wait for
//! the next round:
//!
//! ```text
//! reads    a  b c          d e        f
//! rounds   [ a ]           [ b c ... ][ d e f ]
//! ```
//!
//! A member that asks the leader sends its vote. If it has not voted for a newer leader, it confirms this one.
//! With three voters, the two are a quorum, so the leader [responds](confirmed) without asking others.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::ServerState;
use tokio::sync::{mpsc, oneshot, watch};

use crate::error::ReadIndexError;
use crate::leader::leadership::Leadership;
use crate::log_store::LogStore;
use crate::network::confirmations::{self, Confirmations};
use crate::network::links::{Links, Purpose};
use crate::network::wire::{self, ReadIndexRequest, ReadIndexResponse};
use crate::raft::Raft;
use crate::reads::pings::Pings;
use crate::types::record::VoteRecord;
use crate::types::{StoredMembership, Vote};

/// The timeout of a round, after which it is repeated.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// How often to check for a leader if no change is reported.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A read that waits for its index.
#[derive(Debug)]
struct Waiter {
    index: oneshot::Sender<u64>,
    /// Whether the caller only wants an index that this member gives as the leader.
    needs_to_lead: bool,
}

/// Passes reads to the task that runs the rounds.
#[derive(Debug, Clone)]
pub(crate) struct ReadIndex {
    waiting: mpsc::UnboundedSender<Waiter>,
    /// The number of rounds that timed out.
    slow: Arc<AtomicU64>,
}

impl ReadIndex {
    /// Also returns the task, which the caller must run.
    pub(crate) fn new(
        raft: Raft,
        log: LogStore,
        links: Arc<Links>,
        confirmations: Arc<Confirmations>,
        leadership: watch::Receiver<Leadership>,
    ) -> (Self, impl Future<Output = ()>) {
        let (waiting, mut receiver) = mpsc::unbounded_channel();
        let slow = Arc::<AtomicU64>::default();
        let this = Self { waiting, slow: Arc::clone(&slow) };
        (this, async move {
            run(raft, log, links, confirmations, leadership, &mut receiver, slow).await;
            // A channel would keep a waiter that arrives while its receiver is dropped.
            receiver.close();
            while receiver.recv().await.is_some() {}
        })
    }

    /// Waits for a read index, and for a leader if there is none.
    pub(crate) async fn get(&self) -> Result<u64, ReadIndexError> {
        self.ask(false).await.ok_or(ReadIndexError::Stopped)
    }

    /// The read index if this member is the leader; `None` otherwise.
    pub(crate) async fn get_as_leader(&self) -> Option<u64> {
        self.ask(true).await
    }

    /// The number of rounds that timed out.
    pub(crate) fn slow(&self) -> u64 {
        self.slow.load(Ordering::Relaxed)
    }

    async fn ask(&self, needs_to_lead: bool) -> Option<u64> {
        let (index, answer) = oneshot::channel();
        self.waiting.send(Waiter { index, needs_to_lead }).ok()?;
        answer.await.ok()
    }
}

/// Why a round returned no index.
enum Missed {
    /// There is no leader, or it is unreachable.
    NoAnswer,
    /// The round timed out.
    Late,
    /// openraft has stopped.
    Stopped,
}

/// Runs rounds until all handles are dropped or openraft has stopped.
async fn run(
    raft: Raft,
    log: LogStore,
    links: Arc<Links>,
    confirmations: Arc<Confirmations>,
    mut leadership: watch::Receiver<Leadership>,
    waiting: &mut mpsc::UnboundedReceiver<Waiter>,
    slow: Arc<AtomicU64>,
) {
    let pings = Pings::new(raft.clone(), Arc::clone(&links), Arc::clone(&confirmations));
    let mut waiters = Vec::new();
    loop {
        if waiters.is_empty() && waiting.recv_many(&mut waiters, usize::MAX).await == 0 {
            return;
        }
        while let Ok(waiter) = waiting.try_recv() {
            waiters.push(waiter);
        }
        let known = *leadership.borrow_and_update();
        let round = match known.leader {
            _ if known.is_leader => {
                let mut changes = leadership.clone();
                tokio::select! {
                    biased;
                    round = here(&raft, &log, &pings, &confirmations) => round,
                    changed = changes.wait_for(|now| *now != known) => {
                        // Within its term, a leader ends when no quorum has responded for an election timeout.
                        let is_late = changed.is_ok_and(|now| now.term == known.term);
                        Err(if is_late { Missed::Late } else { Missed::NoAnswer })
                    }
                }
            }
            Some(leader) => {
                waiters.retain(|waiter| !waiter.needs_to_lead);
                let mut changes = leadership.clone();
                tokio::select! {
                    round = there(&links, leader, log.vote()) => round,
                    _ = changes.wait_for(|now| now.leader != Some(leader)) => Err(Missed::NoAnswer),
                }
            }
            None => {
                waiters.retain(|waiter| !waiter.needs_to_lead);
                Err(Missed::NoAnswer)
            }
        };
        match round {
            Ok(index) => {
                for waiter in waiters.drain(..) {
                    // Sending fails if the read was cancelled.
                    waiter.index.send(index).ok();
                }
            }
            Err(Missed::Stopped) => return,
            Err(missed) => {
                slow.fetch_add(u64::from(matches!(missed, Missed::Late)), Ordering::Relaxed);
                let changed = tokio::time::timeout(LEADER_CHECK_INTERVAL, leadership.changed()).await;
                if matches!(changed, Ok(Err(_))) {
                    return;
                }
                waiters.retain(|waiter| !waiter.index.is_closed());
            }
        }
    }
}

/// What a leader knows at one moment.
struct LeaderView {
    vote: Vote,
    membership: Arc<StoredMembership>,
    /// No entry after this one was committed by this leader or an earlier one.
    index: u64,
}

impl LeaderView {
    /// The view of this member, if it takes itself for the leader.
    async fn of(raft: &Raft) -> Result<Self, Missed> {
        let view = raft.with_raft_state(|state| {
            // The vote alone is not enough: a removed leader keeps it when it restarts.
            let vote = (state.server_state == ServerState::Leader).then(|| *state.vote_ref())?;
            // Before the first entry of its term is committed, a leader may not know how far its predecessor had
            // committed. But its log contains all of these entries.
            let committed = state.local_committed().filter(|last| last.leader_id.term == vote.leader_id.term);
            let index = committed.or(state.log_ids.last())?.index;
            Some(Self { vote, membership: Arc::clone(state.membership_state.effective()), index })
        });
        view.await.map_err(|_| Missed::Stopped)?.ok_or(Missed::NoAnswer)
    }
}

/// Runs a round on this member, which is the leader.
///
/// The reads began before the round. If a quorum accepts messages that were sent after that, no newer leader was
/// elected before the reads began. This holds however late messages arrive and however long a process pauses.
async fn here(
    raft: &Raft,
    log: &LogStore,
    pings: &Arc<Pings>,
    confirmations: &Confirmations,
) -> Result<u64, Missed> {
    let begun = confirmations.now();
    let committed = log.saved_commit().map_or(0, |last| last.index);
    let view = LeaderView::of(raft).await?;
    for voter in view.membership.voter_ids().filter(|voter| *voter != view.vote.leader_id.voted_for) {
        pings.send(voter, view.vote);
    }
    let confirmed = confirmations.wait_for_quorum(view.vote, view.membership.membership(), begun);
    tokio::time::timeout(ROUND_TIMEOUT, confirmed).await.map_err(|_| Missed::Late)?;
    assert!(
        committed <= view.index,
        "the read index {} precedes the commit position {committed}",
        view.index
    );
    Ok(view.index)
}

/// Asks another member, which is the leader. `vote` is this member's vote.
async fn there(links: &Links, leader: u64, vote: Option<Vote>) -> Result<u64, Missed> {
    let request = ReadIndexRequest { vote: vote.as_ref().map(VoteRecord::new) };
    let call = links.unary(leader, Purpose::Control, wire::READ_INDEX, request);
    let answer: Result<ReadIndexResponse, _> =
        tokio::time::timeout(2 * ROUND_TIMEOUT, call).await.map_err(|_| Missed::Late)?;
    answer.map(|answer| answer.index).map_err(|_| Missed::NoAnswer)
}

/// The read index of this member, if it leads and the vote of `asker` confirms it.
///
/// `asker` sent its vote after the read had begun. If that is the vote for this leader, neither of the two had
/// voted for a newer one until then. So if they are a quorum, no newer leader was elected before the read
/// began, and this leader knows of all writes that were acknowledged by then.
pub(crate) async fn confirmed(raft: &Raft, asker: u64, vote: Vote) -> Option<u64> {
    // If openraft has stopped, the caller finds out when it asks in the usual way.
    let view = LeaderView::of(raft).await.ok()?;
    let confirms = |id| [view.vote.leader_id.voted_for, asker].contains(&id);
    let is_quorum = confirmations::is_quorum(view.membership.membership(), confirms);
    (view.vote.leader_id == vote.leader_id && is_quorum).then_some(view.index)
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use crate::node::tests::members::Members;

    #[tokio::test(start_paused = true)]
    async fn a_hundred_concurrent_reads_need_one_or_two_rounds() {
        let members = Members::open(|_| {}).await;
        let (leader, _) = members.settled().await;
        let follower = &members.nodes[&(leader % 3 + 1)];
        // Among the counted messages, a follower sends a leader only these.
        let asked = || follower.metrics().peers[&leader].round_trips.count();
        let before = asked();
        for index in join_all((0..100).map(|_| follower.read_index())).await {
            index.unwrap();
        }
        let rounds = asked() - before;
        assert!((1..=2).contains(&rounds), "{rounds} rounds");
        members.close().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_of_three_asks_no_other_member_for_the_read_of_a_follower() {
        let members = Members::open(|_| {}).await;
        let (leader, _) = members.settled().await;
        let asker = leader % 3 + 1;
        let third = (leader + 1) % 3 + 1;
        members.nodes[&asker].read_index().await.unwrap();
        let sent = || members.nodes[&leader].metrics().peers[&third].round_trips.count();
        let before = sent();
        for _ in 0..100 {
            members.nodes[&asker].read_index().await.unwrap();
        }
        // There may have been a heartbeat meanwhile.
        assert!(sent() - before < 10, "{} messages for 100 reads", sent() - before);
        members.close().await;
    }
}
