//! Process faults.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use futures_util::future::{join_all, select_all};

use crate::e2e::load::{Load, Plan};
use crate::e2e::nemesis::{Fault, FaultTarget, WRONG_TIMES};
use crate::e2e::{Cluster, Http, Shape, Target, Watcher, eventually, prefix_end, put, revision};
use crate::{HOLD_TIME, SOME, faults, under_load};

/// More entries than a real etcd keeps after a snapshot, which are 5000.
const MORE_THAN_THE_LOG: u64 = 6000;
/// The same for etcd-rs with [`cut_often`].
const MORE_THAN_OURS: u64 = 250;

/// Puts until the log has grown by this many entries: concurrent puts may share one. Retries puts that fail in
/// an election. Returns the revisions of the puts.
async fn put_often(cluster: &Cluster, through: usize, entries: u64) -> Vec<i64> {
    let mut revisions = Vec::new();
    let mut maintenance = cluster[through].maintenance();
    let mut end = async || maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner().raft_index;
    let enough = end().await + entries;
    // etcd-rs packs concurrent puts into one entry.
    let at_once = if cluster.target() == Target::Real { 50 } else { 4 };
    while end().await < enough {
        let again = |number| {
            let request = put(&format!("often/{number}"), "again");
            eventually("a put", async move || cluster[through].kv().put(request.clone()).await.ok())
        };
        for answer in join_all((0..at_once).map(again)).await {
            revisions.push(revision(answer.into_inner().header.as_ref()));
        }
    }
    revisions.sort_unstable();
    revisions
}

/// The time until one of these members acknowledges a put.
async fn until_a_put(cluster: &Cluster, members: &[usize]) -> Duration {
    let begun = Instant::now();
    let through = |member: &usize| {
        let mut clients = [cluster[*member].kv()];
        Box::pin(async move {
            loop {
                let asked = clients[0].put(put("after", "it"));
                if let Ok(Ok(_)) = tokio::time::timeout(Duration::from_millis(250), asked).await {
                    return;
                }
            }
        })
    };
    select_all(members.iter().map(through)).await;
    begun.elapsed()
}

faults! {
    both;

    /// A control test without faults.
    async fn a_healthy_cluster_is_linearizable(cluster) {
        under_load(cluster, async |_, load| load.goes_on(10 * SOME).await).await;
    }

    /// Compactions and defragmentations must not lose watch events or change responses, and members that are
    /// killed during them must end with the same hashes. Meanwhile abandoned leases expire, and none too
    /// early.
    async fn compactions_under_load_lose_no_events(cluster) {
        let mut load = Load::start(cluster, &Plan { abandons: true, ..Plan::default() });
        load.goes_on(SOME).await;
        for _ in 0..2 {
            for target in [FaultTarget::Leader, FaultTarget::Follower] {
                for fault in [Fault::Compact(target), Fault::Defragment(target), Fault::KillCompacting(target)] {
                    fault.inject(cluster, &load, HOLD_TIME).await;
                }
            }
        }
        load.end(cluster).await.holds(cluster).await;
    }

    /// The leader is killed, another member takes over, and the old one returns.
    async fn a_killed_leader_loses_no_write(cluster) {
        under_load(cluster, replace_the_leader).await;
    }

    /// A member that was down receives the missing entries from the log.
    async fn a_killed_follower_catches_up_from_the_log(cluster) {
        under_load(cluster, async |cluster, load| {
            let follower = cluster.follower().await;
            cluster[follower].kill();
            load.goes_on(SOME).await;
            cluster.launch(follower).await;
        })
        .await;
    }

    /// A member without a leader kept the writes of clients that had timed out, and proposed them up to ten
    /// seconds later, over newer writes.
    async fn a_write_that_timed_out_without_a_leader_has_no_effect(cluster) {
        under_load(cluster, async |cluster, load| {
            for target in [FaultTarget::Follower, FaultTarget::Leader] {
                Fault::Strand(target).inject(cluster, load, HOLD_TIME).await;
            }
        })
        .await;
    }

    /// All members are restarted in turn, and no request of a client with failover fails.
    async fn a_rolling_restart_fails_no_request(cluster) {
        under_load(cluster, async |cluster, load| Fault::RestartAll.inject(cluster, load, HOLD_TIME).await).await;
    }

    /// From the death of the leader to the next acknowledged write takes at most two election timeouts,
    /// unless the machine is busy or the vote is split. So the test repeats until one attempt is fast enough.
    /// It prints the times.
    async fn a_dead_leader_is_replaced_within_two_election_timeouts(cluster, Shape { election: Duration::from_secs(1), ..Shape::default() }) {
        eventually("a leader that is replaced in two election timeouts", async || {
            let leader = cluster.leader().await;
            cluster[leader].kill();
            let others: Vec<usize> = cluster.numbers().filter(|other| *other != leader).collect();
            let took = until_a_put(cluster, &others).await;
            #[expect(clippy::print_stdout, reason = "a figure that is worth knowing")]
            {
                println!("{:?}: the next write was acknowledged after {} ms", cluster.target(), took.as_millis());
            }
            cluster.launch(leader).await;
            (took <= 2 * cluster.shape().election).then_some(())
        })
        .await;
    }
}

faults! {
    both;

    /// etcd #20418: a leader that had been suspended returned stale reads. A suspended leader is replaced,
    /// and must notice that when it continues.
    async fn a_suspended_leader_returns_no_stale_reads(cluster) {
        under_load(cluster, async |cluster, load| {
            let leader = cluster.leader().await;
            cluster[leader].signal("STOP");
            cluster.leader_other_than(leader).await;
            load.goes_on(SOME).await;
            cluster[leader].signal("CONT");
        })
        .await;
    }

    /// A member that was down for too long receives a snapshot, because the log was truncated meanwhile.
    async fn a_killed_follower_catches_up_from_a_snapshot(cluster, cut_often()) {
        under_load(cluster, async |cluster, load| {
            let follower = cluster.follower().await;
            cluster[follower].kill();
            let entries = if cluster.target() == Target::Real { MORE_THAN_THE_LOG } else { MORE_THAN_OURS };
            put_often(cluster, cluster.leader().await, entries).await;
            load.goes_on(SOME).await;
            let before = snapshots(cluster, follower);
            cluster.launch(follower).await;
            // The member may serve requests before it has installed the snapshot.
            let got = async || (snapshots(cluster, follower) > before).then_some(());
            eventually("a snapshot", got).await;
        })
        .await;
    }
}

faults! {
    ours;

    /// The followers waited for an election timeout, although a dead process refuses connections at once.
    async fn a_killed_leader_is_replaced_without_an_election_timeout(cluster, Shape { election: Duration::from_secs(10), ..Shape::default() }) {
        let leader = cluster.leader().await;
        cluster[leader].kill();
        let others: Vec<usize> = cluster.numbers().filter(|other| *other != leader).collect();
        let took = until_a_put(cluster, &others).await;
        assert!(took < cluster.shape().election, "{took:?}");
    }

    /// The wall clocks of the members are changed, and a leader takes over while they are wrong. Leases and
    /// elections use the monotonic clock.
    async fn wrong_wall_clocks_have_no_effect(cluster, Shape { clocks: true, ..Shape::default() }) {
        under_load(cluster, async |cluster, load| {
            for wrong in WRONG_TIMES {
                let mut leases = cluster[cluster.leader().await].lease();
                let mut ids = [0; 2];
                for (id, ttl) in ids.iter_mut().zip([1, 3600]) {
                    let granted = leases.lease_grant(pb::LeaseGrantRequest { ttl, id: 0 }).await.unwrap();
                    *id = granted.into_inner().id;
                }
                cluster.set_clocks(&[wrong]);
                let mut left = async |id| {
                    let asked = pb::LeaseTimeToLiveRequest { id, keys: false };
                    leases.lease_time_to_live(asked).await.unwrap().into_inner().ttl
                };
                eventually("the expiry of a lease", async || (left(ids[0]).await < 0).then_some(())).await;
                assert!(left(ids[1]).await > 3000, "the lease of an hour has not expired");
            }
            cluster.set_clocks(&WRONG_TIMES);
            replace_the_leader(cluster, load).await;
            // A day ahead, and a year behind.
            for member in [0, 1] {
                let log = std::fs::read_to_string(cluster[member].log()).unwrap();
                let times = log.lines().filter_map(|line| line.split_once(r#""ts":""#)).map(|(_, rest)| &rest[..10]);
                let days: BTreeSet<_> = times.collect();
                assert!(days.len() > 1, "{days:?}");
            }
        })
        .await;
    }

    /// etcd #15271: a watch on a member that installed a snapshot repeated events. etcd #18055: a second
    /// snapshot right after the first stopped the member. The test does not run with a real etcd, because it
    /// does not truncate its log for a while after it has sent a snapshot.
    async fn a_watch_continues_after_its_member_installed_snapshots(cluster, cut_often()) {
        under_load(cluster, async |cluster, _| {
            let follower = cluster.follower().await;
            keep_watches(cluster, follower).await;
            let often = pb::WatchCreateRequest {
                key: "often/".into(),
                range_end: prefix_end("often/"),
                ..Default::default()
            };
            let (mut watcher, _) = Watcher::open(&cluster[follower], often).await;
            let mut expected = Vec::new();
            for _ in 0..2 {
                cluster.network().part(3, &[follower]);
                expected.extend(put_often(cluster, cluster.leader_other_than(follower).await, MORE_THAN_OURS).await);
                catches_up_from_a_snapshot(cluster, follower).await;
                // The leader keeps its log until the member has caught up after the snapshot, too.
                expected.extend(put_often(cluster, follower, 20).await);
            }
            let mut revisions = Vec::new();
            while revisions.last() < expected.last() {
                let response = watcher.next().await;
                assert!(!response.canceled, "{response:?}");
                revisions.extend(response.events.into_iter().filter_map(|event| event.kv).map(|kv| kv.mod_revision));
            }
            assert!(revisions.is_sorted_by(|one, next| one < next), "each once, and in order");
            assert!(expected.iter().all(|put| revisions.binary_search(put).is_ok()), "every acknowledged put");
            let metrics = Http::send(&cluster[follower], "GET", "/metrics", &[], "").await.body().await;
            let mut arrived = metrics.lines().filter(|line| line.starts_with("etcd_network_snapshot_receive_success{From="));
            assert!(arrived.any(|line| !line.ends_with(" 0")), "{metrics}");
        })
        .await;
    }

    /// etcd #20221: a watch from a revision that its member had not reached received older progress
    /// responses, and older events once the member had installed a snapshot. The real etcd used here still
    /// has this bug. Of the two start revisions, the other members have reached one, and no member the other.
    async fn a_watch_from_a_future_revision_receives_no_older_events(cluster, cut_often()) {
        let follower = cluster.follower().await;
        cluster.network().part(3, &[follower]);
        let puts = put_often(cluster, cluster.leader_other_than(follower).await, MORE_THAN_OURS).await;
        let reached = puts[puts.len() - 1];
        let mut watchers = Vec::new();
        for start in [reached - 100, reached + 100] {
            let often = pb::WatchCreateRequest {
                key: "often/".into(),
                range_end: prefix_end("often/"),
                start_revision: start,
                ..Default::default()
            };
            let (watcher, created) = Watcher::open(&cluster[follower], often).await;
            assert!(revision(created.header.as_ref()) < start, "the member is partitioned");
            watcher.progress().await;
            watchers.push((start, watcher));
        }
        catches_up_from_a_snapshot(cluster, follower).await;
        let puts = put_often(cluster, cluster.leader().await, 200).await;
        let last = puts[puts.len() - 1];
        for (start, mut watcher) in watchers {
            let mut revisions = Vec::new();
            while revisions.last().is_none_or(|seen| *seen < last) {
                let response = watcher.next().await;
                assert!(!response.canceled && revision(response.header.as_ref()) >= start, "{response:?}");
                revisions.extend(response.events.into_iter().filter_map(|event| event.kv).map(|kv| kv.mod_revision));
            }
            // There are no other writes.
            assert_eq!(revisions, (start..=last).collect::<Vec<_>>());
        }
    }
}

/// Kills the leader, and restarts it when another member has taken over.
pub(crate) async fn replace_the_leader(cluster: &mut Cluster, load: &Load) {
    let leader = cluster.leader().await;
    cluster[leader].kill();
    cluster.leader_other_than(leader).await;
    load.goes_on(SOME).await;
    cluster.launch(leader).await;
}

/// Restarts a member so that its watches outlast a partition, which may be long on a slow machine.
pub(crate) async fn keep_watches(cluster: &mut Cluster, member: usize) {
    cluster[member].stop("TERM").await;
    cluster[member].add_flags(["--watch-leaderless-timeout=0".to_owned()]);
    cluster.launch(member).await;
}

/// Reconnects a member that was partitioned for longer than the others keep their log, and waits until it has
/// installed a snapshot.
pub(crate) async fn catches_up_from_a_snapshot(cluster: &Cluster, member: usize) {
    let before = snapshots(cluster, member);
    // Otherwise the data held on the links could contain all missing entries.
    for other in cluster.numbers().filter(|other| *other != member) {
        cluster.network().cut(member, other);
    }
    cluster.network().heal();
    eventually("a snapshot", async || (snapshots(cluster, member) > before).then_some(())).await;
}

/// The number of snapshots that a member has installed, according to its log.
fn snapshots(cluster: &Cluster, member: usize) -> usize {
    let log = std::fs::read_to_string(cluster[member].log()).unwrap();
    let lines = ["finished applying incoming snapshot", "applied snapshot", "installed a snapshot"];
    log.lines().filter(|line| lines.iter().any(|said| line.contains(said))).count()
}

/// A configuration that truncates the log often.
pub(crate) fn cut_often() -> Shape {
    Shape { snapshot_count: Some(50), catchup_entries: Some(20), ..Shape::default() }
}
