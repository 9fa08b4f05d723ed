//! The timers of a member that is alone, or is left alone.

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::members::{Cuts, ELECTION, Members};
use crate::{Change, Member};

/// The removed leader makes no further call, as in a server.
#[tokio::test(start_paused = true)]
async fn the_last_voter_leads_at_once_after_its_leader_was_removed() {
    for (phase, learns_of_commit) in (0..10).flat_map(|phase| [(phase, true), (phase, false)]) {
        let members = Members::open_of(2, |_| {}).await;
        let (leader, term) = members.settled().await;
        sleep(ELECTION + ELECTION * phase / 100).await;
        members.nodes[&leader].change_membership(Change::Remove { id: leader }, Bytes::new()).await.unwrap();
        let removed = Instant::now();
        if learns_of_commit {
            sleep(ELECTION / 1000).await;
        }
        members.pipes.cut(Cuts::isolate(leader));
        assert_eq!(members.leader_but(leader).await.1, term + 1);
        let limit = if learns_of_commit { ELECTION / 50 } else { ELECTION / 5 };
        assert!(removed.elapsed() < limit, "{:?}", removed.elapsed());
        members.close().await;
    }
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
