//! Network faults between members.

use std::time::Duration;

use api::etcdserverpb as pb;

use crate::e2e::linear::Violation;
use crate::e2e::load::{Failure, Load, Plan};
use crate::e2e::nemesis::{Fault, FaultTarget};
use crate::e2e::network::{Network, Weather};
use crate::e2e::{self, Cluster, Shape, get, put};
use crate::{HOLD_TIME, SOME, faults, under_load};

/// Partitions a follower with `part` until it has lost its leader, and heals the network. The leader must
/// stay. On a busy machine an unrelated election is possible, but not every time.
async fn leader_stays(cluster: &Cluster, load: &Load, part: impl Fn(&Network, usize)) {
    e2e::eventually("a leader that stays", async || {
        let leader = cluster.leader().await;
        let follower = cluster.follower().await;
        part(cluster.network(), follower);
        load.goes_on(SOME).await;
        e2e::eventually("a follower that has lost its leader", async || {
            let status = cluster[follower].maintenance().status(pb::StatusRequest {}).await.ok()?;
            (status.into_inner().leader == 0).then_some(())
        })
        .await;
        cluster.network().heal();
        // The follower may have been the leader before, or be it now.
        e2e::eventually("a read there", async || cluster[follower].kv().range(get("a")).await.ok()).await;
        (cluster.leader().await == leader).then_some(())
    })
    .await;
}

faults! {
    both;

    /// A partitioned leader is replaced, and returns no stale reads.
    async fn a_partitioned_leader_is_replaced(cluster) {
        under_load(cluster, async |cluster, load| {
            let leader = cluster.leader().await;
            cluster.network().part(3, &[leader]);
            cluster.leader_other_than(leader).await;
            load.goes_on(SOME).await;
            cluster.network().heal();
        })
        .await;
    }

    /// A partitioned member becomes unhealthy, and recovers with the network.
    async fn a_partitioned_member_is_unhealthy(cluster) {
        let follower = cluster.follower().await;
        let health = async |query: &str| {
            e2e::Http::send(&cluster[follower], "GET", &format!("/health{query}"), &[], "").await.status
        };
        cluster.network().part(3, &[follower]);
        e2e::eventually("an unhealthy member", async || (health("").await == 503).then_some(())).await;
        if cluster.target().is_since("3.5", "a serializable health check") {
            assert_eq!(health("?serializable=true").await, 200);
        }
        cluster.network().heal();
        e2e::eventually("a healthy member", async || (health("").await == 200).then_some(())).await;
    }

    /// A partitioned follower does not affect the others, neither while it is away nor when it returns.
    async fn a_partitioned_follower_does_not_affect_the_others(cluster) {
        under_load(cluster, async |cluster, load| {
            leader_stays(cluster, load, |network, follower| network.part(3, &[follower])).await;
        })
        .await;
    }

    /// If all members are partitioned from each other, no write is acknowledged. After that the cluster
    /// recovers.
    async fn without_a_majority_no_write_is_acknowledged(cluster) {
        under_load(cluster, async |cluster, load| {
            cluster.network().set_everywhere(3, Weather::BLOCKED);
            e2e::eventually("no leader", async || cluster.no_leader().await.then_some(())).await;
            let mut before = None;
            for member in cluster.numbers() {
                let mut kv = cluster[member].kv();
                let refused = tokio::time::timeout(Duration::from_millis(700), kv.put(put("a", "b"))).await;
                assert!(!matches!(refused, Ok(Ok(_))), "{refused:?}");
                // Responses that were in transit when the last leader stepped down have arrived by now.
                let now = load.acknowledged_writes();
                assert_eq!(*before.get_or_insert(now), now);
            }
            cluster.network().heal();
        })
        .await;
    }

    /// A leader that receives messages but cannot send any is replaced.
    async fn a_leader_that_cannot_send_is_replaced(cluster) {
        under_load(cluster, async |cluster, load| {
            let leader = cluster.leader().await;
            for other in cluster.numbers().filter(|other| *other != leader) {
                cluster.network().set(leader, other, Weather::BLOCKED);
            }
            cluster.leader_other_than(leader).await;
            load.goes_on(SOME).await;
            cluster.network().heal();
        })
        .await;
    }

    /// A leader that can send but receives nothing cannot commit, and must not prevent the election of
    /// another.
    async fn a_leader_that_receives_nothing_is_replaced(cluster) {
        under_load(cluster, async |cluster, load| {
            let leader = cluster.leader().await;
            for other in cluster.numbers().filter(|other| *other != leader) {
                cluster.network().set(other, leader, Weather::BLOCKED);
            }
            cluster.leader_other_than(leader).await;
            load.goes_on(SOME).await;
            cluster.network().heal();
        })
        .await;
    }

    /// A follower that can send but receives nothing fails its pre-votes, and does not disturb the leader.
    async fn a_follower_that_receives_nothing_does_not_disturb_the_leader(cluster) {
        under_load(cluster, async |cluster, load| {
            leader_stays(cluster, load, |network, follower| {
                for other in (0..3).filter(|other| *other != follower) {
                    network.set(other, follower, Weather::BLOCKED);
                }
            })
            .await;
        })
        .await;
    }

    /// The link between the leader and one follower is blocked; both still reach the third member.
    async fn a_blocked_link_between_leader_and_follower_is_tolerated(cluster) {
        under_load(cluster, async |cluster, load| {
            let leader = cluster.leader().await;
            let follower = cluster.follower().await;
            cluster.network().set_between(leader, follower, Weather::BLOCKED);
            load.goes_on(5 * SOME).await;
            cluster.network().heal();
        })
        .await;
    }

    /// The connections of the leader break repeatedly, some while the link is blocked for a moment.
    async fn a_flapping_link_loses_no_write(cluster) {
        under_load(cluster, async |cluster, load| {
            let leader = cluster.leader().await;
            for round in 0..20 {
                let other = (leader + 1 + round % 2) % 3;
                cluster.network().set_between(leader, other, Weather::BLOCKED);
                cluster.network().cut(leader, other);
                load.goes_on(3).await;
                cluster.network().set_between(leader, other, Weather::FINE);
                load.goes_on(5).await;
            }
        })
        .await;
    }

    /// Members with a latency of 200 ms and packet loss, as between continents.
    async fn slow_and_lossy_links_are_tolerated(cluster, far_apart()) {
        let weather = Weather { delay: Duration::from_millis(200), lost_percent: 5, ..Weather::FINE };
        cluster.network().set_everywhere(3, weather);
        under_load(cluster, async |cluster, load| {
            let leader = cluster.leader().await;
            load.goes_on(SOME / 2).await;
            cluster[leader].kill();
            load.goes_on(SOME / 2).await;
            cluster.launch(leader).await;
            cluster.network().heal();
        })
        .await;
    }

    /// A control test: serializable reads from a partitioned member, recorded as linearizable ones, must be
    /// detected as stale.
    async fn stale_reads_are_detected(cluster) {
        let plan = Plan { takes_past_for_now: true, ..Plan::default() };
        let mut load = Load::start(cluster, &plan);
        load.goes_on(SOME).await;
        let follower = cluster.follower().await;
        cluster.network().part(3, &[follower]);
        load.goes_on(10 * SOME).await;
        cluster.network().heal();
        let judged = load.end(cluster).await.check(cluster).await;
        assert!(matches!(judged, Err(Failure::Linear(Violation::Stale { .. }))), "{judged:?}");
    }
}

faults! {
    ours;

    /// A leader whose peer port is blocked can reach the others and receives their responses, but not the
    /// writes and reads that they forward. They must elect another leader. A real etcd may keep the old one
    /// for long: its heartbeats arrive on connections that the leader opens. The long election timeout
    /// prevents an unrelated election on a busy machine.
    async fn a_leader_with_a_blocked_peer_port_is_replaced(cluster, Shape::calm()) {
        under_load(cluster, async |cluster, load| {
            Fault::BlockPort(FaultTarget::Leader).inject(cluster, load, HOLD_TIME).await;
        })
        .await;
    }

    /// A follower whose peer port is blocked gets the entries over the connections that it opens.
    async fn a_follower_with_a_blocked_peer_port_makes_a_majority(cluster) {
        under_load(cluster, async |cluster, load| {
            let leader = cluster.leader().await;
            let blocked = cluster.follower().await;
            let other = 3 - leader - blocked;
            cluster.network().block_port(3, blocked);
            cluster[other].kill();
            load.goes_on(SOME).await;
            cluster.network().heal();
            cluster.launch(other).await;
        })
        .await;
    }

    /// A write that a follower forwarded was delayed in the network, and took effect long after its client
    /// had timed out. A real etcd does this.
    async fn a_write_that_reaches_the_leader_after_its_timeout_has_no_effect(cluster, Shape::calm()) {
        let leader = cluster.leader().await;
        let follower = cluster.follower().await;
        cluster.network().set(follower, leader, Weather::BLOCKED);
        let mut late = tonic::Request::new(put("a", "too late"));
        late.set_timeout(Duration::from_millis(200));
        cluster[follower].kv().put(late).await.unwrap_err();
        for _ in 0..10 {
            cluster[leader].kv().put(put("a", "newer")).await.unwrap();
        }
        cluster.network().heal();
        // This write takes the same path and arrives after the delayed one.
        e2e::eventually("a write", async || cluster[follower].kv().put(put("b", "after")).await.ok()).await;
        let found = cluster[leader].kv().range(get("a")).await.unwrap().into_inner();
        assert_eq!(e2e::pairs(&found.kvs), ["a=newer"]);
    }
}

/// The default intervals: the response to a heartbeat takes more than four of them.
fn far_apart() -> Shape {
    Shape { heartbeat: Duration::from_millis(100), election: Duration::from_millis(1000), ..Shape::default() }
}

faults! {
    both;

    /// A leader whose port refuses connections is replaced while it still serves its clients. They read nothing
    /// stale, and their leases do not end early.
    async fn a_running_leader_that_looks_dead_is_replaced_without_harm(cluster) {
        under_load(cluster, async |cluster, load| {
            Fault::FeignDeath.inject(cluster, load, Duration::from_secs(1)).await;
        })
        .await;
    }

    /// Regression: clients that left while their puts were in flight crashed the member.
    async fn clients_that_give_up_in_masses_end_no_member(cluster) {
        under_load(cluster, async |cluster, load| {
            for target in [FaultTarget::Leader, FaultTarget::Follower] {
                Fault::Disconnect(target).inject(cluster, load, Duration::from_secs(1)).await;
            }
        })
        .await;
    }
}
