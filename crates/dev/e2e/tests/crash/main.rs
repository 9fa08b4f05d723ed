//! Kills members at random times under load. All acknowledged writes must survive, transactions must be
//! atomic, and revisions must continue.

#![allow(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod damage;
mod db_disk;
mod descriptors;
mod disk;
mod embedded;
mod other_hosts;
mod paced_writes;
mod power;
mod replica_disk;

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use api::etcdserverpb as pb;
use e2e::{IntoOp, Member, Settings, Target, eventually, put, revision, run, run_alone};
use futures_util::future::join_all;
use tokio::sync::mpsc;

use etcd_rs_e2e as e2e;

const WRITERS: usize = 20;

/// The name and the revision of an acknowledged write.
type Acknowledged = (String, i64);

/// Writes pairs of keys, each pair in one transaction, until the member is gone.
async fn write(
    mut kv: pb::kv_client::KvClient<tonic::transport::Channel>,
    name: String,
    done: mpsc::Sender<Acknowledged>,
) {
    for number in 0.. {
        let pair = format!("{name}/{number:06}");
        let ops = ["left", "right"].map(|side| put(&format!("{side}/{pair}"), &pair).op());
        let request = pb::TxnRequest { success: ops.to_vec(), ..Default::default() };
        let Ok(answer) = kv.txn(request).await else { return };
        if done.send((pair, revision(answer.into_inner().header.as_ref()))).await.is_err() {
            return;
        }
    }
}

/// The names and revisions of the keys on one side of the pairs.
async fn side(member: &Member, name: &str) -> BTreeMap<String, i64> {
    let range = pb::RangeRequest { range_end: e2e::prefix_end(name), ..e2e::get(name) };
    let found = member.range(range).await.kvs;
    let pair = |key: &[u8]| String::from_utf8_lossy(&key[name.len()..]).into_owned();
    found.iter().map(|kv| (pair(&kv.key), kv.mod_revision)).collect()
}

/// Writes until this number of pairs is acknowledged, calls `end` to end the member, and returns when all
/// clients have noticed.
async fn load(
    member: &mut Member,
    name: &str,
    enough: usize,
    acknowledged: &mut BTreeMap<String, i64>,
    end: impl FnOnce(&mut Member),
) {
    let (done, mut acknowledgements) = mpsc::channel(WRITERS);
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| tokio::spawn(write(member.kv(), format!("{name}-{writer:02}"), done.clone())))
        .collect();
    drop(done);
    for _ in 0..enough {
        acknowledged.extend(acknowledgements.recv().await);
    }
    end(member);
    // Acknowledgements that arrive late count, too.
    while let Some(late) = acknowledgements.recv().await {
        acknowledged.extend([late]);
    }
    for writer in writers {
        writer.await.expect("a writer ends with the member");
    }
}

/// Checks the data of a restarted member, and returns the first error.
async fn check(member: &Member, acknowledged: &BTreeMap<String, i64>) -> Result<(), String> {
    let left = side(member, "left/").await;
    let right = side(member, "right/").await;
    if left != right {
        return Err("a pair is incomplete".to_owned());
    }
    for (pair, revision) in acknowledged {
        if left.get(pair) != Some(revision) {
            let found = left.get(pair);
            return Err(format!("{pair} was acknowledged at {revision}, and is at {found:?}"));
        }
    }
    let last = left.values().max().copied().unwrap_or(1);
    let next = revision(member.put("after", "crash").await.header.as_ref());
    if next <= last {
        return Err(format!("revision {next} after {last}"));
    }
    // Each of these writes created exactly one revision.
    let revisions: BTreeSet<i64> = left.values().copied().collect();
    if revisions.len() != left.len() {
        return Err("a revision was used twice".to_owned());
    }
    Ok(())
}

/// Writes until this number of pairs is acknowledged, then kills, restarts and checks the member.
async fn round(
    member: &mut Member,
    name: &str,
    enough: usize,
    acknowledged: &mut BTreeMap<String, i64>,
) -> Result<(), String> {
    load(member, name, enough, acknowledged, Member::kill).await;
    member.launch().await;
    check(member, acknowledged).await.map_err(|wrong| format!("round {name}: {wrong}"))
}

async fn survives(mut member: Member) {
    let mut acknowledged = BTreeMap::new();
    for (number, enough) in [150, 700, 1300].into_iter().enumerate() {
        let survived = round(&mut member, &number.to_string(), enough, &mut acknowledged).await;
        survived.unwrap();
    }
}

/// etcd #14370: a cluster of one member acknowledged a put before its log was synced, and lost it in a crash.
#[test]
fn acknowledged_writes_survive_kill_9() {
    run(Target::Binary, survives);
}

/// A control test: a real etcd passes, so the test requires only what etcd guarantees.
#[test]
fn acknowledged_writes_of_a_real_etcd_survive_kill_9() {
    run(Target::Real, survives);
}

/// etcd #17780: a member that was killed during a compaction restarted at an earlier revision if the latest
/// changes were deletes. It must have all current keys, resume the compaction and continue with the next
/// revision.
async fn survives_in_compaction() {
    // The smallest batches, with a pause after each, so that the crash happens during the compaction.
    let settings = Settings { flags: &["--compaction-batch-limit=1"], ..Settings::default() };
    let mut member = Member::start_with(Target::Binary, settings).await;
    let keys: Vec<String> = (0..100).map(|number| format!("k{number:02}")).collect();
    let (live, deleted) = keys.split_at(50);
    let mut last = 1;
    let mut cut_off = 0;
    for round in 1..=4 {
        let value = round.to_string();
        join_all(keys.iter().map(|key| member.put(key, &value))).await;
        join_all(deleted.iter().map(|key| member.delete(key))).await;
        last += 150;
        let mut kv = member.kv();
        let request = pb::CompactionRequest { revision: last, physical: true };
        let compaction = tokio::spawn(async move { kv.compact(request).await });
        let past = pb::RangeRequest { revision: last - 1, ..e2e::get("k00") };
        eventually("the compaction", async || member.kv().range(past.clone()).await.err()).await;
        // A defragmentation writes everything in memory to files, including the progress of the compaction.
        member.maintenance().defragment(pb::DefragmentRequest {}).await.unwrap();
        member.kill();
        cut_off += u32::from(compaction.await.unwrap().is_err());

        member.launch().await;
        let answer = member.range(e2e::range("k", "l")).await;
        assert_eq!(revision(answer.header.as_ref()), last);
        assert_eq!(e2e::keys(&answer.kvs), live);
        assert!(answer.kvs.iter().all(|kv| kv.value == value && kv.version == round));
        let refused = member.kv().range(past).await.expect_err("the revision stays compacted");
        assert_eq!(refused.code(), tonic::Code::OutOfRange);
        last += 1;
        assert_eq!(revision(member.put("after", "crash").await.header.as_ref()), last);
    }
    assert!(cut_off > 0, "every compaction had ended before the crash");
    // This waits for the interrupted compactions, too.
    member.compact(last).await;
}

#[test]
fn a_crash_during_a_compaction_loses_no_data() {
    run_alone(survives_in_compaction());
}

/// etcd #14685: a member that was killed during a defragmentation lost the writes made meanwhile. After a
/// crash at any time, either the old or the new files must be valid.
async fn survives_in_defragmentation(mut member: Member) {
    let keys: Vec<String> = (0..300).map(|number| format!("k{number:03}")).collect();
    let mut last = 1;
    let mut cut_off = 0;
    // With fewer concurrent writes the crash comes earlier.
    for meanwhile in [300, 100, 30, 10, 3] {
        // Write new values, so that there is something to defragment.
        let [before, after] = ["before", "after"].map(|when| format!("{when} {meanwhile} ").repeat(500));
        join_all(keys.iter().map(|key| member.put(key, &before))).await;
        let mut maintenance = member.maintenance();
        let defragment = tokio::spawn(async move { maintenance.defragment(pb::DefragmentRequest {}).await });
        join_all(keys[..meanwhile].iter().map(|key| member.put(key, &after))).await;
        member.kill();
        cut_off += u32::from(defragment.await.unwrap().is_err());

        member.launch().await;
        last += 300 + i64::try_from(meanwhile).unwrap();
        let answer = member.range(e2e::range("k", "l")).await;
        assert_eq!(revision(answer.header.as_ref()), last);
        assert_eq!(e2e::keys(&answer.kvs), keys);
        let (changed, others) = answer.kvs.split_at(meanwhile);
        assert!(changed.iter().all(|kv| kv.value == after) && others.iter().all(|kv| kv.value == before));
    }
    assert!(cut_off > 0, "every defragmentation had ended before the crash");
}

#[test]
fn a_crash_during_a_defragmentation_loses_no_data() {
    run(Target::Binary, survives_in_defragmentation);
}

/// Starts another process on the data of a running member, which must fail, and returns its output.
async fn refusal(member: &Member) -> String {
    let mut command = Command::new(&e2e::programs().server);
    command.arg("--data-dir").arg(member.data_dir());
    for flag in ["--listen-client-urls", "--advertise-client-urls", "--listen-peer-urls"] {
        command.args([flag, "http://127.0.0.1:0"]);
    }
    let (status, _, said) = e2e::Running::new(&mut command).ended().await;
    assert_eq!(status.code(), Some(1), "{said:?}");
    said.join("\n")
}

/// Two processes would corrupt the data.
#[test]
fn a_second_process_on_the_same_data_is_rejected() {
    run_alone(async {
        let member = Member::start(Target::Binary).await;
        member.put("a", "1").await;
        let said = refusal(&member).await;
        let directory = member.data_dir();
        assert!(said.contains(&*directory.to_string_lossy()), "{said}");
        assert!(said.contains("in use by another process"), "{said}");
        member.put("a", "2").await;
    });
}
