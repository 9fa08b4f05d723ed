//! Replaces a leader at once when its process has ended.
//!
//! A silent leader may only be slow, so its followers wait for an election timeout. But when a process ends,
//! the operating system closes its connections and its port. So when a stream of entries ends, the follower
//! calls the leader. If the connection is refused, and a majority of the voters finds the same, no process is
//! there:
//!
//! ```text
//! leader       ── entries ──X                killed
//! follower 1     ◄── closed    ── ping ──►   refused    ── lost the leader? ──►  follower 2
//!                                                       ◄─────── lost ─────────  refused, too
//!                                                       ── request for a vote ►
//! ```
//!
//! No stream may be open at that moment, for example while a new leader searches for the end of a follower's log. So a
//! follower also calls a leader that has been silent for two heartbeat intervals.
//!
//! A leader that is slow, paused or overloaded refuses no connection, and neither does a dead machine or a
//! link that drops packets. They are left to the election timeout. So is a leader that refuses only a minority,
//! for example because of a firewall.
//!
//! Members do not vote against a leader that they have heard recently, unless it asked for its replacement by
//! a [transfer](crate::leader::transfer). So the follower starts the election as if the leader had chosen it. No
//! guarantee depends on the old leader being dead: a quorum [confirms](crate::network::confirmations) the leader for each
//! read. So a proxy in front of a live leader that refuses connections for a moment only costs an election.
//!
//! If several followers started an election at the same time, the votes would be split. So of two followers
//! that have lost the leader, the one with the longer log requests votes, or the one with the greater id. A
//! follower that already campaigns goes first.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tonic::Status;

use crate::leader::contact::Contact;
use crate::leader::leadership::Leadership;
use crate::log_store::LogStore;
use crate::network::links::{self, Links, Purpose};
use crate::network::wire::{self, LostLeaderRequest, LostLeaderResponse, PingMessage};
use crate::raft::Raft;
use crate::types::membership::Membership;
use crate::types::record::{LogIdRecord, VoteRecord};
use crate::types::{TypeConfig, Vote};

/// The pause after the first call of a leader. It doubles after each further one.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) struct Failover {
    pub(crate) id: u64,
    pub(crate) raft: Raft,
    pub(crate) links: Arc<Links>,
    pub(crate) log: LogStore,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) membership: watch::Receiver<Membership>,
    pub(crate) contact: Arc<Contact>,
    pub(crate) heartbeat: Duration,
    pub(crate) election_timeout: Duration,
    /// If not, this member neither starts such an election nor supports another member's election.
    pub(crate) is_enabled: bool,
    /// Notified when the leader may have died.
    pub(crate) suspicion: Notify,
    /// The vote of the last leader against which this member has stood. openraft publishes the next vote only after a sync.
    pub(crate) opposed: Mutex<Option<Vote>>,
}

impl Failover {
    /// Runs until openraft stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut leadership = self.leadership.clone();
        loop {
            let followed = leadership.borrow_and_update().leader.filter(|leader| *leader != self.id);
            tokio::select! {
                () = self.suspicion.notified() => {}
                Some(()) = self.silence(followed) => {}
                changed = leadership.changed() => if changed.is_err() { return } else { continue },
            }
            let Some(leader) = self.leader().filter(|leader| *self.opposed.lock() != Some(*leader)) else {
                continue;
            };
            tokio::select! {
                biased;
                () = self.replace_if_dead(leader) => {}
                // Calls of a silent leader must not delay the check of its successor.
                _ = leadership.wait_for(|now| now.term > leader.leader_id.term) => {}
            }
        }
    }

    /// Waits for at least one heartbeat interval, and until the leader has been silent for two. Returns `None` without a
    /// leader.
    async fn silence(&self, leader: Option<u64>) -> Option<()> {
        let leader = leader?;
        let mut left = self.heartbeat;
        while !left.is_zero() {
            tokio::time::sleep(left).await;
            left = (2 * self.heartbeat).saturating_sub(self.contact.age(leader)?);
        }
        Some(())
    }

    /// The vote of the leader that may be replaced at once.
    fn leader(&self) -> Option<Vote> {
        let vote = self.raft.server_metrics().borrow_watched().vote;
        (self.is_enabled && vote.committed && vote.leader_id.voted_for != self.id).then_some(vote)
    }

    fn last(&self) -> Option<LogIdRecord> {
        self.log.positions().last.map(LogIdRecord::new)
    }

    /// Starts an election if the process of the leader has ended.
    async fn replace_if_dead(&self, vote: Vote) {
        let leader = vote.leader_id.voted_for;
        let voters = self.membership.borrow().voters.clone();
        if !voters.contains(&self.id) || !self.is_gone(leader).await {
            return;
        }
        let others = voters.iter().filter(|id| ![self.id, leader].contains(id));
        let answers = join_all(others.map(|id| self.ask(*id, vote))).await;
        let answers: Vec<LostLeaderResponse> = answers.into_iter().flatten().collect();
        let lost = 1 + answers.iter().filter(|answer| answer.lost).count();
        if lost <= voters.len() / 2 || answers.iter().any(|answer| answer.stands) {
            return;
        }
        tracing::info!(leader = %format!("{leader:x}"), "the process of the leader has ended; starting an election");
        let request = TransferLeaderRequest::<TypeConfig>::new(vote, self.id, None);
        *self.opposed.lock() = Some(vote);
        // An error means that openraft has stopped, or that there is another leader.
        self.raft.handle_transfer_leader(request).await.ok();
    }

    /// Whether a member refuses connections at all its URLs. Calls it repeatedly, because a process that ends
    /// may close its port after its connections.
    async fn is_gone(&self, member: u64) -> bool {
        let is_refused = async {
            let mut pause = RETRY_INTERVAL;
            loop {
                let answer: Result<PingMessage, Status> = tokio::select! {
                    biased;
                    answer = self.links.unary(member, Purpose::Control, wire::PING, PingMessage {}) => answer,
                    () = self.links.tunnels_and_port_closed(member, self.heartbeat / 4) => return true,
                };
                match answer {
                    Ok(_) => return false,
                    Err(status) if links::is_refused(&status) => return true,
                    Err(_) => tokio::time::sleep(pause).await,
                }
                pause *= 2;
            }
        };
        // The timeout covers the pauses, too: the call of a removed member fails without ever waiting.
        tokio::time::timeout(self.election_timeout / 2, is_refused).await.unwrap_or(false)
    }

    /// Asks a voter whether it has lost the leader, too.
    async fn ask(&self, voter: u64, leader: Vote) -> Option<LostLeaderResponse> {
        let request = LostLeaderRequest { leader: Some(VoteRecord::new(&leader)), last: self.last() };
        let answer = self.links.unary(voter, Purpose::Control, wire::LOST_LEADER, request);
        tokio::time::timeout(self.election_timeout / 2, answer).await.ok()?.ok()
    }

    /// Handles the question of another voter.
    pub(crate) async fn answer(&self, from: u64, request: LostLeaderRequest) -> LostLeaderResponse {
        let leader = request.leader.map(VoteRecord::into_vote);
        let follows = |vote: &Vote| leader == Some(*vote);
        let lost = match self.leader().filter(follows) {
            Some(vote) => self.is_gone(vote.leader_id.voted_for).await,
            None => false,
        };
        let position = |last: Option<LogIdRecord>| last.map(LogIdRecord::into_log_id);
        let stands = lost
            && self.membership.borrow().voters.contains(&self.id)
            && (*self.opposed.lock() == leader
                || (position(self.last()), self.id) > (position(request.last), from));
        if stands {
            self.suspicion.notify_one();
        }
        LostLeaderResponse { lost, stands }
    }
}

#[cfg(test)]
mod tests;
