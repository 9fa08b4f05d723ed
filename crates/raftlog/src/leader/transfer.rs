//! Leader transfer: on request, and when the [policy](super::policy) decides it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;
use openraft::rt::Instant as _;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::application::LogId;
use crate::dial::RequestHandler;
use crate::leader::leadership::{Leadership, while_alone};
use crate::leader::policy::{Decision, Facts, Policy, Reason, Voter};
use crate::log_store::LogStore;
use crate::network::links::Links;
use crate::network::reachability::{Reachability, Report};
use crate::raft::Raft;
use crate::ticks::Ticks;
use crate::types::membership::Membership;
use crate::types::{self, Vote};

/// How long a voter with a higher priority must have kept up.
const PROBATION_MILLIS: usize = 10_000;

pub(crate) fn new_policy(host: host::Host, election_timeout: Duration) -> Arc<Mutex<Policy>> {
    // A simulation lowers the time, so that transfers meet its faults.
    let millis = host.limit("kept up millis", PROBATION_MILLIS).max(PROBATION_MILLIS / 10);
    Arc::new(Mutex::new(Policy::new(election_timeout, Duration::from_millis(millis as u64))))
}

/// Why a leader transfer failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// This member is not the leader.
    #[error("this member is not the leader")]
    NotLeader,
    /// The target cannot take over: it is not a voter, did not respond recently, or is too far behind.
    #[error("member {to:x} cannot lead: {reason}")]
    Unfit {
        /// The target of the transfer.
        to: u64,
        /// Why it cannot take over.
        reason: &'static str,
    },
    /// The target did not become the leader in time. There may be a different leader.
    #[error("the leader transfer timed out")]
    TimedOut,
    /// The node stopped.
    #[error("the node has stopped")]
    Stopped,
}

/// The replication progress of a member, as seen by the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// The newest entry that the member is known to have.
    pub matched: Option<LogId>,
    /// The time since the member last acknowledged this leader.
    pub acknowledged: Option<Duration>,
}

/// Transfers the leadership.
#[derive(Clone)]
pub(crate) struct Transfer {
    pub(crate) id: u64,
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) membership: watch::Receiver<Membership>,
    pub(crate) reach: Arc<Reachability>,
    pub(crate) links: Arc<Links>,
    pub(crate) election_timeout: Duration,
    pub(crate) ticks: Ticks,
    pub(crate) policy: Arc<Mutex<Policy>>,
    pub(crate) handler: Arc<dyn RequestHandler>,
}

impl Transfer {
    /// The progress of the other members; empty unless this member is the leader.
    pub(crate) fn progress(&self) -> BTreeMap<u64, Progress> {
        let metrics = self.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.iter().flatten();
        let mut progress: BTreeMap<u64, Progress> = matched
            .map(|(&id, matched)| {
                (id, Progress { matched: matched.as_ref().map(types::from_raft), acknowledged: None })
            })
            .collect();
        for (&id, at) in metrics.heartbeat.iter().flatten() {
            if let Some(at) = at {
                progress.entry(id).or_default().acknowledged = Some(at.elapsed());
            }
        }
        progress
    }

    /// Transfers the leadership to a voter; see
    /// [`Node::transfer_leadership`](crate::Node::transfer_leadership).
    pub(crate) async fn to(&self, to: u64) -> Result<(), TransferError> {
        if !self.leadership.borrow().is_leader {
            return Err(TransferError::NotLeader);
        }
        if to == self.id {
            return Ok(());
        }
        let facts = self.facts();
        if let Some(reason) = self.policy.lock().objection(&facts, to) {
            return Err(TransferError::Unfit { to, reason });
        }
        // The transfer must end even if the caller leaves.
        tokio::spawn(self.clone().run(to)).await.unwrap_or(Err(TransferError::Stopped))
    }

    async fn run(self, to: u64) -> Result<(), TransferError> {
        self.log.host().stall(host::Work::Processor).await;
        // openraft may campaign after a fifth of an election timeout, and would defeat a target with a slow disk.
        self.raft.runtime_config().elect(false);
        let moved = self.hand_over(to).await;
        self.raft.runtime_config().elect(true);
        moved
    }

    async fn hand_over(&self, to: u64) -> Result<(), TransferError> {
        self.raft.trigger().transfer_leader(to).await.map_err(|_| TransferError::Stopped)?;
        let state = self.raft.with_raft_state(|state| (*state.vote_ref(), state.log_ids.last().copied()));
        let (vote, last_log_id) = state.await.map_err(|_| TransferError::Stopped)?;
        let mut leadership = self.leadership.clone();
        let taken = async {
            leadership.wait_for(|now| now.term > vote.leader_id.term || now.leader == Some(to)).await?;
            // The target may die during its election.
            self.raft.runtime_config().elect(true);
            leadership.wait_for(|now| now.leader == Some(to)).await.map(drop)
        };
        if let Ok(taken) = tokio::time::timeout(2 * self.election_timeout, taken).await {
            return taken.map_err(|_| TransferError::Stopped);
        }
        if vote.leader_id.voted_for == self.id {
            // This member proposes nothing more in its term, and there may be no other voter to end that term. So it
            // votes as if the target had asked. That elects nobody, and openraft refuses it after any newer vote.
            let next = Vote::new(vote.leader_id.term + 1, to);
            let request = VoteRequest { vote: next, last_log_id, leadership_transfer_from: Some(vote) };
            self.raft.vote(request).await.map_err(|_| TransferError::Stopped)?;
        }
        Err(TransferError::TimedOut)
    }

    /// The facts without the time.
    fn facts(&self) -> Facts {
        let metrics = self.raft.server_metrics().borrow_watched().clone();
        let progress = self.progress();
        let voter = |id| {
            let Progress { matched, acknowledged } = progress.get(&id).copied().unwrap_or_default();
            let matched = matched.map(|matched| matched.index);
            (id, Voter { silence: acknowledged, matched, report: self.reach.report_of(id) })
        };
        let memberships = [&metrics.membership_config, &metrics.committed_membership_config];
        let writing_for = self.log.pace().writing_for().unwrap_or_default();
        let write_time = self.log.pace().write_time();
        let reached = self.reach.reached.load(Ordering::Relaxed);
        Facts {
            now: Duration::ZERO,
            term: metrics.vote.leader_id.term,
            last: self.log.positions().last.map_or(0, |last| last.index),
            is_removed: memberships.iter().all(|membership| membership.voter_ids().all(|id| id != self.id)),
            writing_for,
            own: Report {
                write_time,
                reached,
                priority: self.handler.leader_priority(),
                ..Report::default()
            },
            voters: metrics.membership_config.voter_ids().filter(|id| *id != self.id).map(voter).collect(),
        }
    }

    /// See [`Node::successor`](crate::Node::successor).
    pub(crate) fn successor(&self) -> Option<u64> {
        let facts = self.facts();
        self.policy.lock().successor(&facts)
    }

    /// Carries out the decisions of the policy. Runs until openraft stops.
    pub(crate) async fn follow_policy(self) {
        let started = Instant::now();
        while self.leadership.has_changed().is_ok() {
            self.reach.rests.store(self.policy.lock().rests(started.elapsed()), Ordering::Relaxed);
            while_alone(self.id, self.leadership.clone(), self.membership.clone()).await;
            self.ticks.wait(self.election_timeout / 10).await;
            let voters = self.membership.borrow().voters.clone();
            let reached = voters.iter().map(|voter| u32::from(self.links.reaches(*voter))).sum();
            self.reach.reached.store(reached, Ordering::Relaxed);
            if !self.leadership.borrow().is_leader {
                self.reach.forget();
                continue;
            }
            let facts = Facts { now: started.elapsed(), ..self.facts() };
            let Some(decision) = self.policy.lock().decide(&facts) else { continue };
            announce(decision);
            self.reach.set_unreachable(decision.reason == Reason::Unreachable);
            let moved = self.clone().run(decision.to).await;
            // A removed member does not hear its successor.
            if let (Err(error), false) = (&moved, facts.is_removed) {
                tracing::warn!(%error, "cannot transfer the leadership");
            }
            self.policy.lock().ended(decision, moved.is_ok(), started.elapsed());
            // This member may be the leader again by now, in another term.
            self.reach.forget();
        }
    }
}

fn announce(Decision { to, reason }: Decision) {
    let to = format!("{to:x}");
    let warn = |why: &str| tracing::warn!(%to, why, "transferring the leadership");
    match reason {
        Reason::Removed => tracing::info!(%to, "transferring the leadership of a removed member"),
        Reason::Unreachable => warn("a majority of the voters cannot reach this member"),
        Reason::StalledDisk => warn("the disk has stalled"),
        Reason::MissedVoter => warn("that member reaches a voter that this one does not"),
        Reason::Priority => tracing::info!(%to, "transferring the leadership to a higher priority"),
    }
}

#[cfg(test)]
mod tests;
