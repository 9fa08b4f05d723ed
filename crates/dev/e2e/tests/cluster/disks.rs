//! Disk faults.

use crate::e2e::nemesis::{Fault, FaultTarget};
use crate::e2e::{PowerFailures, Shape};
use crate::{HOLD_TIME, faults, under_load};

faults! {
    both;

    /// A member with a full disk must stop, because it cannot store what it would acknowledge. The others
    /// keep serving. With free space it restarts and catches up.
    async fn a_full_disk_stops_only_its_member(cluster, small_disk()) {
        under_load(cluster, async |cluster, load| Fault::FillDisk.inject(cluster, load, HOLD_TIME).await).await;
    }

    /// Each sync on the leader's disk takes a second, twice the election timeout, so another member becomes
    /// leader.
    async fn a_leader_with_slow_syncs_is_replaced(cluster) {
        under_load(cluster, async |cluster, load| Fault::StallDisk(FaultTarget::Leader).inject(cluster, load, HOLD_TIME).await)
            .await;
    }
}

faults! {
    ours;

    /// One member loses power, then all at the same time, repeatedly. Each disk has the synced data and parts
    /// of the rest. The log is truncated often, so that snapshots are written, sent and installed meanwhile.
    async fn power_failures_lose_no_acknowledged_write(cluster, with_power_failures()) {
        under_load(cluster, async |cluster, load| {
            for fault in [Fault::Kill(FaultTarget::Leader), Fault::KillAll, Fault::KillCompacting(FaultTarget::Follower), Fault::KillAll] {
                fault.inject(cluster, load, HOLD_TIME).await;
            }
        })
        .await;
    }
}

fn with_power_failures() -> Shape {
    let power_failures = Some(PowerFailures { early: 30, ..PowerFailures::default() });
    Shape { power_failures, snapshot_count: Some(50), catchup_entries: Some(20), ..Shape::default() }
}

/// A real etcd preallocates 64 MB for each log file.
fn small_disk() -> Shape {
    Shape { small_disk: Some((0, 256 << 20)), ..Shape::default() }
}
