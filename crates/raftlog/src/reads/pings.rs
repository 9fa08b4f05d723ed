//! The pings with which a leader asks the voters for a [confirmation](crate::network::confirmations).
//!
//! A heartbeat waits in openraft's queue, which a slow disk can fill, and openraft sends the next one only after the
//! response. A member responds to a ping at once, with its stored vote.
//!
//! That vote is proof enough. A member stores a newer vote before it grants it, counts it for itself, or accepts an entry
//! under it. So if the response has the vote for this leader, the member had helped no newer leader when the ping was sent.
//! This holds however late messages arrive and however long a process pauses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::network::confirmations::{Confirmations, Message};
use crate::network::links::{Links, Purpose};
use crate::network::wire::{self, PingMessage, PingResponse};
use crate::raft::Raft;
use crate::types::Vote;
use crate::types::record::VoteRecord;

/// The time after which a ping is given up. If it is lost, the regular heartbeats confirm the leader meanwhile.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Sends pings. Each member has at most one in flight, so a silent member collects none.
pub(crate) struct Pings {
    raft: Raft,
    links: Arc<Links>,
    confirmations: Arc<Confirmations>,
    /// The members with a ping in flight, and the vote for which each must be asked next.
    in_flight: Mutex<BTreeMap<u64, Option<Vote>>>,
}

impl Pings {
    pub(crate) fn new(raft: Raft, links: Arc<Links>, confirmations: Arc<Confirmations>) -> Arc<Self> {
        Arc::new(Self { raft, links, confirmations, in_flight: Mutex::default() })
    }

    /// Asks a member to confirm the leader with `vote`: now, or after the ping that is in flight.
    pub(crate) fn send(self: &Arc<Self>, member: u64, vote: Vote) {
        if self.in_flight.lock().insert(member, Some(vote)).is_none() {
            let pings = Arc::clone(self);
            tokio::spawn(async move {
                while let Some(vote) = pings.next(member) {
                    pings.ask(member, vote).await;
                }
            });
        }
    }

    fn next(&self, member: u64) -> Option<Vote> {
        let mut in_flight = self.in_flight.lock();
        let vote = in_flight.remove(&member)??;
        in_flight.insert(member, None);
        Some(vote)
    }

    async fn ask(&self, member: u64, vote: Vote) {
        let sent = self.confirmations.now();
        let ping = self.links.unary(member, Purpose::Control, wire::PING, PingMessage {});
        let Ok(Ok(PingResponse { vote: stored, .. })) = tokio::time::timeout(TIMEOUT, ping).await else {
            return;
        };
        if stored.map(VoteRecord::into_vote) == Some(vote) {
            self.confirmations.record(member, Message::Ping, vote, sent);
        } else {
            // The member has stopped, does not know this leader yet, or knows a newer one. A
            // heartbeat settles each case. An error means that openraft has stopped.
            self.raft.trigger().heartbeat().await.ok();
        }
    }
}
