//! Elections, failover and leader transfer.

use bytes::Bytes;
use raftlog::TransferError;

use crate::cluster::network::Cuts;
use crate::cluster::{Cluster, ELECTION, applied, soon};

/// Waits for a leader that leads for three election timeouts after `harm`, which must not cost it the
/// leadership. On a busy machine another member may still be elected sometimes.
async fn leads_on(cluster: &mut Cluster, harm: impl Fn()) -> u64 {
    let led_on = async {
        loop {
            let leader = cluster.leader().await;
            harm();
            let mut leadership = cluster.node(leader).leadership();
            let lost = leadership.wait_for(|leadership| !leadership.is_leader);
            if tokio::time::timeout(ELECTION * 3, lost).await.is_err() {
                return leader;
            }
        }
    };
    soon("a leader that stays", led_on).await
}

/// openraft sends one heartbeat at a time, and expects a vote within a fifth of an election timeout.
#[tokio::test(flavor = "multi_thread")]
async fn members_with_high_latency_keep_their_leader() {
    let cuts = Cuts::default();
    cuts.delay(ELECTION / 8);
    let mut cluster = Cluster::start_on(cuts, 3, 100_000).await;
    cluster.leader().await;
    let mut last = None;
    for round in 0..5u64 {
        let node = cluster.node(round % 3 + 1);
        let index = soon("a read index", node.read_index()).await.unwrap();
        assert!(Some(index) >= last, "{index} does not cover {last:?}");
        last = Some(soon("a proposal", node.propose(round.to_string().into())).await.unwrap().index);
    }
    // There are only heartbeats now. Their round trips take longer than the heartbeat interval, and longer
    // than openraft expects for a vote.
    leads_on(&mut cluster, || {}).await;
    cluster.shutdown().await;
}

/// A lost packet delays everything on its connection, including the current heartbeat.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_keeps_leading_when_its_connections_stall() {
    let cuts = Cuts::default();
    let mut cluster = Cluster::start_on(cuts.clone(), 3, 100_000).await;
    let leader = cluster.leader().await;
    soon("a proposal", cluster.node(leader).propose("before".into())).await.unwrap();
    let leader = leads_on(&mut cluster, || cuts.stall()).await;
    // The connection for entries has also been detected as dead.
    soon("a proposal", cluster.node(leader).propose("after".into())).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_leader_is_replaced_and_catches_up_when_it_comes_back() {
    let mut cluster = Cluster::start(3).await;
    let old = cluster.leader().await;
    let first = soon("a proposal", cluster.node(old).propose("before".into())).await.unwrap();
    cluster.stop(old).await;
    let new = cluster.leader().await;
    assert_ne!(old, new);
    let second = soon("a proposal", cluster.node(new).propose("after".into())).await.unwrap();
    assert!(second.term > first.term);
    cluster.open(old).await;
    applied(&cluster.node(old), second.index).await;
    assert_eq!(cluster.data(old), ["before", "after"]);
    cluster.shutdown().await;
}

/// Without `early_election`, a distant leader has a whole election timeout to respond.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_early_election_a_restarted_voter_waits_for_its_election_timeout() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    let begun = tokio::time::Instant::now();
    for id in 1..=3 {
        cluster.open_with(id, |config| config.early_election = false).await;
    }
    cluster.leader().await;
    assert!(begun.elapsed() >= ELECTION, "{:?}", begun.elapsed());
    cluster.shutdown().await;
}

/// openraft keeps reporting a leader that has lost its quorum, and on a follower one that is silent.
#[tokio::test(flavor = "multi_thread")]
async fn disconnected_leaders_and_followers_report_that_there_is_no_leader() {
    let mut cluster = Cluster::start(3).await;
    let old = cluster.leader().await;
    cluster.cuts.isolate(old, 1..=3);
    let mut leadership = cluster.node(old).leadership();
    soon("noticing", leadership.wait_for(|l| l.leader.is_none() && !l.is_leader)).await.unwrap();
    let others: Vec<u64> = (1..=3).filter(|&id| id != old).collect();
    let new = cluster.leader_of(&others).await;
    let position = soon("a proposal", cluster.node(new).propose("majority".into())).await.unwrap();
    assert_eq!(cluster.data(old), Vec::<Bytes>::new());
    cluster.cuts.heal();
    applied(&cluster.node(old), position.index).await;
    assert_eq!(cluster.data(old), ["majority"]);

    let follower = cluster.leader().await % 3 + 1;
    let mut leadership = cluster.node(follower).leadership();
    soon("hearing the leader", leadership.wait_for(|l| l.leader.is_some())).await.unwrap();
    cluster.cuts.isolate(follower, 1..=3);
    soon("noticing its silence", leadership.wait_for(|l| l.leader.is_none())).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_only_transferred_to_a_live_voter() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let target = leader % 3 + 1;
    let node = cluster.node(leader);
    soon("a proposal", node.propose("x".into())).await.unwrap();
    let unknown = node.transfer_leadership(9).await;
    assert!(matches!(unknown, Err(TransferError::Unfit { to: 9, .. })), "{unknown:?}");
    // The first heartbeats may not have been answered yet.
    let moved = async {
        while let Err(TransferError::Unfit { .. }) = node.transfer_leadership(target).await {
            tokio::task::yield_now().await;
        }
    };
    soon("the transfer", moved).await;
    assert_eq!(cluster.leader().await, target);
    let refused = node.transfer_leadership(leader).await;
    assert_eq!(refused, Err(TransferError::NotLeader));
    soon("a proposal", node.propose("through the new leader".into())).await.unwrap();

    // openraft would stop the writes and wait for the target.
    let node = cluster.node(target);
    let dead = target % 3 + 1;
    cluster.stop(dead).await;
    let silence = async {
        while node.progress()[&dead].acknowledged.is_some_and(|age| age <= ELECTION / 2) {
            tokio::task::yield_now().await;
        }
    };
    soon("its silence", silence).await;
    let refused = node.transfer_leadership(dead).await;
    assert_eq!(refused, Err(TransferError::Unfit { to: dead, reason: "it did not respond recently" }));
    soon("a proposal", cluster.node(target).propose("and it leads on".into())).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_without_a_link_to_the_leader_gets_a_leader_that_it_reaches() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let missed = leader % 3 + 1;
    let third = (leader + 1) % 3 + 1;
    cluster.cuts.isolate(leader, [missed]);
    let mut leadership = cluster.node(missed).leadership();
    soon("the transfer", leadership.wait_for(|l| l.leader == Some(third))).await.unwrap();
    soon("a proposal", cluster.node(missed).propose("served again".into())).await.unwrap();
    cluster.shutdown().await;
}
