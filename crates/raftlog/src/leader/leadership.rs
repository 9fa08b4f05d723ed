//! The current leader and the members of the cluster, as seen by this member.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;

use crate::application::LogId;
use crate::leader::contact::{self, Contact};
use crate::leader::last_voter::LastVoter;
use crate::log_store::sole_voter::SoleVoter;
use crate::network::links::Links;
use crate::pauses::Pauses;
use crate::raft::{Raft, ServerMetrics};
use crate::ticks::Ticks;
use crate::types::membership::Membership;
use crate::types::{self, TypeConfig};

/// The current leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    /// The leader, if it is alive: a quorum recently confirmed it, or this member recently received a message
    /// from it.
    pub leader: Option<u64>,
    /// The current term.
    pub term: u64,
    /// Whether this member is the leader.
    pub is_leader: bool,
}

/// Waits while member `id` leads a cluster of one, but not beyond the end of openraft.
pub(crate) async fn while_alone(
    id: u64,
    mut leadership: watch::Receiver<Leadership>,
    mut membership: watch::Receiver<Membership>,
) {
    tokio::select! {
        biased;
        _ = membership.wait_for(|now| now.members.keys().ne([&id])) => {}
        _ = leadership.wait_for(|now| !now.is_leader) => {}
    }
}

/// Follows openraft's metrics and publishes the leadership and the membership.
pub(crate) struct Follower {
    pub(crate) id: u64,
    pub(crate) raft: Raft,
    pub(crate) applied: watch::Receiver<Option<LogId>>,
    pub(crate) sole_voter: Arc<SoleVoter>,
    pub(crate) contact: Arc<Contact>,
    pub(crate) links: Arc<Links>,
    pub(crate) election_timeout: Duration,
    pub(crate) pauses: Arc<Pauses>,
    pub(crate) ticks: Ticks,
    pub(crate) pre_vote: bool,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) membership: watch::Sender<Membership>,
    /// The number of times that a different leader was seen.
    pub(crate) changes: Arc<AtomicU64>,
}

impl Follower {
    /// openraft keeps reporting a leader that has stopped responding, so this also checks the last contact.
    fn judge(&self, metrics: &RaftServerMetrics<TypeConfig>) -> Leadership {
        let term = metrics.vote.leader_id.term;
        let leads = metrics.state == ServerState::Leader;
        let leader = metrics.current_leader.filter(|&leader| {
            if leads {
                self.is_sole_voter(metrics) || contact::takes_proposals(&self.raft, self.election_timeout)
            } else {
                self.contact.age(leader).is_some_and(|age| age < self.election_timeout * 3 / 2)
            }
        });
        Leadership { leader, term, is_leader: leads && leader == Some(self.id) }
    }

    fn is_sole_voter(&self, metrics: &RaftServerMetrics<TypeConfig>) -> bool {
        metrics.membership_config.membership().voter_ids().eq([self.id])
    }

    /// Whether this member leads a cluster of one. Any end of that changes the metrics.
    fn leads_alone(&self, metrics: &RaftServerMetrics<TypeConfig>) -> bool {
        metrics.state == ServerState::Leader
            && metrics.membership_config.nodes().map(|(id, _)| *id).eq([self.id])
            && self.sole_voter.leads()
    }

    /// Whether a campaign must begin with a pre-vote.
    fn needs_pre_vote(&self, metrics: &RaftServerMetrics<TypeConfig>) -> bool {
        let is_recent = |age| age < self.election_timeout / 2;
        let has_resumed = self.pauses.last().is_some_and(|pause| is_recent(pause.end.elapsed()));
        // openraft's timer also fires while openraft reads no heartbeats.
        let hears_leader =
            metrics.current_leader.and_then(|leader| self.contact.age(leader)).is_some_and(is_recent);
        // Only a pre-vote keeps the next election from ending one that waits for a slow disk.
        self.pre_vote || !metrics.vote.committed || hears_leader || has_resumed
    }

    /// Sets only what changes, because each call wakes openraft.
    fn switch(&self, ticks: bool, pre_votes: bool) {
        let config = self.raft.runtime_config();
        if config.is_tick_enabled() != ticks {
            config.tick(ticks);
        }
        if config.is_pre_vote_enabled() != pre_votes {
            config.pre_vote(pre_votes);
        }
    }

    /// Runs until openraft stops. Also starts the sole-voter mode when this member is the leader and the only
    /// voter, and stops openraft's heartbeat timer while there is no other member.
    pub(crate) async fn run(mut self) {
        let mut metrics = ServerMetrics::new(&self.raft);
        let mut acknowledgements = self.raft.data_metrics();
        let mut published = None;
        let mut last_leader = None;
        let mut last_voter = LastVoter::default();
        loop {
            let now = metrics.latest();
            let leadership = self.judge(now);
            let stored = &now.membership_config;
            let leads = now.state == ServerState::Leader;
            self.leadership.send_if_modified(|current| {
                let changed = *current != leadership;
                *current = leadership;
                changed
            });
            if leadership.leader.is_some() && leadership.leader != last_leader {
                last_leader = leadership.leader;
                self.changes.fetch_add(1, Ordering::Relaxed);
            }
            if published != Some(*stored.log_id()) {
                published = Some(*stored.log_id());
                let membership = Membership::of_raft(stored.membership());
                if !membership.members.is_empty() {
                    self.links.learn(stored.log_id().as_ref().map(types::from_raft), &membership.members);
                }
                self.membership.send_replace(membership);
            }
            // A removed member may have applied entries that this one has not, so the membership must be applied, too.
            let index = stored.log_id().as_ref().map(|log_id| log_id.index);
            let is_applied = (self.applied.borrow_and_update())
                .is_some_and(|last| last.term == leadership.term && Some(last.index) >= index);
            if leadership.is_leader && is_applied {
                self.sole_voter.begin(leadership.term, index, stored.membership());
            }
            let is_alone = self.leads_alone(now);
            self.switch(!is_alone, self.needs_pre_vote(now));
            if last_voter.campaigns(now, self.election_timeout / 20) {
                // An error means that openraft has stopped.
                self.raft.trigger().elect(false).await.ok();
            }
            let ended = tokio::select! {
                changed = metrics.changed() => changed.is_none(),
                // Check after each batch until those entries are applied, then only after changes.
                applied = self.applied.changed(), if leadership.is_leader && !is_applied => applied.is_err(),
                // A new leader becomes visible by an acknowledgement (on the leader itself) or by its first
                // message (on the others).
                acknowledged = acknowledgements.changed(), if leads && !leadership.is_leader => acknowledged.is_err(),
                () = self.contact.met() => false,
                // There is no event for the loss of contact, so check periodically.
                () = self.ticks.wait(self.election_timeout / 10), if !is_alone => false,
            };
            if ended {
                self.leadership.send_replace(Leadership { leader: None, is_leader: false, ..leadership });
                return;
            }
        }
    }
}
