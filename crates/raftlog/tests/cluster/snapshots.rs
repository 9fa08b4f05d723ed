//! Snapshots for members that the log can no longer bring up to date.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use raftlog::Change;

use crate::cluster::{Cluster, applied, soon};
use crate::journal::HUGE;

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_far_behind_receives_a_snapshot_and_then_entries() {
    let mut cluster = Cluster::start_with(3, 20).await;
    let leader = cluster.leader().await;
    let slow = leader % 3 + 1;
    let node = cluster.node(leader);
    cluster.stop(slow).await;
    for n in 0..200u64 {
        soon("a proposal", node.propose(n.to_string().into())).await.unwrap();
    }
    assert!(node.status().purged.is_some_and(|purged| purged.index > 50), "{:?}", node.status());
    cluster.open(slow).await;
    let last = soon("a proposal", node.propose("last".into())).await.unwrap();
    applied(&cluster.node(slow), last.index).await;
    assert_eq!(cluster.data(slow), cluster.data(leader));
    let receiver = cluster.node(slow);
    let counted = async {
        let arrived = || {
            let sent = node.metrics().peers[&slow].snapshots_sent.clone();
            let received = receiver.metrics().peers[&leader].snapshots_received.clone();
            [sent, received].iter().all(|snapshots| snapshots.took.count() > 0 && snapshots.under_way == 0)
        };
        while receiver.metrics().snapshots_installed == 0 || !arrived() {
            tokio::task::yield_now().await;
        }
    };
    soon("counting it", counted).await;
    assert!(receiver.snapshot_bytes_received() > 0 && node.snapshot_bytes_received() == 0);
    let peer = node.metrics().peers[&slow].clone();
    assert!(peer.disconnects > 0 && peer.failures > 0, "{peer:?}");
    // No snapshot is written for an unreachable member.
    assert_eq!(peer.snapshots_sent.failures, 0);
    for id in [leader, slow] {
        let files = cluster.at(id).dir.path().join("snapshot");
        let cleared = async {
            while files.read_dir().is_ok_and(|mut left| left.next().is_some()) {
                tokio::task::yield_now().await;
            }
        };
        soon("clearing up", cleared).await;
    }
    // The member also restarts from its own disk.
    cluster.stop(slow).await;
    cluster.open(slow).await;
    let last = soon("a proposal", node.propose("once more".into())).await.unwrap();
    applied(&cluster.node(slow), last.index).await;
    assert_eq!(cluster.data(slow), cluster.data(leader));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_above_its_limit_keeps_its_newest_entries_and_an_absent_member_catches_up() {
    let mut cluster = Cluster::start_with(3, 10_000).await;
    let leader = cluster.leader().await;
    let absent = leader % 3 + 1;
    let node = cluster.node(leader);
    cluster.stop(absent).await;
    // These 256 KiB do not compress.
    let hasher = RandomState::new();
    let data: Bytes = (0..32 << 10).flat_map(|word: u32| hasher.hash_one(word).to_le_bytes()).collect();
    for _ in 0..80 {
        soon("a proposal", node.propose(data.clone())).await.unwrap();
    }
    let newest = soon("a proposal", node.propose("in no table file".into())).await.unwrap();
    node.limit_log(24 << 20).await.unwrap();
    assert_eq!(node.status().purged, None);
    let purging = async {
        while node.status().purged.is_none_or(|purged| purged.index < 8) {
            node.limit_log(12 << 20).await.unwrap();
            tokio::task::yield_now().await;
        }
    };
    soon("the purge", purging).await;
    assert!(node.status().purged < Some(newest), "{:?}", node.status());
    cluster.open(absent).await;
    let last = soon("a proposal", node.propose("last".into())).await.unwrap();
    applied(&cluster.node(absent), last.index).await;
    assert_eq!(cluster.data(absent).len(), cluster.data(leader).len());
    cluster.shutdown().await;
}

/// Regression: the leader kept its whole log for a member that responded, but had no room for its snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_not_kept_for_a_member_that_refuses_its_snapshot() {
    let mut cluster = Cluster::start_with(3, 10_000).await;
    let leader = cluster.leader().await;
    let full = leader % 3 + 1;
    let node = cluster.node(leader);
    cluster.stop(full).await;
    let hasher = RandomState::new();
    let data: Bytes = (0..32 << 10).flat_map(|word: u32| hasher.hash_one(word).to_le_bytes()).collect();
    let write_and_purge = async || {
        let first = node.propose(HUGE.into()).await.unwrap();
        for _ in 0..24 {
            node.propose(data.clone()).await.unwrap();
        }
        while node.status().purged < Some(first) {
            node.limit_log(1 << 20).await.unwrap();
            tokio::task::yield_now().await;
        }
    };
    soon("a purge", write_and_purge()).await;
    cluster.open(full).await;
    let refused = async {
        while cluster.node(full).snapshot_missing_bytes() == 0 {
            tokio::task::yield_now().await;
        }
    };
    soon("a refusal", refused).await;
    soon("another purge", write_and_purge()).await;
    cluster.shutdown().await;
}

/// The member answers pings, so the connection is fine, but the files are not read.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_is_not_read_times_out_and_is_sent_again() {
    let mut cluster = Cluster::start_with(3, 20).await;
    let leader = cluster.leader().await;
    let slow = leader % 3 + 1;
    let node = cluster.node(leader);
    cluster.stop(slow).await;
    // The data is much larger than all network buffers.
    let data = Bytes::from(vec![7; 64 << 10]);
    for _ in 0..200 {
        soon("a proposal", node.propose(data.clone())).await.unwrap();
    }
    assert!(node.status().purged.is_some_and(|purged| purged.index > 50), "{:?}", node.status());
    let term = node.leadership().borrow().term;
    cluster.at(slow).listener.deaf.store(1, Ordering::SeqCst);
    cluster.open(slow).await;
    let last = soon("a proposal", node.propose("last".into())).await.unwrap();
    applied(&cluster.node(slow), last.index).await;
    assert_eq!(cluster.at(slow).listener.deaf.load(Ordering::SeqCst), 0, "the first snapshot was read");
    let failures = node.metrics().peers[&slow].snapshots_sent.failures;
    let has_new_term = cluster.node(slow).leadership().borrow().term > term;
    assert!(failures > 0 || has_new_term, "the first snapshot has not timed out");
    assert_eq!(cluster.data(slow).len(), cluster.data(leader).len());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_snapshot_of_a_new_leader_replaces_that_of_a_silent_one() {
    let mut cluster = Cluster::start_with(3, 20).await;
    let leader = cluster.leader().await;
    let slow = leader % 3 + 1;
    let next = (leader + 1) % 3 + 1;
    cluster.stop(slow).await;
    while [leader, next].iter().any(|id| cluster.node(*id).status().purged.is_none_or(|upto| upto.index < 50))
    {
        soon("a proposal", cluster.node(leader).propose("entry".into())).await.unwrap();
    }
    cluster.at(slow).listener.silent.store(1, Ordering::SeqCst);
    cluster.open(slow).await;
    let receiver = cluster.node(slow);
    let begun = async {
        while receiver.metrics().peers.values().all(|peer| peer.snapshots_received.under_way == 0) {
            tokio::task::yield_now().await;
        }
    };
    soon("the first transfer", begun).await;
    cluster.stop(leader).await;
    applied(&receiver, 50).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_files_for_a_member_that_has_stopped_are_deleted() {
    let mut cluster = Cluster::start_with(1, 20).await;
    cluster.leader().await;
    let node = cluster.node(1);
    while node.status().purged.is_none() {
        soon("a proposal", node.propose("entry".into())).await.unwrap();
    }
    let member = cluster.site(2).await;
    let deaf = Arc::clone(&cluster.at(2).listener.deaf);
    deaf.store(1, Ordering::SeqCst);
    soon("adding", node.change_membership(Change::AddLearner { id: 2, member }, Bytes::new())).await.unwrap();
    cluster.open(2).await;
    let begun = async {
        while deaf.load(Ordering::SeqCst) > 0 {
            tokio::task::yield_now().await;
        }
    };
    soon("the transfer", begun).await;
    let files = cluster.at(1).dir.path().join("snapshot");
    assert_eq!(files.read_dir().unwrap().count(), 1);
    cluster.stop(2).await;
    let cleared = async {
        while files.read_dir().unwrap().count() > 0 {
            tokio::task::yield_now().await;
        }
    };
    soon("clearing up", cleared).await;
    cluster.shutdown().await;
}

/// There is only one voter, so the leader stays the same: a snapshot from another sender would start over.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_sent_once_although_its_transfer_and_its_installation_are_interrupted() {
    let mut cluster = Cluster::start_with(1, 20).await;
    cluster.leader().await;
    let node = cluster.node(1);
    let data = Bytes::from(vec![7; 32 << 10]);
    let size = 200 * data.len();
    for _ in 0..200 {
        soon("a proposal", node.propose(data.clone())).await.unwrap();
    }
    let purged = async {
        while node.status().purged.is_none_or(|purged| purged.index < 50) {
            tokio::task::yield_now().await;
        }
    };
    soon("shortening the log", purged).await;
    let member = cluster.site(2).await;
    let listener = &cluster.at(2).listener;
    listener.torn.store(size / 2, Ordering::SeqCst);
    listener.lost.store(1, Ordering::SeqCst);
    let arrived = Arc::clone(&listener.arrived);
    soon("adding", node.change_membership(Change::AddLearner { id: 2, member }, Bytes::new())).await.unwrap();
    cluster.open(2).await;
    let last = soon("a proposal", node.propose("last".into())).await.unwrap();
    applied(&cluster.node(2), last.index).await;
    assert_eq!(cluster.data(2).len(), cluster.data(1).len());
    // The snapshot may contain the last entry. This one is sent only when the transfer has ended.
    let next = soon("a proposal", node.propose("next".into())).await.unwrap();
    applied(&cluster.node(2), next.index).await;
    assert!(node.metrics().peers[&2].snapshots_sent.failures > 1, "the transfer was not interrupted");
    // Only the chunk during which the transfer was interrupted is sent twice.
    let arrived = arrived.load(Ordering::SeqCst);
    assert!((size..size * 5 / 4).contains(&arrived), "{arrived} bytes have arrived of {size}");
    cluster.shutdown().await;
}

/// openraft keeps the log for a member while it sends entries to it. Without a limit the log would grow
/// forever.
#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_not_kept_for_a_member_that_cannot_keep_up() {
    let mut cluster = Cluster::start_with(3, 100).await;
    let leader = cluster.leader().await;
    let slow = leader % 3 + 1;
    let node = cluster.node(leader);
    let first = soon("a proposal", node.propose("first".into())).await.unwrap();
    applied(&cluster.node(slow), first.index).await;
    cluster.cuts.slow(Some(slow));
    let data = Bytes::from(vec![7; 16 << 10]);
    let mut written = 0;
    // This ends with the first purge beyond the slow member. Later ones wait for the transfer of its snapshot.
    while node.status().purged <= cluster.node(slow).status().last {
        assert!(written < 20_000, "{:?}", node.status());
        let proposals: Vec<_> = (0..50).map(|_| node.propose(data.clone())).collect();
        for proposal in proposals {
            soon("a proposal", proposal).await.unwrap();
        }
        written += 50;
    }
    // The snapshot is as large as all written data, and need not be slow as well.
    cluster.cuts.slow(None);
    let last = soon("a proposal", node.propose("last".into())).await.unwrap();
    applied(&cluster.node(slow), last.index).await;
    // The member needs no snapshot if the purged entries were already on their way to it.
    assert!(cluster.data(slow) == cluster.data(leader));
    cluster.shutdown().await;
}
