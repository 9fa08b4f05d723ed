//! A forgotten flag or an empty source destroys and exposes nothing.

use std::fs;

use etcd_rs_e2e::{Shell, Target, eventually, run};

use super::{Backup, logs, state};

#[test]
fn encryption_and_retention_belong_to_the_backup() {
    run(Target::Binary, async |member| {
        let backup = Backup::of(Shell::ours(&member));
        let first = backup.start("");
        logs(&first, "the retention is 168h");
        logs(&first, "saved a snapshot");
        member.put("a", "").await;
        backup.saved(&member).await;
        let second = backup.start("--retention 90d");
        logs(&first, "the retention is 2160h");
        drop(first);
        member.put("b", "").await;
        backup.finish(second, &member).await;
        logs(&backup.start(""), "the retention is 2160h");
        backup.refuses("run store", "is encrypted with the key");
        backup.objects("changes").into_iter().for_each(|file| fs::remove_file(file).unwrap());
        logs(&backup.start(""), "nothing is deleted");
    });
}

#[test]
fn the_last_state_before_a_wipe_outlasts_the_retention() {
    run(Target::Binary, async |mut member| {
        let backup = Backup::of(Shell::ours(&member));
        let _running = backup.begin(&member, "--retention 1ms --snapshot-interval 100ms").await;
        let last = state(&member).await;
        member.kill();
        member.wipe();
        member.launch().await;
        eventually("the expiry of later revisions", async || {
            member.put("other", "").await;
            backup.ranges().get(1).filter(|range| range.1 > last.0 + 10).map(drop)
        })
        .await;
        assert_eq!(backup.export(&format!("--to-revision {}", last.0)), last);
    });
}
