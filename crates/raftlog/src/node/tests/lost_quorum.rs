//! The [silence](crate::network::silence) of a leader without a quorum.

use std::time::Duration;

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

/// One follower of four acknowledges every entry, so the leader commits only until the responses of the others end.
#[tokio::test(start_paused = true)]
async fn a_leader_under_load_that_hears_only_a_minority_is_replaced() {
    let members = Members::open_of(5, |_| {}).await;
    let (leader, _) = members.settled().await;
    let node = members.nodes[&leader].clone();
    let writer = tokio::spawn(async move {
        loop {
            drop(node.propose("load".into()));
            sleep(ELECTION / 20).await;
        }
    });
    sleep(ELECTION).await;
    members
        .nodes
        .keys()
        .filter(|id| **id != leader)
        .skip(1)
        .for_each(|id| members.pipes.hold(*id, leader, true));
    let held = Instant::now();
    members.leader_but(leader).await;
    assert!(held.elapsed() < 4 * ELECTION, "{:?}", held.elapsed());
    writer.abort();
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

/// Regression: openraft dates a response by its request, so the late acknowledgement of paused followers did not end the
/// silence. They elected another leader, and writes waited for that.
#[tokio::test(start_paused = true)]
async fn a_leader_under_load_keeps_leading_if_its_quorum_responds_late() {
    for (count, halves) in (1..=24).map(|halves| (2, halves)).chain([(3, 3), (3, 8), (3, 21), (5, 4)]) {
        let members = Members::open_of(count, |_| {}).await;
        let (leader, term) = members.settled().await;
        members.write(leader).await;
        let hold_all = |is_held| {
            for (from, to) in (1..=count).flat_map(|from| (1..=count).map(move |to| (from, to))) {
                members.pipes.hold(from, to, is_held);
            }
        };
        hold_all(true);
        drop(members.nodes[&leader].propose("waits".into()));
        sleep(ELECTION * halves / 2).await;
        hold_all(false);
        let returned = Instant::now();
        members.write(leader).await;
        let case = format!("{count} members, {halves} halves");
        assert!(returned.elapsed() < ELECTION / 2, "{:?} with {case}", returned.elapsed());
        sleep(3 * ELECTION).await;
        assert_eq!(members.settled().await, (leader, term), "{case}");
        members.close().await;
    }
}

/// Regression: only a commit ended the silence, so an idle leader was replaced after each short loss of its quorum.
///
/// The followers stand for paused ones: they have long timeouts, so they do not campaign while they are cut off.
#[tokio::test(start_paused = true)]
async fn an_idle_leader_keeps_leading_if_its_quorum_returns() {
    for (count, is_dead) in [(2, false), (2, true), (3, false), (5, false)] {
        let patience = |id| if id == 1 { 1 } else { 100 };
        let members = Members::open_of(count, |config| config.election_timeout *= patience(config.id)).await;
        let (leader, term) = members.settled().await;
        assert_eq!(leader, 1);
        // With five members, the second is never away, and the fifth does not return.
        members.pipes.hold(5, 1, true);
        let away = |is_away| {
            members.pipes.cut(if is_away && is_dead { Cuts::kill(2) } else { Cuts::default() });
            (if count == 5 { 3 } else { 2 }..=4).for_each(|id| members.pipes.hold(1, id, is_away));
        };
        for tenths in [12, 14, 18, 25, 42] {
            sleep(ELECTION).await;
            away(true);
            sleep(ELECTION * tenths / 10).await;
            assert!(!members.nodes[&1].status().is_leader);
            away(false);
            let returned = Instant::now();
            members.write(1).await;
            let case = format!("{count} members, {tenths} tenths");
            assert!(returned.elapsed() < ELECTION / 3, "{:?} with {case}", returned.elapsed());
            assert_eq!(members.nodes[&1].status().term, term, "{case}");
        }
        members.close().await;
    }
}

/// The leader, the member whose disk hangs and one more respond to pings. The other two are not heard, and need that third
/// member for an election.
#[tokio::test(start_paused = true)]
async fn a_leader_is_replaced_if_its_quorum_responds_only_to_pings() {
    let members = Members::open_of(5, |_| {}).await;
    let (leader, _) = members.settled().await;
    let [hanging, unheard @ ..] = [0, 1, 2].map(|step| (leader + step) % 5 + 1);
    *members.machines[&hanging].sync.lock().unwrap() = 30 * ELECTION;
    members.write(leader).await;
    sleep(7 * ELECTION).await;
    *members.machines[&hanging].sync.lock().unwrap() = Duration::ZERO;
    for id in unheard {
        members.pipes.hold(id, leader, true);
    }
    let held = Instant::now();
    members.leader_but(leader).await;
    assert!(held.elapsed() < 4 * ELECTION, "{:?}", held.elapsed());
    members.close().await;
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
