//! The [silence](crate::network::silence) of a leader without a quorum.

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::members::{Cuts, ELECTION, Members};
use crate::{Change, Member, MemoryLog};

#[tokio::test(start_paused = true)]
async fn a_leader_that_gets_no_responses_is_replaced() {
    let members = Members::open(|_| {}).await;
    let (leader, _) = members.settled().await;
    members.nodes.keys().for_each(|id| members.pipes.hold(*id, leader, true));
    let held = Instant::now();
    members.leader_but(leader).await;
    assert!(held.elapsed() < 3 * ELECTION, "{:?}", held.elapsed());
    members.close().await;
}

/// openraft's own silence would hold back the waiting entry, and the shorter log cannot win an election.
#[tokio::test(start_paused = true)]
async fn a_leader_under_load_commits_as_soon_as_its_quorum_returns() {
    for halves in 4..=24 {
        let members = Members::open_of(2, |_| {}).await;
        let (leader, term) = members.settled().await;
        members.write(leader).await;
        members.pipes.cut(Cuts::kill(leader % 2 + 1));
        drop(members.nodes[&leader].propose("waits".into()));
        sleep(ELECTION * halves / 2).await;
        members.pipes.cut(Cuts::default());
        let returned = Instant::now();
        members.write(leader).await;
        assert!(returned.elapsed() < ELECTION / 2, "{:?} after {halves} halves", returned.elapsed());
        assert_eq!(members.settled().await, (leader, term));
        members.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_sole_voter_keeps_sending_heartbeats_to_a_silent_learner() {
    let mut members = Members::open_of(1, |_| {}).await;
    members.write(1).await;
    members.start(2, &MemoryLog::default()).await;
    let member = Member { peer_urls: vec!["2".to_owned()] };
    members.nodes[&1].change_membership(Change::AddLearner { id: 2, member }, Bytes::new()).await.unwrap();
    members.settled().await;
    members.pipes.hold(2, 1, true);
    for _ in 0..40 {
        sleep(ELECTION / 10).await;
        assert_eq!(members.nodes[&2].status().leader, Some(1));
    }
    members.close().await;
}
