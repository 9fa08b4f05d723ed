//! The responses to this member's heartbeats and [pings](crate::reads::pings), by which a leader learns that it still leads.
//!
//! A member that accepts a heartbeat, or responds to a ping with its vote for this leader, had voted for no newer leader
//! when the message was sent. Each message is a call of its own, so a response belongs to exactly one of them, however
//! late it arrives.
//!
//! No guarantee rests on openraft's read index or on its time of the last acknowledgement. It knows no pings, and it
//! also counts the responses on a stream of entries, whose requests it must infer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::types::{RaftMembership, Vote};

/// When a message was sent. The number orders events that the clock cannot tell apart.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    number: u64,
    at: Instant,
}

/// The kinds of messages that confirm a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Message {
    Heartbeat,
    Ping,
}

/// A message that a member has accepted.
#[derive(Debug, Clone, Copy)]
struct Accepted {
    vote: Vote,
    sent: Moment,
}

/// The newest message of each kind that each other member has accepted.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    moments: AtomicU64,
    newest: watch::Sender<BTreeMap<(u64, Message), Accepted>>,
}

impl Confirmations {
    /// A moment that is later than all that were returned before.
    pub(crate) fn now(&self) -> Moment {
        Moment { number: self.moments.fetch_add(1, Ordering::SeqCst), at: Instant::now() }
    }

    /// Records that `member` has accepted a message with `vote`. The message left this member after `sent`.
    pub(crate) fn record(&self, member: u64, message: Message, vote: Vote, sent: Moment) {
        self.newest.send_if_modified(|newest| {
            let is_newer = newest.get(&(member, message)).is_none_or(|known| known.sent.number < sent.number);
            if is_newer {
                newest.insert((member, message), Accepted { vote, sent });
            }
            is_newer
        });
    }

    /// Waits until a quorum has accepted messages with `vote` that were sent after `begun`.
    pub(crate) async fn wait_for_quorum(&self, vote: Vote, membership: &RaftMembership, begun: Moment) {
        let is_confirmed =
            |newest: &_| has_quorum(newest, vote, membership, |_, sent| sent.number > begun.number);
        // This struct holds the sender, so the wait cannot fail.
        drop(self.newest.subscribe().wait_for(is_confirmed).await);
    }

    /// Whether a quorum has accepted heartbeats with `vote` that are younger than `age`. Pings do not count, because
    /// they do not keep a member from giving up its leader.
    pub(crate) fn has_recent_quorum(&self, vote: Vote, membership: &RaftMembership, age: Duration) -> bool {
        let counts = |message, sent: Moment| message == Message::Heartbeat && sent.at.elapsed() < age;
        has_quorum(&self.newest.borrow(), vote, membership, counts)
    }
}

fn has_quorum(
    newest: &BTreeMap<(u64, Message), Accepted>,
    vote: Vote,
    membership: &RaftMembership,
    counts: impl Fn(Message, Moment) -> bool,
) -> bool {
    let confirms = |id, message| {
        newest
            .get(&(id, message))
            .is_some_and(|accepted| accepted.vote == vote && counts(message, accepted.sent))
    };
    is_quorum(membership, |id| {
        id == vote.leader_id.voted_for || confirms(id, Message::Heartbeat) || confirms(id, Message::Ping)
    })
}

/// Whether `agrees` is true for a majority of each set of voters.
pub(crate) fn is_quorum(membership: &RaftMembership, agrees: impl Fn(u64) -> bool) -> bool {
    let is_majority =
        |voters: &BTreeSet<u64>| voters.iter().filter(|id| agrees(**id)).count() > voters.len() / 2;
    membership.get_joint_config().iter().all(is_majority)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::config::Member;

    /// Voters 1 to 5, and the learner 6.
    fn membership() -> RaftMembership {
        let members: BTreeMap<u64, Member> = (1..=6).map(|id| (id, Member::default())).collect();
        RaftMembership::new(vec![(1..=5).collect()], members).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn only_later_messages_of_the_same_leader_to_voters_count() {
        for message in [Message::Heartbeat, Message::Ping] {
            let confirmations = Confirmations::default();
            let vote = Vote::new_committed(3, 1);
            let earlier = confirmations.now();
            let begun = confirmations.now();
            let is_confirmed =
                || confirmations.wait_for_quorum(vote, &membership(), begun).now_or_never().is_some();
            confirmations.record(2, Message::Heartbeat, vote, confirmations.now());
            confirmations.record(2, message, vote, confirmations.now());
            confirmations.record(2, message, vote, earlier);
            confirmations.record(3, message, vote, earlier);
            confirmations.record(4, message, Vote::new_committed(2, 1), confirmations.now());
            confirmations.record(6, message, vote, confirmations.now());
            assert!(!is_confirmed(), "{message:?}");
            confirmations.record(5, message, vote, confirmations.now());
            assert!(is_confirmed(), "{message:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_quorum_is_as_old_as_its_heartbeats() {
        let confirmations = Confirmations::default();
        let vote = Vote::new_committed(3, 1);
        let sent = confirmations.now();
        tokio::time::advance(Duration::from_secs(2)).await;
        for member in [2, 3] {
            confirmations.record(member, Message::Heartbeat, vote, sent);
            confirmations.record(member, Message::Ping, vote, confirmations.now());
        }
        let within =
            |seconds| confirmations.has_recent_quorum(vote, &membership(), Duration::from_secs(seconds));
        assert_eq!((within(1), within(3)), (false, true));
    }
}
