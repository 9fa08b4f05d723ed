//! Elections among members that have just restarted.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::members::{Cuts, ELECTION, Members};

/// Regression: each follower renewed the lease of its last leader at the start, and refused all votes during that lease.
#[tokio::test(start_paused = true)]
async fn a_restarted_cluster_has_a_leader_within_one_election_timeout() {
    for (count, leader_returns) in [(1, true), (2, true), (3, true), (3, false), (5, true), (5, false)] {
        let mut members = Members::open_of(count, |_| {}).await;
        let (leader, term) = members.settled().await;
        members.write(leader).await;
        members.settled().await;
        members.pipes.cut(Cuts::isolate(leader));
        for id in 1..=count {
            members.stop(id).await;
        }
        members.pipes.cut(if leader_returns { Cuts::default() } else { Cuts::kill(leader) });
        for (id, disk) in members.disks.clone() {
            members.start(id, &disk).await;
        }
        let started = Instant::now();
        // Members that campaign in the same millisecond split the votes, and need another term.
        let terms = u32::try_from(members.leader_but(0).await.1 - term).unwrap();
        let limit = ELECTION / 100 + if count == 1 { Duration::ZERO } else { terms * ELECTION };
        assert!(started.elapsed() <= limit, "{:?} with {count} members", started.elapsed());
        members.close().await;
    }
}

/// The follower campaigns several times before the leader reaches it.
#[tokio::test(start_paused = true)]
async fn a_restarted_follower_does_not_depose_its_leader() {
    for pre_vote in [true, false] {
        let mut members = Members::open(|config| config.pre_vote = pre_vote).await;
        let (leader, term) = members.settled().await;
        let follower = leader % 3 + 1;
        members.pipes.cut(Cuts::kill(follower));
        members.stop(follower).await;
        members.pipes.cut(Cuts { way: Some((leader, follower)), ..Cuts::default() });
        let disk = members.disks[&follower].clone();
        members.start_with(follower, &disk, |config| config.pre_vote = pre_vote).await;
        sleep(2 * ELECTION).await;
        members.pipes.cut(Cuts::default());
        members.write(follower).await;
        assert_eq!(members.settled().await, (leader, term));
        members.close().await;
    }
}

/// The member with the shorter log requests votes first and must be refused. The other one then campaigns as soon as its
/// lease has ended. Its own timers would wait for at least another twentieth of that time.
#[tokio::test(start_paused = true)]
async fn a_member_that_refuses_a_shorter_log_starts_an_election() {
    const PATIENCE: u32 = 100;
    let long = 3;
    let patience = |id| if id == long { PATIENCE } else { 1 };
    let members = Members::open(|config| config.election_timeout *= patience(config.id)).await;
    let (leader, _) = members.settled().await;
    let short = 3 - leader;
    members.pipes.cut(Cuts::isolate(short));
    members.write(leader).await;
    sleep(ELECTION / 10).await;
    members.pipes.cut(Cuts::isolate(leader));
    let started = Instant::now();
    sleep(PATIENCE * ELECTION).await;
    assert_eq!(members.leader_but(leader).await.0, long);
    assert!(started.elapsed() < PATIENCE * ELECTION * 21 / 20, "{:?}", started.elapsed());
    members.close().await;
}
