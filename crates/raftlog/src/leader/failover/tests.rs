use bytes::Bytes;
use tokio::time::Instant;

use crate::Change;
use crate::node::tests::members::{Attempts, Cuts, ELECTION, Members, until};

/// The vote may still be split if an entry arrives at one member while it responds to the other.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_process_has_ended_is_replaced_long_before_an_election_timeout() {
    let members = Members::open(|_| {}).await;
    for _ in 0..40 {
        let (old, term) = members.settled().await;
        members.pipes.cut(Cuts::kill(old));
        let died = Instant::now();
        let (new, next) = members.leader_but(old).await;
        assert!(died.elapsed() <= ELECTION / 10, "{:?}", died.elapsed());
        assert_eq!(next, term + 1, "both followers requested votes");
        members.nodes[&new].propose("goes on".into()).await.unwrap();
        assert!(died.elapsed() <= ELECTION / 10, "{:?}", died.elapsed());
        members.pipes.cut(Cuts::default());
    }
    members.close().await;
}

/// Regression: followers noticed a dead leader only when a stream of entries ended, but none may be open then.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_port_closes_after_its_connections_is_replaced_before_an_election_timeout() {
    for tenths in 1..=7 {
        let members = Members::open(|_| {}).await;
        let (old, term) = members.settled().await;
        members.pipes.cut(Cuts::isolate(old));
        tokio::time::sleep(ELECTION * tenths / 10).await;
        members.pipes.cut(Cuts::kill(old));
        let died = Instant::now();
        assert_eq!(members.leader_but(old).await.1, term + 1);
        assert!(died.elapsed() < ELECTION * 2 / 5, "{:?} after {tenths} tenths", died.elapsed());
        members.close().await;
    }
}

/// Cuts connections for a while, during which the leader must not change.
async fn leads_on(cuts: impl Fn(u64) -> Cuts) {
    let members = Members::open(|_| {}).await;
    let (leader, term) = members.settled().await;
    members.pipes.cut(cuts(leader));
    tokio::time::sleep(ELECTION / 2).await;
    members.pipes.cut(Cuts::default());
    tokio::time::sleep(3 * ELECTION).await;
    assert_eq!(members.settled().await, (leader, term));
    members.close().await;
}

#[tokio::test(start_paused = true)]
async fn closed_connections_alone_cause_no_election() {
    leads_on(Cuts::isolate).await;
}

#[tokio::test(start_paused = true)]
async fn a_suspended_leader_whose_connections_were_closed_leads_on() {
    leads_on(|leader| Cuts { attempts: Attempts::Hang, ..Cuts::isolate(leader) }).await;
}

/// A firewall may refuse connections between two members while the leader serves the others.
#[tokio::test(start_paused = true)]
async fn a_leader_that_refuses_only_a_minority_leads_on() {
    leads_on(|leader| Cuts {
        link: Some((leader, leader % 3 + 1)),
        attempts: Attempts::AreRefused,
        ..Cuts::default()
    })
    .await;
}

/// A single member must not replace a leader, whatever it finds.
#[tokio::test(start_paused = true)]
async fn a_follower_that_no_member_accepts_does_not_disturb_the_leader() {
    leads_on(|leader| Cuts::kill(leader % 3 + 1)).await;
}

#[tokio::test(start_paused = true)]
async fn without_immediate_failover_a_leader_that_refuses_connections_for_a_moment_leads_on() {
    let members = Members::open(|config| config.immediate_failover = false).await;
    let (leader, term) = members.settled().await;
    members.pipes.cut(Cuts::kill(leader));
    tokio::time::sleep(ELECTION / 2).await;
    members.pipes.cut(Cuts::default());
    tokio::time::sleep(3 * ELECTION).await;
    assert_eq!(members.settled().await, (leader, term));
    members.close().await;
}

/// Regression: the followers of a removed leader kept calling it, with ever longer pauses, and so never noticed the
/// death of a later leader.
#[tokio::test(start_paused = true)]
async fn the_successor_of_a_removed_leader_is_replaced_at_once() {
    let mut members = Members::open_of(4, |_| {}).await;
    let (removed, _) = members.settled().await;
    members.nodes[&removed].change_membership(Change::Remove { id: removed }, Bytes::new()).await.unwrap();
    let forgets = |node: &crate::Node| !node.metrics().peers.contains_key(&removed);
    until("the removal", || members.nodes.values().all(forgets).then_some(())).await;
    // The streams of entries end while the others still follow the removed leader.
    members.pipes.cut(Cuts::kill(removed));
    members.stop(removed).await;
    members.leader_but(removed).await;
    tokio::time::sleep(ELECTION).await;
    let (next, _) = members.settled().await;
    members.pipes.cut(Cuts::kill(next));
    let died = Instant::now();
    members.leader_but(next).await;
    assert!(died.elapsed() <= ELECTION / 10, "{:?}", died.elapsed());
    members.close().await;
}

/// Regression: the follower waited for the next tunnel of the dead leader.
#[tokio::test(start_paused = true)]
async fn a_leader_behind_tunnels_is_replaced_early_only_when_it_ends() {
    let members = Members::open(|_| {}).await;
    let (old, term) = members.settled().await;
    let follower = old % 3 + 1;
    members.pipes.cut(Cuts { way: Some((follower, old)), attempts: Attempts::AreRefused, ..Cuts::default() });
    tokio::time::sleep(20 * ELECTION).await;
    members.nodes[&follower].propose("through a tunnel".into()).await.unwrap();
    assert_eq!(members.settled().await, (old, term));
    members.pipes.cut(Cuts::kill(old));
    let died = Instant::now();
    members.leader_but(old).await;
    assert!(died.elapsed() < ELECTION / 2, "{:?}", died.elapsed());
    members.close().await;
}
