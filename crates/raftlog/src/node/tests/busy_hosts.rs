//! Hosts whose kernel responds at once, and whose process responds late.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::members::{Attempts, Cuts, ELECTION, Members};
use crate::network::links;
use crate::network::wire::{self, PingMessage};
use crate::{Dial, Io};

/// Adds a handshake to each connection, and counts the connections.
#[derive(Debug)]
struct Handshakes {
    host: Arc<dyn Dial>,
    delay: Duration,
    count: Arc<AtomicUsize>,
}

impl Dial for Handshakes {
    fn dial(&self, url: String) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        self.dial_within(url, 100 * ELECTION)
    }

    fn dial_within(&self, url: String, timeout: Duration) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        self.count.fetch_add(1, Ordering::Relaxed);
        let accepted = self.host.dial_within(url, timeout);
        let delay = self.delay;
        async move {
            let io = accepted.await?;
            sleep(delay).await;
            Ok(io)
        }
        .boxed()
    }
}

async fn open(count: u64, delay: Duration) -> (Members, Arc<AtomicUsize>) {
    let connections = Arc::<AtomicUsize>::default();
    let members = Members::open_of(count, |config| {
        config.dial =
            Arc::new(Handshakes { host: Arc::clone(&config.dial), delay, count: Arc::clone(&connections) });
    });
    (members.await, connections)
}

/// Regression: members never connected if a handshake took an election timeout.
#[tokio::test(start_paused = true)]
async fn members_with_slow_handshakes_form_a_cluster() {
    for (count, tenths) in
        [2, 3].into_iter().flat_map(|count| [9, 15, 25, 35, 48].map(|tenths| (count, tenths)))
    {
        let (members, _) = open(count, ELECTION * tenths / 10).await;
        members.settled().await;
        for id in 1..=count {
            tokio::time::timeout(30 * ELECTION, members.write(id)).await.unwrap();
        }
        members.close().await;
    }
}

/// Regression: a member that paused for two election timeouts needed new handshakes when it was busiest.
#[tokio::test(start_paused = true)]
async fn a_silent_member_is_reported_but_keeps_its_connections_for_five_election_timeouts() {
    for (timeouts, keeps) in [(3, true), (4, true), (8, false)] {
        let (members, connections) = open(3, Duration::ZERO).await;
        let (leader, _) = members.settled().await;
        sleep(3 * ELECTION).await;
        let silent = leader % 3 + 1;
        let before = connections.load(Ordering::Relaxed);
        let hold = |is_held| {
            for other in 1..=3 {
                members.pipes.hold(silent, other, is_held);
                members.pipes.hold(other, silent, is_held);
            }
        };
        let is_active = || members.nodes[&leader].inner.links.metrics()[&silent].is_active;
        hold(true);
        sleep(timeouts * ELECTION).await;
        assert!(!is_active());
        hold(false);
        sleep(2 * ELECTION).await;
        assert!(is_active());
        assert_eq!(connections.load(Ordering::Relaxed) == before, keeps, "{timeouts}");
        members.close().await;
    }
}

/// Regression: a follower gave up on a silent leader a third of an election timeout after the election.
#[tokio::test(start_paused = true)]
async fn a_proposal_waits_as_long_for_a_paused_leader_as_for_one_that_hands_over() {
    for is_paused in [true, false] {
        let (members, _) = open(3, Duration::ZERO).await;
        let (leader, _) = members.settled().await;
        let follower = leader % 3 + 1;
        let other = (leader + 1) % 3 + 1;
        members.write(follower).await;
        members.pipes.hold(follower, leader, true);
        for (from, to) in [(leader, follower), (leader, other), (other, leader)] {
            members.pipes.hold(from, to, is_paused);
        }
        let node = &members.nodes[&follower];
        let (sender, failed) = tokio::sync::oneshot::channel();
        node.submit("entry".into(), move |_| _ = sender.send(Instant::now())).unwrap();
        let replaced = async {
            let mut leadership = node.leadership();
            drop(leadership.wait_for(|now| now.leader.is_some_and(|now| now != leader)).await);
            Instant::now()
        };
        let handover = async {
            if !is_paused {
                members.nodes[&leader].transfer_leadership(other).await.unwrap();
            }
        };
        let (failed, replaced, ()) = tokio::join!(failed, replaced, handover);
        let waited = failed.unwrap() - replaced;
        assert!(waited >= Duration::from_secs(1), "{is_paused}: {waited:?}");
        members.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_to_a_host_that_accepts_nothing_fails_unsent_after_one_election_timeout() {
    let (members, _) = open(3, Duration::ZERO).await;
    members.pipes.cut(Cuts { attempts: Attempts::Hang, ..Cuts::isolate(3) });
    let links = &members.nodes[&1].inner.links;
    let began = Instant::now();
    let pong = links.unary_at::<_, PingMessage>(3, "3", wire::PING, PingMessage {}).await;
    assert!(links::never_sent(&pong.unwrap_err()));
    assert_eq!(began.elapsed(), ELECTION);
    members.close().await;
}
