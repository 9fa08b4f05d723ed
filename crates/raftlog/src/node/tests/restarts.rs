//! Elections among members that have just restarted.

use tokio::time::{Instant, sleep};

use super::members::{Cuts, ELECTION, Members};

#[tokio::test(start_paused = true)]
async fn a_restarted_cluster_has_a_leader_within_two_election_timeouts() {
    for count in [1, 2, 3, 5] {
        let mut members = Members::open_of(count, |_| {}).await;
        let (leader, _) = members.settled().await;
        members.write(leader).await;
        members.settled().await;
        members.pipes.cut(Cuts::isolate(leader));
        for id in 1..=count {
            members.stop(id).await;
        }
        members.pipes.cut(Cuts::default());
        for (id, disk) in members.disks.clone() {
            members.start(id, &disk).await;
        }
        let started = Instant::now();
        members.leader_but(0).await;
        let limit = if count == 1 { ELECTION / 100 } else { 2 * ELECTION + ELECTION / 100 };
        assert!(started.elapsed() <= limit, "{:?} with {count} members", started.elapsed());
        members.close().await;
    }
}

/// The member with the shorter log requests votes first and must be refused. The other one then campaigns as soon as its
/// lease has ended. Its own timer would wait for at least another fifth of that time.
#[tokio::test(start_paused = true)]
async fn a_member_that_refuses_a_shorter_log_starts_an_election() {
    const PATIENCE: u32 = 50;
    let mut members = Members::open(|_| {}).await;
    let (leader, _) = members.settled().await;
    let (short, long) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    members.pipes.cut(Cuts::isolate(short));
    members.write(leader).await;
    sleep(ELECTION / 10).await;
    members.stop(long).await;
    members.stop(leader).await;
    members.pipes.cut(Cuts::kill(leader));
    let disk = members.disks[&long].clone();
    members.start_with(long, &disk, |config| config.election_timeout = PATIENCE * ELECTION).await;
    let started = Instant::now();
    assert_eq!(members.leader_but(leader).await.0, long);
    assert!(started.elapsed() < PATIENCE * ELECTION * 6 / 5, "{:?}", started.elapsed());
    members.close().await;
}
