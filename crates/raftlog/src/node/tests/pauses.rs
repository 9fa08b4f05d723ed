//! Members whose processes are paused together. The clock jumps while none of them runs.

use tokio::time::{Instant, advance, sleep};

use super::members::{Attempts, Cuts, ELECTION, Members};

#[tokio::test(start_paused = true)]
async fn members_that_are_paused_together_keep_their_leader() {
    for (count, pre_vote) in [(2, true), (3, false), (5, true)] {
        let members = Members::open_of(count, |config| config.pre_vote = pre_vote).await;
        let (leader, term) = members.settled().await;
        for tenths in (4..=25).chain([45, 55, 95, 600]) {
            sleep(ELECTION + ELECTION * tenths / 100).await;
            advance(ELECTION * tenths / 10).await;
            let resumed = Instant::now();
            members.write(leader).await;
            assert!(resumed.elapsed() < ELECTION / 5, "{:?} after {tenths} tenths", resumed.elapsed());
            assert_eq!(members.settled().await, (leader, term), "after {tenths} tenths");
        }
        members.close().await;
    }
}

/// Runs the members for a moment between pauses, until another one leads. Returns the number of pauses.
async fn pauses_until_replaced(members: &Members, leader: u64) -> u32 {
    for pauses in 1..100 {
        advance(ELECTION * 6 / 10).await;
        sleep(ELECTION / 20).await;
        if members.nodes.iter().any(|(id, node)| *id != leader && node.status().is_leader) {
            return pauses;
        }
    }
    panic!("the leader stays");
}

#[tokio::test(start_paused = true)]
async fn starved_followers_replace_a_silent_leader() {
    let members = Members::open(|_| {}).await;
    let (leader, _) = members.settled().await;
    members.pipes.cut(Cuts { attempts: Attempts::Hang, ..Cuts::isolate(leader) });
    assert!(pauses_until_replaced(&members, leader).await <= 20);
    members.close().await;
}

#[tokio::test(start_paused = true)]
async fn a_starved_leader_that_gets_no_responses_is_replaced() {
    let members = Members::open(|_| {}).await;
    let (leader, _) = members.settled().await;
    members.nodes.keys().for_each(|id| members.pipes.hold(*id, leader, true));
    assert!(pauses_until_replaced(&members, leader).await <= 40);
    members.close().await;
}
