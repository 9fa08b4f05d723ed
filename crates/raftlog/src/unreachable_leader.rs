//! Detects a leader that the other voters cannot reach, although it can reach them.
//!
//! A leader may send entries and heartbeats and get responses although no member can connect to it, for
//! example if a firewall blocks its peer port. It would stay the leader, and all proposals and linearizable
//! reads on other members would fail:
//!
//! ```text
//! leader    ── heartbeat ──►  follower      the response uses the same connection
//! leader    ◄─ X ─ proposal ─ follower      never arrives
//! ```
//!
//! So each voter regularly calls its leader. If that fails for an election timeout, and the voter can reach a
//! majority of the voters without the leader, it reports this in its heartbeat responses. If too many voters
//! do, the leader [transfers its leadership](crate::transfer::Transfer) to one of them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;

use crate::leadership::Leadership;
use crate::membership::Membership;
use crate::network::links::Links;
use crate::network::repeat;
use crate::network::wire::{self, PingMessage};

/// Which members cannot reach the leader.
#[derive(Debug, Default)]
pub(crate) struct Reachability {
    /// The leader that this member cannot reach although it reaches a majority of the voters; 0 if there is
    /// none.
    lost_leader: AtomicU64,
    /// The members that reported that they cannot reach this one.
    cut_off: Mutex<BTreeSet<u64>>,
}

impl Reachability {
    /// Whether this member cannot reach `leader`, but could elect another one.
    pub(crate) fn has_lost(&self, leader: u64) -> bool {
        self.lost_leader.load(Ordering::Relaxed) == leader
    }

    /// Records the report in a member's heartbeat response.
    pub(crate) fn told(&self, by: u64, is_cut_off: bool) {
        let mut cut_off = self.cut_off.lock().unwrap_or_else(PoisonError::into_inner);
        if is_cut_off {
            cut_off.insert(by);
        } else {
            cut_off.remove(&by);
        }
    }

    /// Drops all reports. They are only valid for the term in which they were received.
    pub(crate) fn forget(&self) {
        self.cut_off.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// The members whose last report was that they cannot reach this one.
    pub(crate) fn cut_off(&self) -> BTreeSet<u64> {
        self.cut_off.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Regularly calls the leader.
pub(crate) struct Probe {
    pub(crate) id: u64,
    pub(crate) reach: Arc<Reachability>,
    pub(crate) links: Arc<Links>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) membership: watch::Receiver<Membership>,
    pub(crate) heartbeat: Duration,
    pub(crate) election_timeout: Duration,
}

impl Probe {
    /// Runs until openraft stops.
    pub(crate) async fn run(mut self) {
        loop {
            let leader = self.leadership.borrow_and_update().leader.filter(|leader| *leader != self.id);
            let lost = match leader {
                Some(leader) if self.has_lost(leader).await => leader,
                _ => 0,
            };
            self.reach.lost_leader.store(lost, Ordering::Relaxed);
            let changed = tokio::time::timeout(self.election_timeout / 2, self.leadership.changed()).await;
            if let Ok(Err(_)) = changed {
                return;
            }
        }
    }

    async fn has_lost(&self, leader: u64) -> bool {
        let voters = self.membership.borrow().voters.clone();
        if !voters.contains(&self.id) || self.answers(leader, self.election_timeout).await {
            return false;
        }
        let others = voters.iter().filter(|id| **id != self.id && **id != leader);
        let mut answers: FuturesUnordered<_> =
            others.map(|&id| self.answers(id, self.election_timeout / 2)).collect();
        let mut reached = 1;
        while reached <= voters.len() / 2
            && let Some(answered) = answers.next().await
        {
            reached += usize::from(answered);
        }
        reached > voters.len() / 2
    }

    /// Whether a member responds to a ping within this time.
    async fn answers(&self, member: u64, within: Duration) -> bool {
        let answered = async {
            let ping = || PingMessage {};
            while repeat::send::<_, PingMessage>(&self.links, member, self.heartbeat, wire::PING, ping)
                .await
                .is_err()
            {
                tokio::time::sleep(self.heartbeat).await;
            }
        };
        tokio::time::timeout(within, answered).await.is_ok()
    }
}
