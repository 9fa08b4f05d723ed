//! Members with a full disk or an exceeded quota.

use std::fs;
use std::path::Path;

use api::etcdserverpb as pb;
use futures_util::future::join_all;

use crate::e2e::{Cluster, Member, Shape, delete, eventually, get, incompressible, put};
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
        cluster.small_disk().fill_but(LEFT);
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
        cluster.small_disk().fill_but(SCARCE);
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
        let keys = fill(member, 1_000_000, 4).await;
        cluster.small_disk().fill_but(LEFT);
        delete_every_second(member, &keys).await;
        let refusal = member.maintenance().defragment(pb::DefragmentRequest {}).await.expect_err("no room");
        assert_eq!(refusal.message(), NO_SPACE);
        member.delete("none").await;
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
        cluster.begin(0).await;
        let log = || fs::read_to_string(cluster[0].log()).unwrap();
        eventually("a refusal", async || log().contains("MiB more free disk space").then_some(())).await;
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

    /// Only the member that received a write compared it with its quota.
    async fn the_smallest_quota_applies_to_writes_through_any_member(cluster, small_quota()) {
        let (small, other) = (cluster.id(0).await, &cluster[1]);
        let (value, mut number) = (incompressible(50_000), 0);
        let refusal = eventually("a refusal", async || {
            number += 1;
            other.kv().put(put(&format!("k{number}"), &value)).await.err()
        });
        assert_eq!(refusal.await.message(), NO_SPACE);
        let raised = other.maintenance().alarm(pb::AlarmRequest::default()).await.unwrap().into_inner().alarms;
        let alarm = pb::AlarmType::Nospace.into();
        assert_eq!(raised, [pb::AlarmMember { member_id: small, alarm }]);
    }
}

fn small_quota() -> Shape {
    Shape { small_quota: Some((0, 1_000_000)), ..Shape::calm() }
}

/// The free space of a nearly full disk: less than the member reserves for deletes.
const SCARCE: u64 = 48 << 20;
/// The free space that deletes and compactions need at least.
const LEFT: u64 = 16 << 20;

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
    let status = member.maintenance().status(pb::StatusRequest {}).await.expect("it goes on").into_inner();
    status.errors.iter().any(|error| error.contains("NOSPACE"))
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
