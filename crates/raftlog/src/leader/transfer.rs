//! Leader transfer: on request, when the leader's disk stalls, and when a majority of the voters cannot reach
//! the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;
use openraft::rt::Instant as _;
use tokio::sync::watch;

use crate::application::LogId;
use crate::leader::leadership::Leadership;
use crate::log_store::LogStore;
use crate::network::reachability::Reachability;
use crate::raft::Raft;
use crate::types::membership::Membership;
use crate::types::{self, Vote};

/// The maximum number of entries that the next leader may be behind.
const LAG_MAX: u64 = 500;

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
    pub(crate) election_timeout: Duration,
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
        // openraft neither checks the target nor cancels a transfer, so only start one that is likely to
        // succeed.
        self.is_fit(to, self.progress().get(&to).copied().unwrap_or_default())?;
        // The transfer must end even if the caller leaves.
        tokio::spawn(self.clone().run(to)).await.unwrap_or(Err(TransferError::Stopped))
    }

    async fn run(mut self, to: u64) -> Result<(), TransferError> {
        self.raft.trigger().transfer_leader(to).await.map_err(|_| TransferError::Stopped)?;
        let state = self.raft.with_raft_state(|state| (*state.vote_ref(), state.log_ids.last().copied()));
        let (vote, last_log_id) = state.await.map_err(|_| TransferError::Stopped)?;
        let taken = self.leadership.wait_for(|leadership| leadership.leader == Some(to));
        if let Ok(taken) = tokio::time::timeout(2 * self.election_timeout, taken).await {
            return taken.map(drop).map_err(|_| TransferError::Stopped);
        }
        if vote.leader_id.voted_for == self.id {
            // This member proposes nothing more in its term, and there may be no other voter to end that term. So it
            // votes as if the target had asked. That elects nobody, and openraft refuses it after any newer vote.
            let vote = Vote::new(vote.leader_id.term + 1, to);
            let request = VoteRequest { vote, last_log_id, leadership_transfer: true };
            self.raft.vote(request).await.map_err(|_| TransferError::Stopped)?;
        }
        Err(TransferError::TimedOut)
    }

    fn is_heard(&self, progress: Progress) -> bool {
        progress.acknowledged.is_some_and(|age| age <= self.election_timeout / 2)
    }

    fn is_fit(&self, to: u64, progress: Progress) -> Result<(), TransferError> {
        let unfit = |reason| Err(TransferError::Unfit { to, reason });
        if !self.membership.borrow().voters.contains(&to) {
            return unfit("it is not a voter");
        }
        if !self.is_heard(progress) {
            return unfit("it did not respond recently");
        }
        let last = self.log.positions().last.map_or(0, |last| last.index);
        if progress.matched.is_none_or(|matched| matched.index + LAG_MAX < last) {
            return unfit("it is too far behind");
        }
        Ok(())
    }

    /// The voter with the most entries that can take over; see [`Node::successor`](crate::Node::successor).
    pub(crate) fn successor(&self) -> Option<u64> {
        self.successor_of(|_| true)
    }

    /// Like [`successor`](Self::successor), but only considers members for which `may_lead` is true.
    fn successor_of(&self, may_lead: impl Fn(u64) -> bool) -> Option<u64> {
        let progress = self.progress().into_iter();
        let fit = progress
            .filter(|&(id, progress)| id != self.id && may_lead(id) && self.is_fit(id, progress).is_ok());
        fit.max_by_key(|(_, progress)| progress.matched.map(|matched| matched.index)).map(|(id, _)| id)
    }

    /// Transfers the leadership when the others can continue without this member, but not with it as the
    /// leader. Runs until openraft stops.
    pub(crate) async fn when_unfit(self) {
        let mut tick = tokio::time::interval((self.election_timeout / 10).max(Duration::from_millis(1)));
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while self.leadership.has_changed().is_ok() {
            tick.tick().await;
            if !self.leadership.borrow().is_leader {
                self.reach.forget();
                continue;
            }
            let Some((successor, why)) = self.better_leader() else { continue };
            tracing::warn!(to = %format!("{successor:x}"), why, "transferring the leadership");
            if let Err(error) = self.to(successor).await {
                tracing::warn!(%error, "cannot transfer the leadership");
            }
            // This member may be the leader again by now, in another term.
            self.reach.forget();
        }
    }

    /// The member that should be the leader instead of this one, and the reason.
    fn better_leader(&self) -> Option<(u64, &'static str)> {
        // A write has taken half an election timeout; meanwhile clients get no responses.
        let stalled = self.log.pace().writing_for().filter(|time| *time > self.election_timeout / 2);
        let cut_off = self.reach.reporting(|report| report.is_cut_off);
        if stalled.is_none() && cut_off.is_empty() {
            return None;
        }
        let (voters, progress) = (self.membership.borrow().voters.clone(), self.progress());
        let is_heard = |id: &u64| progress.get(id).is_some_and(|progress| self.is_heard(*progress));
        if let Some(stalled) = stalled {
            // Another leader is better only if a majority is faster. The write of a follower may have lasted since its
            // report.
            let age = |id| progress.get(&id).and_then(|progress| progress.acknowledged).unwrap_or(stalled);
            let mut faster = self.reach.reporting(|report| report.write_time < stalled / 4);
            faster.retain(|id| voters.contains(id) && is_heard(id) && age(*id) < stalled / 2);
            if faster.len() > voters.len() / 2 {
                return Some((self.successor_of(|id| faster.contains(&id))?, "the disk has stalled"));
            }
        }
        let reaching = voters.iter().filter(|id| **id == self.id || is_heard(id) && !cut_off.contains(id));
        if reaching.count() > voters.len() / 2 {
            return None;
        }
        Some((
            self.successor_of(|id| cut_off.contains(&id))?,
            "a majority of the voters cannot reach this member",
        ))
    }
}

#[cfg(test)]
mod tests;
