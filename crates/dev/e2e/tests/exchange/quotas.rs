//! Quotas by prefix, and the alarm of an exhausted quota, in snapshots.

use e2e::{Member, Settings, Shell, Target, eventually, put, run_alone};

use crate::{e2e, restore, save, succeeded};

/// Regression: the alarm of the old cluster never ended, however large the new quota was.
#[test]
fn a_full_store_takes_writes_after_it_has_moved_to_a_larger_quota() {
    run_alone(async {
        let takes_writes = async |member: &Member| {
            eventually("the end of the alarm", async || member.kv().put(put("k", "v")).await.ok()).await;
        };
        for target in [Target::Binary, Target::Real] {
            let settings = Settings { quota_backend_bytes: Some(1 << 20), ..Settings::default() };
            let mut full = Member::start_with(target, settings).await;
            let value = "x".repeat(200_000);
            while full.kv().put(put("large", &value)).await.is_ok() {}
            let is_raised =
                async || Shell::ours(&full).says(&["alarm", "list"]).contains("NOSPACE").then_some(());
            eventually("the alarm", is_raised).await;
            takes_writes(&restore(Target::Binary, &save(Target::Binary, &full, "full"), &[]).await).await;
            if target == Target::Real {
                full.kill();
                let (mut migrated, mut command) = Member::migrating(&full.data_dir(), &[]);
                succeeded(&command.output().unwrap());
                migrated.launch().await;
                takes_writes(&migrated).await;
            }
        }
    });
}

/// etcd ignores the quotas of a snapshot.
#[test]
fn quotas_are_restored_by_etcd_rs_only() {
    run_alone(async {
        let member = Member::start(Target::Binary).await;
        Shell::ours(&member).says(&["quota", "set", "t", "--keys=1"]);
        member.put("t1", "v").await;
        Shell::ours(&member).says(&["quota", "set", "h", "--history=20"]);
        member.put("h", "v").await;
        member.put("h", "v").await;
        let snapshot = save(Target::Binary, &member, "snapshot");

        let mut ours = restore(Target::Binary, &snapshot, &[]).await;
        for _ in 0..2 {
            let ctl = Shell::ours(&ours);
            assert_eq!(
                ctl.says(&["quota", "list"]),
                "h: size 2 B, keys 1, history 28 B of 20 B\nt: size 3 B, keys 1 of 1\n"
            );
            assert_eq!(ctl.run(&["put", "h", "v"]).code, Some(1));
            assert_eq!(ctl.run(&["put", "t2", "v"]).code, Some(1));
            ours.stop("TERM").await;
            ours.launch().await;
        }

        let theirs = restore(Target::Real, &snapshot, &[]).await;
        theirs.put("t2", "v").await;
    });
}
