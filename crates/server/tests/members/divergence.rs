//! Members whose state has diverged from the cluster: they are detected and stopped, or the CORRUPT alarm is
//! raised.

use std::time::Duration;

use api::etcdserverpb as pb;
use api::status;
use etcd_rs_server::{ClusterState, Config, Error, Server};

use crate::cluster::{Answer, Cluster, ELECTION_TIMEOUT, TEST_TIMEOUT, eventually};

/// Changes the data of a stopped member.
fn tamper(cluster: &Cluster, name: &str, change: impl FnOnce(&dyn backend::Backend, &mut backend::WriteTx)) {
    use backend::Backend as _;
    let state = cluster.dir.path().join(name).join("member/state");
    let backend = backend::DiskBackend::open(state, backend::Options::default()).unwrap();
    let mut tx = backend.begin();
    change(&backend, &mut tx);
    assert!(!tx.is_empty());
    backend.commit(tx).unwrap();
}

async fn corrupt_alarms(cluster: &Cluster, name: &str) -> Vec<u64> {
    let request = pb::AlarmRequest { alarm: pb::AlarmType::Corrupt.into(), ..Default::default() };
    let answer: pb::AlarmResponse =
        cluster.client(name).call("/etcdserverpb.Maintenance/Alarm", &request).await.unwrap();
    answer.alarms.iter().map(|alarm| alarm.member_id).collect()
}

/// Makes a stopped member look as if it had applied other entries than the rest of the cluster.
fn diverge(cluster: &Cluster, name: &str) {
    tamper(cluster, name, |backend, tx| {
        let applied = backend.get(backend::Table::Meta, b"applied").unwrap().unwrap();
        let mut record = applied.to_vec();
        // The last bytes of the rolling hashes of the last applied entry and of the last comparison.
        record[23] ^= 1;
        record[39] ^= 1;
        tx.put(backend::Table::Meta, b"applied", &record);
    });
}

/// Starts a diverged member and waits until it detects this, which can be during or after its start. It must
/// not start again.
async fn has_diverged(cluster: &Cluster, name: &str) {
    let start = || Box::pin(Server::start(cluster.config(name, ClusterState::Existing)));
    let diverged = async {
        match start().await {
            Err(error) => error,
            Ok(mut server) => {
                let error = server.failed().await;
                server.shutdown().await.unwrap();
                error
            }
        }
    };
    let diverged = tokio::time::timeout(TEST_TIMEOUT, diverged).await.unwrap();
    assert!(matches!(diverged, Error::Diverged(_)), "{diverged}");
    assert!(diverged.to_string().contains("has diverged from the majority"), "{diverged}");
    assert!(diverged.to_string().contains("etcd-rs-ctl member remove"), "{diverged}");
    let again = start().await.unwrap_err();
    assert_eq!(again.to_string(), diverged.to_string(), "the member does not start again");
}

/// Puts `count` keys. Hashes are compared at every 64th entry.
async fn put_some(cluster: &Cluster, name: &str, count: usize) {
    for n in 0..count {
        cluster.put(name, &n.to_string()).await.unwrap();
    }
}

/// A member whose disk lost or changed applied entries would continue unnoticed. The leader detects it, and
/// only that member stops.
#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_follower_stops_and_the_others_continue() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    put_some(&cluster, "a", 70).await;
    let follower = cluster.follower().await;
    cluster.stop(&follower).await;
    diverge(&cluster, &follower);
    has_diverged(&cluster, &follower).await;
    let leader = cluster.leader().await;
    cluster.put(&leader, "goes on").await.unwrap();
    assert!(
        corrupt_alarms(&cluster, &leader).await.is_empty(),
        "the diverged member has stopped, so no alarm is needed"
    );
    cluster.end().await;
}

/// Regression: a member that was outvoted could not be started any more, although its data may be the right one.
#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_member_can_force_a_new_cluster() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    put_some(&cluster, "a", 70).await;
    let follower = cluster.follower().await;
    assert_eq!(cluster.count(&follower, "69", false).await, Ok(1));
    cluster.stop(&follower).await;
    diverge(&cluster, &follower);
    has_diverged(&cluster, &follower).await;
    for other in ["a", "b", "c"].into_iter().filter(|other| *other != follower) {
        cluster.stop(other).await;
    }
    let forced = Config { force_new_cluster: true, ..cluster.config(&follower, ClusterState::Existing) };
    Box::pin(Server::start(forced)).await.unwrap().shutdown().await.unwrap();
    cluster.join(&follower).await;
    assert_eq!(cluster.count(&follower, "69", false).await, Ok(1));
    cluster.put(&follower, "goes on").await.unwrap();
    cluster.end().await;
}

/// Deletes a key from the index, as a faulty disk or a bug might. The log and its hashes are unchanged.
fn delete_from_index(backend: &dyn backend::Backend, tx: &mut backend::WriteTx) {
    let mut entries = backend.scan(backend::Table::Index, &[], None).unwrap();
    let (entry, _) = entries.next().unwrap().unwrap();
    tx.delete(backend::Table::Index, entry);
}

/// All members apply the same entries, but with a different result on one of them.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_missing_key_is_detected_by_the_next_entries() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    put_some(&cluster, "a", 5).await;
    let follower = cluster.follower().await;
    // The member writes all applied entries to its files when it stops.
    cluster.stop(&follower).await;
    tamper(&cluster, &follower, delete_from_index);
    cluster.join(&follower).await;
    let leader = cluster.leader().await;
    put_some(&cluster, &leader, 70).await;
    let (mut server, client) = cluster.running.remove(&follower).unwrap();
    let failed = tokio::time::timeout(TEST_TIMEOUT, server.failed()).await.unwrap();
    assert!(matches!(failed, Error::Diverged(_)), "{failed}");
    drop(client);
    server.shutdown().await.unwrap();
    cluster.put(&leader, "goes on").await.unwrap();
    cluster.end().await;
}

/// The leader compares the hashes, and may itself be the diverged member.
#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_leader_stops() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    put_some(&cluster, "a", 70).await;
    for name in ["a", "b", "c"] {
        cluster.stop(name).await;
    }
    diverge(&cluster, "a");
    let starts = ["a", "b", "c"].map(|name| Server::start(cluster.config(name, ClusterState::Existing)));
    let servers = futures_util::future::join_all(starts.map(Box::pin)).await;
    let mut diverged = None;
    for (name, server) in ["a", "b", "c"].into_iter().zip(servers) {
        match server {
            Ok(server) if name == "a" => diverged = Some(server),
            Err(error) if name == "a" => assert!(matches!(error, Error::Diverged(_)), "{error}"),
            server => cluster.runs(name, server.unwrap()).await,
        }
    }
    if let Some(mut server) = diverged {
        let failed = tokio::time::timeout(TEST_TIMEOUT, server.failed()).await.unwrap();
        assert!(matches!(failed, Error::Diverged(_)), "{failed}");
        server.shutdown().await.unwrap();
    }
    cluster.leader().await;
    cluster.put("b", "goes on").await.unwrap();
    cluster.end().await;
}

/// With two members there is no majority that shows which one is right, so no member may accept writes.
#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_the_corrupt_alarm_blocks_all_writes() {
    let mut cluster = Cluster::start(&["a", "b"]).await;
    put_some(&cluster, "a", 70).await;
    let follower = cluster.follower().await;
    cluster.stop(&follower).await;
    diverge(&cluster, &follower);
    cluster.join(&follower).await;
    let leader = cluster.leader().await;
    eventually(async || corrupt_alarms(&cluster, &leader).await == [0]).await;
    let refused = cluster.put(&leader, "diverged").await.unwrap_err();
    assert!(refused.is(status::CORRUPT), "{refused:?}");
    cluster.end().await;
}

/// Changes the value of the latest record in a member's history.
fn change_last_record(backend: &dyn backend::Backend, tx: &mut backend::WriteTx) {
    let (key, record) = backend.last(backend::Table::Rev).unwrap().unwrap();
    let mut changed = record.to_vec();
    // The last byte is part of the value.
    *changed.last_mut().unwrap() ^= 1;
    tx.put(backend::Table::Rev, &key, &changed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_history_is_detected_by_the_initial_and_the_periodic_check() {
    let mut cluster =
        Cluster::start_with(&["a", "b", "c"], Duration::from_millis(200), ELECTION_TIMEOUT).await;
    cluster.put("a", "k").await.unwrap();
    let follower = cluster.follower().await;
    let id = cluster.id(&follower).await;
    assert_eq!(cluster.count(&follower, "k", false).await, Ok(1));
    cluster.stop(&follower).await;
    tamper(&cluster, &follower, change_last_record);

    let checked = Config { initial_corrupt_check: true, ..cluster.config(&follower, ClusterState::New) };
    let refused = Box::pin(Server::start(checked)).await.unwrap_err().to_string();
    assert!(refused.starts_with("checkInitialHashKV failed"), "{refused}");

    cluster.join(&follower).await;
    eventually(async || corrupt_alarms(&cluster, &follower).await == [id]).await;
    cluster.end().await;
}

/// The leader compares the hashes of each compaction, even if the periodic check is disabled.
#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_history_is_detected_by_compaction_hashes() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    put_some(&cluster, "a", 5).await;
    compact(&cluster, "a", 3).await;
    let follower = cluster.follower().await;
    let id = cluster.id(&follower).await;
    assert_eq!(cluster.count(&follower, "4", false).await, Ok(1));
    cluster.stop(&follower).await;
    tamper(&cluster, &follower, change_last_record);
    cluster.join(&follower).await;
    let leader = cluster.leader().await;
    assert!(
        corrupt_alarms(&cluster, &leader).await.is_empty(),
        "the first compaction had the same hash on all members"
    );
    put_some(&cluster, &leader, 5).await;
    // The changed record is the latest of its key, so the compaction keeps it.
    cluster.put(&leader, "other").await.unwrap();
    compact(&cluster, &leader, 7).await;
    eventually(async || corrupt_alarms(&cluster, &leader).await == [id]).await;
    cluster.end().await;
}

async fn compact(cluster: &Cluster, name: &str, revision: i64) {
    let request = pb::CompactionRequest { revision, physical: true };
    let answer: Answer<pb::CompactionResponse> =
        cluster.client(name).call("/etcdserverpb.KV/Compact", &request).await;
    answer.unwrap();
}
