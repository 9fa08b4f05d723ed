//! Reads and writes while syncs take time. The time is simulated, and all other work takes none.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::members::{Attempts, Cuts, ELECTION, Members};
use crate::network::links::Purpose;
use crate::network::wire::{self, TransferRequest, TransferResponse};
use crate::types::Vote;
use crate::types::record::{LogIdRecord, VoteRecord};
use crate::{Change, LogId, Member};

const MILLISECOND: Duration = Duration::from_millis(1);

/// Opens members whose syncs take these milliseconds, from the leader on. Also returns their ids in that order.
async fn with_syncs(millis: [u32; 3]) -> (Members, [u64; 3]) {
    let members = Members::open(|_| {}).await;
    let (leader, _) = members.settled().await;
    let ids = [leader, leader % 3 + 1, (leader + 1) % 3 + 1];
    members.nodes[&leader].propose("first".into()).await.unwrap();
    sleep(ELECTION).await;
    for (id, millis) in ids.iter().zip(millis) {
        *members.machines[id].sync.lock().unwrap() = MILLISECOND * millis;
    }
    (members, ids)
}

/// Regression: the leader waited for heartbeats, which a follower accepts only after its sync. It also waited for its own
/// sync of entries that the followers had committed.
#[tokio::test(start_paused = true)]
async fn a_read_at_the_leader_waits_for_no_disk() {
    for syncs in [[20, 20, 20], [0, 20, 20], [20, 0, 0], [40, 7, 20], [7, 20, 40]] {
        let (members, [leader, ..]) = with_syncs(syncs).await;
        let leader = &members.nodes[&leader];
        for _ in 0..100 {
            drop(leader.propose("write".into()));
            sleep(3 * MILLISECOND).await;
            let begun = Instant::now();
            let applied = leader.status().applied;
            let index = leader.read_index().await.unwrap();
            leader.wait_applied(index).await.unwrap();
            assert_eq!(begun.elapsed(), Duration::ZERO, "syncs of {syncs:?} ms");
            assert!(applied.is_some_and(|applied| applied.index <= index));
        }
        members.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn followers_wait_at_most_a_heartbeat_interval_for_the_disk_of_the_leader() {
    for sync in [60, 90, 150, 400] {
        let (members, [leader, follower, _]) = with_syncs([sync, 0, 0]).await;
        let leader = &members.nodes[&leader];
        let follower = &members.nodes[&follower];
        for _ in 0..10 {
            drop(leader.propose("write".into()));
            sleep(3 * MILLISECOND).await;
        }
        let begun = Instant::now();
        follower.wait_applied(leader.status().last.unwrap().index).await.unwrap();
        assert!(begun.elapsed() <= 100 * MILLISECOND, "{:?} with syncs of {sync} ms", begun.elapsed());
        members.close().await;
    }
}

/// Regression: a follower accepted only 32 lone entries during a sync.
#[tokio::test(start_paused = true)]
async fn a_follower_accepts_entries_while_it_syncs() {
    let (members, [leader, _, slow]) = with_syncs([0, 0, 3000]).await;
    for _ in 0..300 {
        members.write(leader).await;
    }
    sleep(10 * MILLISECOND).await;
    assert_eq!(members.nodes[&slow].status().last, members.nodes[&leader].status().last);
    members.close().await;
}

/// The committed entries wait for the sync, and fill all queues. openraft then reads no heartbeat.
#[tokio::test(start_paused = true)]
async fn a_follower_keeps_its_leader_during_a_slow_sync_under_load() {
    let members = Members::open(|config| config.pre_vote = false).await;
    let (leader, term) = members.settled().await;
    let slow = leader % 3 + 1;
    *members.machines[&slow].sync.lock().unwrap() = 4 * ELECTION;
    for size in [1, 3 << 20].into_iter().chain([1; 2200]) {
        members.nodes[&leader].propose(vec![0; size].into()).await.unwrap();
    }
    assert!(
        members.nodes[&slow].status().last < members.nodes[&leader].status().last,
        "openraft still reads"
    );
    *members.machines[&slow].sync.lock().unwrap() = Duration::ZERO;
    for _ in 0..60 {
        sleep(ELECTION / 10).await;
        assert_eq!(members.nodes[&slow].status().leader, Some(leader));
    }
    assert_eq!(members.settled().await, (leader, term));
    members.close().await;
}

const SLOW: [u32; 6] = [300, 600, 900, 1200, 2000, 3000];

#[tokio::test(start_paused = true)]
async fn a_leader_stays_if_no_majority_is_faster() {
    for syncs in SLOW.into_iter().flat_map(|sync| [[sync; 3], [0, sync, sync], [sync, sync, 0]]) {
        let (members, [leader, ..]) = with_syncs(syncs).await;
        let leader = &members.nodes[&leader];
        let term = leader.status().term;
        for pause in 0..10 {
            drop(leader.propose("write".into()));
            sleep(70 * pause * MILLISECOND).await;
            assert!(leader.propose("write".into()).await.is_ok(), "syncs of {syncs:?} ms");
        }
        assert_eq!(leader.status().term, term, "syncs of {syncs:?} ms");
        members.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn members_with_slow_disks_replace_their_leader() {
    for sync in SLOW {
        for syncs in [[0, 0, sync], [0, sync, 0], [0, sync, sync]] {
            for attempts in [Attempts::AreRefused, Attempts::Hang] {
                let (members, [leader, follower, _]) = with_syncs(syncs).await;
                members.nodes[&leader].propose("write".into()).await.unwrap();
                members.pipes.cut(Cuts { attempts, ..Cuts::isolate(leader) });
                // An election and a write take four syncs. This allows for split votes.
                let limit = 10 * ELECTION + 20 * sync * MILLISECOND;
                let written = tokio::time::timeout(limit, members.write(follower)).await;
                assert!(written.is_ok(), "syncs of {syncs:?} ms, attempts {attempts:?}");
                members.close().await;
            }
        }
    }
}

/// With equal logs, the follower with the greater id campaigns.
#[tokio::test(start_paused = true)]
async fn the_first_write_after_a_slow_vote_takes_one_more_sync() {
    for sync in SLOW.map(|millis| millis * MILLISECOND) {
        let (members, [leader, one, other]) = with_syncs([0; 3]).await;
        *members.machines[&one.min(other)].sync.lock().unwrap() = sync;
        members.pipes.cut(Cuts::kill(leader));
        let died = Instant::now();
        members.write(one.max(other)).await;
        assert!(died.elapsed() < sync * 9 / 4, "{:?} with syncs of {sync:?}", died.elapsed());
        members.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn members_with_slow_disks_replace_a_leader_whose_port_is_blocked() {
    for sync in SLOW {
        for attempts in [Attempts::AreRefused, Attempts::Hang] {
            let (members, [leader, follower, _]) = with_syncs([0, 0, sync]).await;
            members.pipes.cut(Cuts { attempts, deaf: Some(leader), ..Cuts::default() });
            let limit = 10 * ELECTION + 10 * sync * MILLISECOND;
            let written = tokio::time::timeout(limit, members.write(follower)).await;
            assert!(written.is_ok(), "syncs of {sync} ms, attempts {attempts:?}");
            members.close().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn members_are_stuck_while_their_disks_hang() {
    for count in [1, 3] {
        let members = Members::open_of(count, |_| {}).await;
        let (leader, _) = members.settled().await;
        let set_syncs =
            |time| members.machines.values().for_each(|machine| *machine.sync.lock().unwrap() = time);
        members.write(leader).await;
        sleep(10 * ELECTION).await;
        assert!(members.nodes.values().all(|node| !node.is_stuck()), "an idle cluster is sound");
        set_syncs(20 * ELECTION);
        drop(members.nodes[&leader].propose("write".into()));
        sleep(8 * ELECTION).await;
        assert!(members.nodes[&leader].is_stuck());
        set_syncs(Duration::ZERO);
        members.write(leader).await;
        sleep(ELECTION).await;
        assert!(members.nodes.values().all(|node| !node.is_stuck()));
        members.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_disk_confirms_its_leader_and_one_that_hangs_does_not() {
    let (members, [leader, ..]) = with_syncs([0, 30_000, 30_000]).await;
    let leader = &members.nodes[&leader];
    drop(leader.propose("write".into()));
    for second in 1..=20 {
        sleep(ELECTION).await;
        assert!(second == 6 || leader.leads() == (second < 6), "after {second} s");
    }
    members.machines.values().for_each(|machine| *machine.sync.lock().unwrap() = Duration::ZERO);
    members.close().await;
}

/// openraft would let the old leader campaign before the target has synced its vote.
#[tokio::test(start_paused = true)]
async fn a_transfer_waits_for_the_slow_disk_of_its_target() {
    for sync in (300..=900).step_by(50) {
        let (members, [leader, target, _]) = with_syncs([0, sync, 0]).await;
        let term = members.nodes[&leader].status().term;
        assert_eq!(members.nodes[&leader].transfer_leadership(target).await, Ok(()), "syncs of {sync} ms");
        assert_eq!(members.nodes[&target].status().term, term + 1);
        members.close().await;
    }
}

/// Regression: the target refused if it needed a fifth of an election timeout to sync the last entry. The other followers
/// gave up their leases, and elected one of themselves while the target synced its vote.
#[tokio::test(start_paused = true)]
async fn a_transfer_under_load_waits_for_the_slow_disk_of_its_target() {
    for (count, sync) in [3, 5].into_iter().flat_map(|count| [250, 300, 450].map(|sync| (count, sync))) {
        let members = Members::open_of(count, |_| {}).await;
        let (leader, term) = members.settled().await;
        let target = leader % count + 1;
        sleep(ELECTION).await;
        *members.machines[&target].sync.lock().unwrap() = sync * MILLISECOND;
        for _ in 0..3 {
            drop(members.nodes[&leader].propose("write".into()));
            sleep(10 * MILLISECOND).await;
        }
        let moved = members.nodes[&leader].transfer_leadership(target).await;
        assert_eq!(moved, Ok(()), "{count} members, syncs of {sync} ms");
        assert_eq!(members.nodes[&target].status().term, term + 1);
        members.close().await;
    }
}

/// A campaign with a shorter log would end the term, and lose.
#[tokio::test(start_paused = true)]
async fn the_target_of_a_transfer_campaigns_only_with_the_last_entry() {
    let (members, [leader, target, _]) = with_syncs([0; 3]).await;
    let old = &members.nodes[&leader];
    let status = members.nodes[&leader].status();
    let last = status.last.map(|last| LogIdRecord::new(LogId { index: last.index + 1, ..last }));
    let vote = Some(VoteRecord::new(&Vote::new_committed(status.term, leader)));
    let request = TransferRequest { vote, to: target, last };
    let transfer = async || {
        let response = old.inner.links.unary(target, Purpose::Control, wire::TRANSFER, request.clone());
        let response: TransferResponse = response.await.unwrap();
        response.refused
    };
    assert_eq!(transfer().await, "the target lacks the leader's last entry");
    assert_eq!(members.settled().await, (leader, status.term));
    let write = async {
        sleep(ELECTION / 2).await;
        drop(old.propose("last".into()));
    };
    assert_eq!(tokio::join!(transfer(), write).0, "");
    assert_eq!(members.leader_but(leader).await, (target, status.term + 1));
    members.close().await;
}

/// Regression: the first request of each new stream of entries needs no sync, and counted as contact with the leader.
#[tokio::test(start_paused = true)]
async fn a_follower_has_no_leader_while_its_disk_hangs() {
    let (members, [leader, hanging, _]) = with_syncs([0, 30_000, 0]).await;
    for tenth in 0..280 {
        members.write(leader).await;
        sleep(ELECTION / 10).await;
        let has_leader = members.nodes[&hanging].status().leader.is_some();
        assert!((50..70).contains(&tenth) || has_leader == (tenth < 50), "after {tenth} tenths");
    }
    *members.machines[&hanging].sync.lock().unwrap() = Duration::ZERO;
    members.write(hanging).await;
    members.close().await;
}

/// The member is alone once the removal is appended, but commits alone only after it has applied the removal.
#[tokio::test(start_paused = true)]
async fn a_member_is_stuck_if_its_disk_hangs_while_its_last_peer_is_removed() {
    let members = Members::open_of(1, |_| {}).await;
    members.write(1).await;
    let node = &members.nodes[&1];
    let member = Member { peer_urls: vec!["2".to_owned()] };
    node.change_membership(Change::AddLearner { id: 2, member }, Bytes::new()).await.unwrap();
    sleep(2 * ELECTION).await;
    *members.machines[&1].sync.lock().unwrap() = 20 * ELECTION;
    let checked = async {
        sleep(ELECTION).await;
        assert!(!node.is_stuck(), "a slow sync is no hang");
        sleep(7 * ELECTION).await;
        assert!(node.is_stuck() && !node.leads_alone());
        *members.machines[&1].sync.lock().unwrap() = Duration::ZERO;
    };
    let (_removed, ()) =
        tokio::join!(node.change_membership(Change::Remove { id: 2 }, Bytes::new()), checked);
    members.write(1).await;
    sleep(ELECTION).await;
    assert!(!node.is_stuck());
    members.close().await;
}

/// Regression: ticks filled openraft's notification queue during a hang, and its core then waited for itself.
#[tokio::test(start_paused = true)]
async fn members_serve_again_after_a_hang_that_outlasts_their_queues() {
    const HANG: u32 = 150_000;
    for syncs in [[HANG; 3], [HANG, 0, 0]] {
        let (members, ids) = with_syncs(syncs).await;
        drop(members.nodes[&ids[0]].propose("write".into()));
        sleep(HANG * MILLISECOND / 2).await;
        members.machines.values().for_each(|machine| *machine.sync.lock().unwrap() = Duration::ZERO);
        sleep(HANG * MILLISECOND / 2).await;
        for id in ids {
            let written = tokio::time::timeout(20 * ELECTION, members.write(id)).await;
            assert!(written.is_ok(), "member {id} of {ids:?} after syncs of {syncs:?} ms");
        }
        members.close().await;
    }
}
