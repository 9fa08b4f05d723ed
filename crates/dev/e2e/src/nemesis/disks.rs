//! Disk faults.

use std::time::Duration;

use super::{FaultTarget, RECOVERY_WRITES, find};
use crate::load::Load;
use crate::{Cluster, SlowSyncs, eventually, incompressible, put};

/// The timeout of a put, after which it is retried.
const PUT_TIMEOUT: Duration = Duration::from_secs(1);

/// Delays each sync of a member by a second. That is twice the default election timeout, so a leader loses
/// its leadership.
pub(super) async fn stall(cluster: &Cluster, target: FaultTarget, hold: Duration) {
    let member = find(cluster, target).await;
    let slow = SlowSyncs::of(cluster[member].process().expect("a member that was found runs"));
    if target == FaultTarget::Leader {
        cluster.leader_other_than(member).await;
    }
    tokio::time::sleep(hold).await;
    eventually("delayed syncs", async || (slow.count() > 1).then_some(())).await;
}

/// A member with a full disk must stop, because it cannot store what it would acknowledge. The others keep
/// serving. With free space it restarts and catches up.
pub(super) async fn fill(cluster: &mut Cluster, load: &Load) {
    let (small, _) = cluster.shape().small_disk.expect("a member with a small disk");
    if !cluster.running().contains(&small) {
        // The member was replaced by one on a large disk.
        return;
    }
    let other = cluster.running().into_iter().find(|other| *other != small).expect("another member");
    let value = incompressible(100_000);
    cluster.small_disk().fill();
    // etcd preallocates space for its log, but not for its data, so it takes some puts until it fails.
    eventually("the end of a member whose disk is full", async || {
        let mut kv = cluster[other].kv();
        drop(tokio::time::timeout(PUT_TIMEOUT, kv.put(put("large", &value))).await);
        cluster[small].ended()
    })
    .await;
    load.goes_on(RECOVERY_WRITES).await;
    cluster.small_disk().make_room();
    cluster[small].kill();
    cluster.launch(small).await;
}

/// A member without its data has forgotten its vote and the entries that it acknowledged, so it must not
/// rejoin with its old ID. After it is removed and added again, it has a new one.
pub(super) async fn wipe(cluster: &mut Cluster, load: &Load) {
    let leader = cluster.leader().await;
    let small = cluster.shape().small_disk.map(|(small, _)| small);
    let followers = cluster.running().into_iter().filter(|other| *other != leader);
    let member =
        followers.into_iter().find(|other| Some(*other) != small).expect("a follower on a large disk");
    let id = cluster.id(member).await;
    cluster[member].kill();
    cluster[member].wipe();
    cluster.begin(member).await;
    let refused = eventually("the end of a wiped member", async || cluster[member].ended()).await;
    assert!(!refused.success(), "{refused}");
    cluster[member].kill();
    load.goes_on(RECOVERY_WRITES).await;
    cluster.dismiss(id).await;
    cluster.admit(member).await;
    assert_ne!(cluster.id(member).await, id);
}
