//! Members with a full disk or an exceeded quota.

use std::fs;
use std::path::Path;

use api::etcdserverpb as pb;
use futures_util::future::join_all;

use crate::e2e::{Cluster, Http, Member, Shape, delete, eventually, free_port, get, incompressible, put};
use crate::faults;

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

faults! {
    ours;

    /// With a full disk the member rejects puts but keeps serving. Deletes and compactions work, and with
    /// free space it accepts puts again.
    async fn a_full_disk_rejects_puts_but_allows_deletes(cluster, alone()) {
        write(&cluster[0]).await;
        cluster.small_disk().fill_but(LEFT);
        comes_back(cluster).await;
    }

    /// The disk is filled while the member is stopped.
    async fn a_member_starts_on_a_nearly_full_disk(cluster, alone()) {
        write(&cluster[0]).await;
        cluster[0].stop("TERM").await;
        // The start takes more than this for a new file of the log.
        cluster.small_disk().fill_but(LEFT + (3 << 20));
        cluster.launch(0).await;
        comes_back(cluster).await;
    }
}

faults! {
    ours;

    /// The member with the full disk is needed for the quorum while another one is down. The alarm remained
    /// after that one had returned.
    async fn the_alarm_is_disarmed_when_the_others_form_a_quorum(cluster, three()) {
        write(&cluster[0]).await;
        cluster.small_disk().fill_but(LEFT);
        cluster[1].stop("TERM").await;
        eventually("the alarm", async || is_raised(&cluster[2]).await.then_some(())).await;
        let index = async || cluster[2].maintenance().status(pb::StatusRequest {}).await.unwrap().into_inner().raft_index;
        let before = index().await;
        for _ in 0..20 {
            assert_eq!(cluster[2].kv().put(put("k", "v")).await.unwrap_err().message(), NO_SPACE);
        }
        assert!(index().await < before + 20, "refused puts do not reach the log of the full member");
        cluster.launch(1).await;
        eventually("a put", async || cluster[2].kv().put(put("k", "v")).await.ok()).await;
    }

    /// Regression: only the member that had raised an alarm ended it, and nothing named the disk as the cause.
    async fn the_alarm_names_the_disk_and_ends_without_its_member(cluster, three()) {
        let cause = format!("the disk of member {:x} is nearly full", cluster.id(0).await);
        cluster.small_disk().fill_but(LEFT);
        cluster[1].stop("TERM").await;
        eventually("the cause", async || errors(&cluster[2]).await.contains(&cause).then_some(())).await;
        assert_eq!(metric(&cluster[0], "etcd_rs_disk_full").await, 1);
        cluster[0].kill();
        cluster.launch(1).await;
        eventually("a put", async || cluster[2].kv().put(put("k", "v")).await.ok()).await;
    }

    /// Regression: a member raised the alarm if it had no room for a second state.
    async fn less_free_space_than_data_is_only_a_warning(cluster, three()) {
        load(&cluster[0], 50).await;
        assert_eq!(metric(&cluster[0], "etcd_rs_disk_missing_bytes").await, 0);
        cluster[0].maintenance().defragment(pb::DefragmentRequest {}).await.expect("there is room");
        cluster[1].stop("TERM").await;
        cluster.small_disk().fill_but(TIGHT);
        warns(&cluster[0]).await;
        cluster.leader().await;
        write(&cluster[0]).await;
        assert_eq!(errors(&cluster[0]).await, "");
        cluster.small_disk().make_room();
        let missing = async || metric(&cluster[0], "etcd_rs_disk_missing_bytes").await;
        eventually("no warning", async || (missing().await == 0).then_some(())).await;
    }

    /// Regression: a leader that was short of space purged the entries of a member that was restarting.
    async fn a_leader_with_little_space_keeps_the_log_for_a_short_absence(cluster, three()) {
        let request = pb::MoveLeaderRequest { target_id: cluster.id(0).await };
        cluster[cluster.leader().await].maintenance().move_leader(request).await.expect("it can lead");
        cluster[1].stop("TERM").await;
        load(&cluster[0], 20).await;
        cluster.small_disk().fill_but(2 * TIGHT);
        warns(&cluster[0]).await;
        cluster.launch(1).await;
        assert!(cluster[1].get("large19").await.is_some());
        assert!(!has_logged(&cluster[1], "received a snapshot"));
    }
}

faults! {
    ours;

    /// Regression: deleting and compacting freed nothing, because the log and the table files kept the data.
    /// Many large puts at once used up the reserve between two checks.
    async fn a_member_that_filled_its_disk_restarts_and_frees_it(cluster, smallest()) {
        fill(&cluster[0], 1_400_000, 64).await;
        cluster[0].kill();
        cluster.launch(0).await;
        let deleted = cluster[0].kv().delete_range(delete("\0", "\0")).await.expect("deletes work").into_inner();
        cluster[0].compact(deleted.header.expect("a header").revision).await;
        let files = async || cluster[0].maintenance().status(pb::StatusRequest {}).await.ok();
        eventually("small files", async || files().await.filter(|status| status.get_ref().db_size < 8 << 20)).await;
        eventually("a put", async || cluster[0].kv().put(put("k", "v")).await.ok()).await;
        fill(&cluster[0], 1_400_000, 64).await;
    }

    /// Regression: the defragmentation ran out of space, and the next delete stopped the member.
    async fn defragmenting_a_full_disk_frees_the_space_of_every_second_key(cluster, smallest()) {
        let member = &cluster[0];
        let keys = fill(member, 100_000, 4).await;
        delete_every_second(member, &keys).await;
        member.maintenance().defragment(pb::DefragmentRequest {}).await.expect("there is room to defragment");
        member.delete("none").await;
        eventually("a put", async || member.kv().put(put("k", "v")).await.ok()).await;
        assert_eq!(member.get(&keys[1]).await.expect("the other keys stay").value.len(), 100_000);
    }

    /// Another program has taken the space that the member kept free to rewrite its files.
    async fn a_defragmentation_that_does_not_fit_is_refused(cluster, smallest()) {
        let member = &cluster[0];
        let defragment = async || member.maintenance().defragment(pb::DefragmentRequest {}).await;
        load(member, 30).await;
        // This also ends the flushes, which would otherwise be writing while the disk fills.
        defragment().await.expect("there is room");
        // The member may make room by shrinking its log. Then the other program takes that, too.
        let refusal = eventually("a refusal", async || {
            cluster.small_disk().fill_but(LEFT);
            defragment().await.err()
        });
        assert_eq!(refusal.await.message(), NO_SPACE);
        member.delete("large0").await;
        cluster.small_disk().make_room();
        eventually("a put", async || member.kv().put(put("k", "v")).await.ok()).await;
    }
}

faults! {
    ours;

    /// Regression: a snapshot filled the disk to the last byte, and its remains kept the member from starting.
    async fn a_snapshot_waits_for_room_and_its_remains_block_no_start(cluster, with_short_log()) {
        let inside = format!("/proc/{}/root{}", cluster[0].process().unwrap(), cluster[0].data_dir().display());
        let remains = Path::new(&inside).join("member/snapshot/to-1-0");
        fs::create_dir_all(&remains).unwrap();
        fs::write(remains.join("000001.sst"), vec![1; 24 << 20]).unwrap();
        cluster[0].stop("TERM").await;
        cluster.small_disk().fill();
        let value = incompressible(200_000);
        for key in 0..100 {
            eventually("a put", async || cluster[1].kv().put(put(&format!("k{key}"), &value)).await.ok()).await;
        }
        let probes = format!("127.0.0.1:{}", free_port());
        cluster[0].add_flags([format!("--listen-metrics-urls=http://{probes}")]);
        cluster.begin(0).await;
        eventually("a refusal", async || has_logged(&cluster[0], "MiB more free disk space").then_some(())).await;
        for path in ["/health", "/readyz"] {
            let reason = async || Http::send_to(&probes, "GET", path, &[], "").await.body().await;
            eventually(path, async || reason().await.contains("more bytes of disk space").then_some(())).await;
        }
        cluster[2].stop("TERM").await;
        cluster.launch(2).await;
        eventually("a put", async || cluster[1].kv().put(put("k", "v")).await.ok()).await;
        assert!(!has_logged(&cluster[0], "raising alarm"));
        cluster.small_disk().make_room();
        cluster[0].serves().await;
        let found = eventually("a read", async || cluster[0].kv().range(get("k99")).await.ok()).await;
        assert_eq!(found.get_ref().kvs[0].value, value);
    }
}

fn with_short_log() -> Shape {
    Shape { snapshot_count: Some(10), catchup_entries: Some(1), ..three() }
}

/// The smallest disk that the documentation promises to work.
fn smallest() -> Shape {
    Shape { small_disk: Some((0, 200 << 20)), ..alone() }
}

/// Lets this number of clients put values of this size until the member refuses them. Returns the keys.
async fn fill(member: &Member, bytes: usize, clients: usize) -> Vec<String> {
    let value = incompressible(bytes);
    let client = async |client: usize| {
        let mut keys = Vec::new();
        loop {
            let key = format!("k{client}/{}", keys.len());
            match member.kv().put(put(&key, &value)).await {
                Ok(_) => keys.push(key),
                Err(refusal) if refusal.message() == NO_SPACE => return keys,
                Err(other) => assert_eq!(other.message(), "etcdserver: request timed out"),
            }
        }
    };
    let keys = join_all((0..clients).map(client)).await.concat();
    assert!(keys.len() * bytes > 35 << 20, "only {} values fit", keys.len());
    keys
}

async fn delete_every_second(member: &Member, keys: &[String]) {
    join_all(keys.iter().step_by(2).map(|key| member.delete(key))).await;
    member.compact(member.revision().await).await;
}

fn three() -> Shape {
    Shape { small_disk: Some((0, 320 << 20)), ..Shape::calm() }
}

faults! {
    both;

    /// Regression: only the member that received a write compared it with its quota. Later, the other members did not in
    /// their first five seconds.
    async fn the_smallest_quota_applies_to_writes_through_any_member(cluster, small_quota()) {
        let small = cluster.id(0).await;
        let other = &cluster[1];
        let value = incompressible(50_000);
        let mut number = 0;
        let refusal = eventually("a refusal", async || {
            number += 1;
            // The member with the small quota keeps up.
            cluster[0].delete("absent").await;
            other.kv().put(put(&format!("k{number}"), &value)).await.err()
        });
        assert_eq!(refusal.await.message(), NO_SPACE);
        assert!(number <= 50, "{number} puts were accepted, although twenty fill the quota");
        let raised = other.maintenance().alarm(pb::AlarmRequest::default()).await.unwrap().into_inner().alarms;
        let alarm = pb::AlarmType::Nospace.into();
        assert_eq!(raised, [pb::AlarmMember { member_id: small, alarm }]);
        assert!(!errors(other).await.contains("disk"));
    }
}

fn small_quota() -> Shape {
    Shape { small_quota: Some((0, 1_000_000)), ..Shape::calm() }
}

/// Free space that is worth a warning, but no refusal.
const TIGHT: u64 = 40 << 20;
/// The free space of a nearly full disk: only the reserve of a small store.
const LEFT: u64 = 8 << 20;

fn alone() -> Shape {
    Shape { members: 1, small_disk: Some((0, 320 << 20)), ..Shape::default() }
}

async fn write(member: &Member) {
    for number in 0..20 {
        member.kv().put(put(&format!("k{number}"), &incompressible(10_000))).await.expect("there is room");
    }
}

/// Reads the status, because an alarm request would write to the log.
async fn is_raised(member: &Member) -> bool {
    errors(member).await.contains("NOSPACE")
}

async fn errors(member: &Member) -> String {
    member
        .maintenance()
        .status(pb::StatusRequest {})
        .await
        .expect("it goes on")
        .into_inner()
        .errors
        .join(", ")
}

async fn load(member: &Member, mebibytes: usize) {
    let value = incompressible(1 << 20);
    for number in 0..mebibytes {
        member.kv().put(put(&format!("large{number}"), &value)).await.expect("there is room");
    }
}

async fn metric(member: &Member, name: &str) -> u64 {
    let page = Http::send(member, "GET", "/metrics", &[], "").await.body().await;
    page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).expect("the metric exists")
}

fn has_logged(member: &Member, text: &str) -> bool {
    fs::read_to_string(member.log()).expect("the member has a log").contains(text)
}

async fn warns(member: &Member) {
    eventually("a warning", async || has_logged(member, "disk space is low").then_some(())).await;
    assert!(metric(member, "etcd_rs_disk_missing_bytes").await > 0);
}

/// Frees the space on a full disk, until the member accepts puts.
async fn comes_back(cluster: &Cluster) {
    let member = &cluster[0];
    eventually("the alarm", async || is_raised(member).await.then_some(())).await;
    let refusal = member.kv().put(put("k", "v")).await.expect_err("there is no room");
    assert_eq!(refusal.message(), NO_SPACE);
    let held = member.get("k7").await.expect("reads work");
    assert_eq!(held.value.len(), 10_000);
    let deleted = member.kv().delete_range(delete("\0", "\0")).await.expect("deletes work").into_inner();
    assert_eq!(deleted.deleted, 20);
    let revision = deleted.header.expect("a header").revision;
    let compaction = pb::CompactionRequest { revision, physical: true };
    member.kv().compact(compaction).await.expect("compactions work");
    member.maintenance().defragment(pb::DefragmentRequest {}).await.expect("so does defragmenting");
    let refusal = member.kv().put(put("k", "v")).await.expect_err("the disk is as full as before");
    assert_eq!(refusal.message(), NO_SPACE);
    cluster.small_disk().make_room();
    eventually("a put", async || member.kv().put(put("k", "v")).await.ok()).await;
    assert!(!is_raised(member).await);
}
