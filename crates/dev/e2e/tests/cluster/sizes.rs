//! Clusters of one and of five members.

use std::time::Duration;

use api::etcdserverpb::LeaseGrantRequest;

use crate::e2e::nemesis::{Fault, FaultTarget};
use crate::e2e::{Member, PowerFailures, Shape, eventually};
use crate::processes::replace_the_leader;
use crate::{HOLD_TIME, SOME, faults, under_load};

faults! {
    both;

    /// A single member reads without a read index, and acknowledges a write as soon as its log is synced.
    async fn a_single_member_is_linearizable(cluster, alone()) {
        under_load(cluster, async |_, load| load.goes_on(10 * SOME).await).await;
    }

    /// A single member has the only copy of the acknowledged writes.
    async fn a_killed_single_member_loses_no_write(cluster, alone()) {
        under_load(cluster, async |cluster, load| {
            for _ in 0..3 {
                Fault::Kill(FaultTarget::Leader).inject(cluster, load, HOLD_TIME).await;
            }
        })
        .await;
    }

    /// The leader of five members with peer TLS is killed, another takes over, and the old one returns.
    async fn a_killed_leader_of_five_loses_no_write(cluster, five_by_tls()) {
        under_load(cluster, replace_the_leader).await;
    }
}

faults! {
    ours;

    /// Regression: its timers woke it a hundred times a second. One timer of 100 ms causes twenty wakeups a second.
    async fn an_idle_single_member_sleeps(cluster, alone()) {
        expect_sleep(&cluster[0]).await;
    }

    /// Regression: with less than 1 GiB to spare, it checked its disk twenty times a second.
    async fn an_idle_single_member_sleeps_on_a_small_disk(cluster, Shape { small_disk: Some((0, 512 << 20)), ..alone() }) {
        expect_sleep(&cluster[0]).await;
    }

    /// There is no other copy, so everything that clients and watchers received must be synced.
    async fn power_failures_of_a_single_member_lose_no_write(cluster, alone_with_power_failures()) {
        under_load(cluster, async |cluster, load| {
            for _ in 0..3 {
                Fault::Kill(FaultTarget::Leader).inject(cluster, load, HOLD_TIME).await;
            }
        })
        .await;
    }
}

async fn expect_sleep(member: &Member) {
    member.lease().lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap();
    // The start's background work may still run.
    eventually("five quiet seconds", async || {
        let before = member.sleeps()?;
        tokio::time::sleep(Duration::from_secs(5)).await;
        (member.sleeps()?.checked_sub(before)? <= 5 * 15).then_some(())
    })
    .await;
}

fn alone() -> Shape {
    Shape { members: 1, ..Shape::default() }
}

fn alone_with_power_failures() -> Shape {
    Shape { power_failures: Some(PowerFailures { early: 30, ..PowerFailures::default() }), ..alone() }
}

/// Five members need much CPU time on a small machine, so they use the default intervals.
pub(crate) fn five_by_tls() -> Shape {
    Shape {
        members: 5,
        heartbeat: Duration::from_millis(100),
        election: Duration::from_secs(1),
        peer_tls: true,
        ..Shape::default()
    }
}
