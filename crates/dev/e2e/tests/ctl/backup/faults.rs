//! `backup run` while the source or the store fails.

use std::fs;
use std::process::Command;

use api::etcdserverpb as pb;
use etcd_rs_e2e::{Cluster, IntoOp as _, Member, Shell, Target, delete, eventually, put, run, run_alone};

use super::{Backup, logs, state};

#[test]
fn a_chain_goes_on_when_the_followed_leader_is_killed() {
    run_alone(async {
        let mut cluster = Cluster::start(Target::Binary).await;
        let leader = cluster.leader().await;
        let mut urls = cluster.client_urls();
        urls.swap(0, leader);
        let backup = Backup::of(Shell::ours(&cluster[leader]).to(&urls.join(",")));
        let running = backup.begin(&cluster[leader], "").await;
        cluster[leader].put("before", "x").await;
        cluster[leader].kill();
        let next = cluster.leader_other_than(leader).await;
        eventually("a put", async || cluster[next].kv().put(put("after", "x")).await.ok()).await;
        backup.saved(&cluster[next]).await;
        backup.finish(running, &cluster[next]).await;
        assert_eq!(backup.ranges().len(), 1);
    });
}

/// The delete is larger than a response may be, so its revision comes in fragments.
async fn two_processes_save_a_large_revision(member: Member) {
    let backup = Backup::of(Shell::ours(&member));
    let first = backup.begin(&member, "").await;
    let second = backup.start("");
    logs(&second, "following");
    for number in 0..6 {
        member.put(&format!("large/{number}{}", "k".repeat(500_000)), "").await;
    }
    member.delete_with(delete("large/", "large0")).await;
    let deleted = state(&member).await;
    backup.saved(&member).await;
    drop(first);
    member.put("later", "x").await;
    backup.finish(second, &member).await;
    assert_eq!(backup.export(&format!("--to-revision {}", deleted.0)), deleted);
    assert_eq!(backup.ranges().len(), 1);
}

#[test]
fn two_processes_save_a_large_revision_of_etcd_rs() {
    run(Target::Binary, two_processes_save_a_large_revision);
}

#[test]
fn two_processes_save_a_large_revision_of_a_real_etcd() {
    run(Target::Real, two_processes_save_a_large_revision);
}

/// The compacted revision is the next that the backup needs. etcd 3.4 would send its put without its delete.
async fn a_compaction_overtakes(member: Member) {
    let backup = Backup::of(Shell::ours(&member));
    drop(backup.begin(&member, "").await);
    let before = state(&member).await;
    let success = vec![delete("begun", "").op(), put("new", "x").op()];
    member.kv().txn(pb::TxnRequest { success, ..Default::default() }).await.unwrap();
    member.put("later", "x").await;
    member.compact(before.0 + 1).await;
    let running = backup.start("");
    logs(&running, "a new chain begins, because the source has compacted");
    backup.saved(&member).await;
    backup.finish(running, &member).await;
    assert_eq!(backup.export(&format!("--to-revision {}", before.0)), before);
    backup.refuses(&format!("export @ out.db --to-revision {}", before.0 + 1), "the backup has no revision");
    assert!(backup.says("list @").lines().nth(1).unwrap().ends_with("Z  gap"));
    let _running = backup.start("--retention 1ms");
    eventually("the expiry of the first chain", async || (backup.ranges().len() == 1).then_some(())).await;
}

#[test]
fn a_compaction_that_overtakes_the_backup_of_etcd_rs_begins_a_chain() {
    run(Target::Binary, a_compaction_overtakes);
}

#[test]
fn a_compaction_that_overtakes_the_backup_of_a_real_etcd_begins_a_chain() {
    run(Target::Real, a_compaction_overtakes);
}

/// The source comes back with the same address, cluster id and revision, and even with the same last event.
#[test]
fn a_restored_source_begins_a_chain() {
    run(Target::Binary, async |mut member| {
        let backup = Backup::of(Shell::ours(&member));
        let running = backup.begin(&member, "").await;
        member.stop("TERM").await;
        assert!(
            Command::new("cp")
                .arg("-a")
                .arg(member.data_dir())
                .arg(backup.path("old"))
                .status()
                .unwrap()
                .success()
        );
        let mut states = Vec::new();
        for life in ["first", "second"] {
            member.launch().await;
            member.put("life", life).await;
            member.put("heartbeat", "x").await;
            states.push(state(&member).await);
            if life == "first" {
                backup.saved(&member).await;
                running.signal("STOP");
                member.stop("TERM").await;
                fs::rename(member.data_dir(), backup.path("aside")).unwrap();
                fs::rename(backup.path("old"), member.data_dir()).unwrap();
            }
        }
        running.signal("CONT");
        logs(&running, "a new chain begins, because the source was restored");
        logs(&running, "saved a snapshot");
        backup.finish(running, &member).await;
        let revision = states[0].0;
        backup.refuses(&format!("export @ out.db --to-revision {revision}"), "choose one with --chain");
        let export = |(chain, ..): &(String, i64, i64)| {
            backup.export(&format!("--to-revision {revision} --chain {chain}"))
        };
        assert_eq!(backup.ranges().iter().map(export).collect::<Vec<_>>(), states);
    });
}

/// Regression: `run` called `HashKV` every hour, which blocks the writes of a large etcd for seconds.
#[test]
fn a_large_real_etcd_is_verified_without_its_hash() {
    run(Target::Real, async |member| {
        for key in ["a", "b", "c"] {
            member.put(key, &"x".repeat(1 << 20)).await;
        }
        let backup = Backup::of(Shell::ours(&member));
        // The hash commits the database, so that its size is current.
        state(&member).await;
        let running = backup.begin(&member, "--snapshot-interval 1s").await;
        logs(&running, "saved a snapshot");
        backup.finish(running, &member).await;
        let said = backup.ask("verify @");
        assert!(said.out.contains("compared 0 HashKV") && said.err.is_empty(), "{said:?}");
    });
}
