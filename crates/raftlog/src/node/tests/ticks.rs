//! The timers that pause while a follower hears its leader, or a member is alone.

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::members::{Cuts, ELECTION, Members, until};
use crate::{Change, Member};

/// Regression: the paused ticks delayed its election by half an election timeout.
#[tokio::test(start_paused = true)]
async fn the_last_voter_leads_at_once_after_its_leader_was_removed() {
    for phase in 0..10 {
        let members = Members::open_of(2, |_| {}).await;
        let (leader, _) = members.settled().await;
        sleep(ELECTION + ELECTION * phase / 100).await;
        members.nodes[&leader].change_membership(Change::Remove { id: leader }, Bytes::new()).await.unwrap();
        let removed = Instant::now();
        members.leader_but(leader).await;
        assert!(removed.elapsed() < ELECTION / 10, "{:?}", removed.elapsed());
        members.close().await;
    }
}

/// openraft hears nothing here, so its first tick after an election timeout would raise the term.
#[tokio::test(start_paused = true)]
async fn a_follower_has_no_ticks_until_it_misses_its_leader() {
    let members = Members::open(|config| config.pre_vote = false).await;
    let (leader, term) = members.settled().await;
    let follower = &members.nodes[&(leader % 3 + 1)];
    members.pipes.cut(Cuts::isolate(leader % 3 + 1));
    for _ in 0..50 {
        follower.peer_service().contact().heard(leader);
        sleep(ELECTION / 10).await;
    }
    assert_eq!(follower.status().term, term);
    let silent = Instant::now();
    until("a campaign", || (follower.status().term > term).then_some(())).await;
    // `silent_leader` would take a whole election timeout.
    assert!(silent.elapsed() < ELECTION * 7 / 10, "{:?}", silent.elapsed());
    members.close().await;
}

/// How often a timer wakes the members within ten election timeouts.
async fn wakeups() -> u64 {
    let parks = || tokio::runtime::Handle::current().metrics().worker_park_count(0);
    sleep(2 * ELECTION).await;
    let before = parks();
    sleep(10 * ELECTION).await;
    parks() - before
}

#[tokio::test(start_paused = true)]
async fn a_member_has_timers_only_while_it_has_a_peer() {
    let members = Members::open_of(1, |_| {}).await;
    let (_, term) = members.settled().await;
    let node = members.nodes[&1].clone();
    members.write(1).await;
    // The test's own timer passes three levels of tokio's wheel.
    assert!(wakeups().await <= 4, "a new member");
    for id in [2, 3] {
        let member = Member { peer_urls: vec![id.to_string()] };
        node.change_membership(Change::AddLearner { id, member }, Bytes::new()).await.unwrap();
        assert!(wakeups().await >= 100, "a learner needs heartbeats");
        node.change_membership(Change::Remove { id }, Bytes::new()).await.unwrap();
        assert!(wakeups().await <= 4, "after the learner has left");
        node.propose("after a rest".into()).await.unwrap();
    }
    assert_eq!(node.status().term, term);
    members.close().await;
}
