//! What a backup restores: every revision, a time, and a whole cluster.

use std::collections::BTreeSet;

use api::etcdserverpb as pb;
use etcd_rs_e2e::random::{Operation, Source};
use etcd_rs_e2e::{Member, Shell, Target, eventually, run};

use super::{Backup, logs, state};

/// Runs random requests while `run` is killed now and then, and exports each revision. `BACKUP_SEED` selects another
/// history.
async fn every_revision_has_the_hash_of_the_source(member: Member) {
    let backup = Backup::of(Shell::ours(&member));
    let mut random = Source::new(std::env::var("BACKUP_SEED").map_or(1, |seed| seed.parse().unwrap()));
    let mut running = backup.begin(&member, "").await;
    let mut states = BTreeSet::from([state(&member).await]);
    let first = member.revision().await;
    for step in 1.. {
        let revision = member.revision().await;
        if revision >= first + 40 {
            break;
        }
        // The member refuses some of these requests, which then change nothing.
        match random.operation(revision) {
            _ if step % 30 == 0 => {
                backup.saved(&member).await;
                let behind = i64::try_from(random.below(3)).unwrap();
                member.compact(revision - 1 - behind).await;
                let now = state(&member).await;
                eventually("the saved compaction", async || (backup.export("") == now).then_some(())).await;
            }
            Operation::Put(request) => drop(member.kv().put(request).await),
            Operation::Delete(request) => drop(member.kv().delete_range(request).await),
            Operation::Txn(request) => drop(member.kv().txn(request).await),
            Operation::Grant(request) => drop(member.lease().lease_grant(request).await),
            Operation::Revoke(request) => drop(member.lease().lease_revoke(request).await),
            Operation::TimeToLive(_) | Operation::HashKv => {
                drop(running);
                running = backup.start("");
            }
            Operation::Range(_) | Operation::Compact { .. } => {}
        }
        states.insert(state(&member).await);
    }
    drop(running);
    let running = backup.start("");
    logs(&running, "following");
    let has_hashes = || backup.json("verify @")["hashes"].as_u64() > Some(1);
    eventually("a hash of the source", async || has_hashes().then_some(())).await;
    backup.finish(running, &member).await;
    assert_eq!(backup.ranges().len(), 1);
    assert!(states.iter().any(|(_, (compacted, _))| *compacted > 0));
    for revision in first..=member.revision().await {
        let exported = backup.export(&format!("--to-revision {revision}"));
        assert!(exported.0 == revision && states.contains(&exported), "{exported:?} is not in {states:?}");
    }
}

#[test]
fn every_revision_of_etcd_rs_is_exported_with_its_hash() {
    run(Target::Binary, every_revision_has_the_hash_of_the_source);
}

#[test]
fn every_revision_of_a_real_etcd_is_exported_with_its_hash() {
    run(Target::Real, every_revision_has_the_hash_of_the_source);
}

#[test]
fn an_export_to_a_time_has_no_later_change() {
    run(Target::Binary, async |member| {
        let backup = Backup::of(Shell::ours(&member));
        let running = backup.begin(&member, "").await;
        let before = state(&member).await;
        let time = eventually("a time record", async || {
            let point = backup.json("export @ out.db --to-time now");
            let time = point["point"]["time"].as_str().unwrap().to_owned();
            (backup.export(&format!("--to-time {time}")) == before).then_some(time)
        })
        .await;
        member.delete("begun").await;
        backup.finish(running, &member).await;
        assert_eq!(backup.export(&format!("--to-time {time}")), before);
        let said = backup.ask(&format!("export @ out.db --to-time {}", time.trim_end_matches('Z')));
        assert!(said.err.starts_with(&format!("--to-time is {time}, ")), "{said:?}");
        backup.refuses("export @ out.db --to-time 1h", "the backup has no state of ");
        backup.refuses("export @ out.db --to-time 2999-01-01", "in the future");
    });
}

/// Regression: an id that was granted again between two polls kept its old TTL, so the restored lease ended early.
#[test]
fn a_lease_id_that_is_granted_again_is_restored_with_its_new_ttl() {
    run(Target::Binary, async |member| {
        let backup = Backup::of(Shell::ours(&member));
        let leases = [(1, 2000), (2, 500), (3, 2000), (4, 500)];
        for (id, _) in leases {
            member.grant(id, 1000).await;
        }
        let running = backup.begin(&member, "--interval 2s").await;
        for (id, ttl) in leases {
            let put = pb::PutRequest { lease: id, ..etcd_rs_e2e::put(&id.to_string(), "") };
            for _ in 0..3 {
                member.put_with(put.clone()).await;
            }
            member.lease().lease_revoke(pb::LeaseRevokeRequest { id }).await.unwrap();
            member.grant(id, ttl).await;
            member.put_with(put).await;
        }
        backup.saved(&member).await;
        backup.finish(running, &member).await;
        let (mut copy, _) = Member::restored(Target::Binary, &backup.path("out.db"), &[]);
        copy.launch().await;
        for (id, ttl) in leases {
            let lease = copy.lease().lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: false }).await;
            assert_eq!(lease.unwrap().get_ref().granted_ttl, ttl, "lease {id}");
        }
    });
}

/// Leases, users and quotas that came after the first snapshot are in a cluster that is restored from an export.
async fn a_restored_cluster_has_everything(member: Member, restored_as: Target) {
    let shell = Shell::ours(&member);
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let backup = Backup::of(shell.clone());
    let running = backup.begin(&member, "").await;
    shell.says(&words("user add ann:secret"));
    // etcd 3.4 does not report changes of users.
    let has_users = member.target() != Target::Real || !etcd_rs_e2e::real_is_before("3.5");
    if has_users {
        logs(&running, "users or roles have changed");
        logs(&running, "saved a snapshot");
    }
    for (id, ttl) in [(1, 1000), (2, 2000), (3, 3000)] {
        member.grant(id, ttl).await;
    }
    member.put_with(pb::PutRequest { lease: 1, ..etcd_rs_e2e::put("leased", "x") }).await;
    member.lease().lease_revoke(pb::LeaseRevokeRequest { id: 3 }).await.unwrap();
    let has_quotas = member.target() != Target::Real;
    if has_quotas {
        shell.says(&words("quota set app/ 1MiB --keys=7 --history=2MiB"));
    }
    backup.finish(running, &member).await;

    let clock_revision = etcd_rs_e2e::clock_revision();
    let said = backup.ask("export @ out.db");
    assert_eq!(said.err, "");
    let printed: Vec<&str> = said.out.lines().last().unwrap().split_whitespace().skip(4).collect();
    assert_eq!([printed[0], printed[2]], ["--bump-revision", "--mark-compacted"]);
    // Regression: a billion stayed below a cluster that a forced start had raised since the backup's end.
    assert!(member.revision().await + printed[1].parse::<i64>().unwrap() >= clock_revision);
    let bumps = restored_as != Target::Real || !etcd_rs_e2e::real_is_before("3.5");
    let flags = if bumps { &printed[..] } else { &[] };
    let (mut copy, output) = Member::restored(restored_as, &backup.path("out.db"), flags);
    assert!(output.status.success(), "{output:?}");
    copy.launch().await;
    assert_eq!(copy.get("leased").await, member.get("leased").await);
    for (id, ttl, keys) in [(1, 1000, 1), (2, 2000, 0), (3, 0, 0)] {
        let lease =
            copy.lease().lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: true }).await.unwrap();
        assert_eq!((lease.get_ref().granted_ttl, lease.get_ref().keys.len()), (ttl, keys), "lease {id}");
    }
    assert_eq!(Shell::ours(&copy).says(&words("user list")), if has_users { "ann\n" } else { "" });
    if has_quotas && restored_as != Target::Real {
        assert_eq!(Shell::ours(&copy).says(&words("quota list")), shell.says(&words("quota list")));
    }

    // The restored cluster is saved to the same place. Its revision was raised, and it has another cluster id.
    let backup = Backup { shell: Shell::ours(&copy), ..backup };
    let running = backup.begin(&copy, "").await;
    let has_hash = || {
        let said = backup.ask(&format!("verify @ --chain {}", backup.ranges()[1].0));
        if bumps && restored_as == Target::Real {
            said.err.contains("with --bump-revision")
        } else {
            said.err.is_empty()
        }
    };
    drop(running);
    let running = backup.start("");
    logs(&running, "following");
    eventually("a hash, or the reason why none is compared", async || has_hash().then_some(())).await;
    running.signal("TERM");
    assert!(running.ended().await.0.success());
    assert_eq!((backup.ranges().len(), backup.export("").0), (2, copy.revision().await));
    backup.says("verify @");
}

#[test]
fn etcd_rs_is_restored_with_leases_users_and_quotas() {
    run(Target::Binary, async |member| a_restored_cluster_has_everything(member, Target::Binary).await);
}

#[test]
fn a_real_etcd_is_restored_by_its_own_tool() {
    run(Target::Real, async |member| a_restored_cluster_has_everything(member, Target::Real).await);
}

/// A forced start may have raised the lost cluster to the clock after the backup's end.
#[test]
fn a_restore_request_goes_at_least_to_the_clock_unless_it_names_a_bump() {
    run(Target::Binary, async |member: Member| {
        let backup = Backup::of(Shell::ours(&member));
        let running = backup.begin(&member, "").await;
        backup.finish(running, &member).await;
        let restore = async |request: &str| {
            let mut restored = Member::stopped(Target::Binary);
            restored.add_flags([
                "--auto-join".to_owned(),
                format!("--restore-request={request}"),
                format!("--restore-from={}", backup.path("store").display()),
                format!("--backup-key-file={}", backup.path("key").display()),
            ]);
            restored.launch().await;
            assert_eq!(restored.get("begun").await, member.get("begun").await);
            restored.revision().await
        };
        let began = etcd_rs_e2e::clock_revision();
        let raised = restore("1").await;
        assert!((began..=etcd_rs_e2e::clock_revision()).contains(&raised), "{raised}");
        assert_eq!(restore("1@bump-revision=1000").await, member.revision().await + 1000);
    });
}

/// Regression: the backup waited for an event of the last revision, which belonged to another prefix, and saved nothing.
#[test]
fn a_store_that_was_restored_by_prefix_is_saved_before_its_first_write() {
    run(Target::Binary, async |member: Member| {
        for key in ["kept/1", "other", "kept/2", "other"] {
            member.put(key, "").await;
        }
        let file = member.scratch().join("all.db");
        Shell::ours(&member).says(&["snapshot", "save", file.to_str().unwrap()]);
        let mut part = Member::restored(member.target(), &file, &["--prefix=kept/"]).0;
        part.launch().await;
        let backup = Backup::of(Shell::ours(&part));
        let run = backup.start("");
        logs(&run, "saved a snapshot");
        run.signal("TERM");
        assert!(run.ended().await.0.success());
        // As after `--bump-revision`, the file's hash includes the empty record of its revision.
        assert_eq!(backup.export("").0, 5);
        backup.says("verify @");
        let run = backup.start("");
        part.put("kept/3", "").await;
        backup.saved(&part).await;
        backup.finish(run, &part).await;
    });
}
