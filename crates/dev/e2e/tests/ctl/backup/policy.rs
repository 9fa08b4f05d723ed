//! A forgotten flag or an empty source destroys and exposes nothing.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;

use etcd_rs_e2e::{Member, Running, Shell, Target, eventually, run};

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

/// A backup of another cluster to the location of `backup`, with its key.
fn beside(backup: &Backup, member: &Member) -> Backup {
    let other =
        Backup { location: backup.path("store").display().to_string(), ..Backup::of(Shell::ours(member)) };
    fs::copy(backup.path("key"), other.path("key")).unwrap();
    other
}

/// Regression: a copy with a shorter retention deleted the old points of production, and then passed for its successor.
#[test]
fn a_copy_keeps_the_points_of_production_and_exits() {
    run(Target::Binary, async |production| {
        let (backup, copy) = (Backup::of(Shell::ours(&production)), Member::start(Target::Binary).await);
        let running = backup.begin(&production, "--retention 30d --snapshot-interval 100ms").await;
        (0..2).for_each(|_| drop(logs(&running, "saved a snapshot")));
        drop(running);
        // Production is silent at first, as if a restore had replaced it.
        let (points, staging) = (backup.objects("snapshot"), beside(&backup, &copy));
        let copying = staging.start("--retention 1ms --snapshot-interval 100ms");
        (0..2).for_each(|_| drop(logs(&copying, "old objects")));
        assert!(points.iter().all(|point| point.exists()));
        drop(copying);

        let copying = staging.start("--retention 1d");
        logs(&copying, "following");
        copy.put("newest", "").await;
        staging.saved(&copy).await;
        let running = backup.start("");
        logs(&running, "the retention is 720h");
        logs(&running, "saved a snapshot");
        // A cluster without a later revision might have handed over to production.
        while copy.revision().await <= production.revision().await {
            copy.put("more", "").await;
        }
        let (status, _, log) = copying.ended().await;
        assert!(!status.success() && log.concat().contains("its own location"), "{log:?}");

        // Production goes on, and the copy stays out even without it.
        production.put("later", "").await;
        backup.saved(&production).await;
        drop(running);
        let snapshots = backup.objects("snapshot");
        staging.refuses("run @ --interval 100ms", "its own location");
        assert_eq!(backup.objects("snapshot"), snapshots);
        logs(&backup.start(""), "following");
    });
}

/// The former source overlaps its successor as soon as it follows it.
#[test]
fn a_promoted_standby_keeps_the_location_of_its_source() {
    run(Target::Binary, async |source| {
        let (backup, mut standby) = (Backup::of(Shell::ours(&source)), Member::stopped(Target::Binary));
        standby.add_flags([format!("--standby-of={}", source.client_url())]);
        standby.launch().await;
        drop(backup.begin(&source, "").await);
        Shell::ours(&standby).says(&["standby", "promote"]);
        let successor = beside(&backup, &standby);
        let running = successor.start("");
        logs(&running, "saved a snapshot");
        drop(running);
        Shell::ours(&source).says(&["standby", "follow", standby.client_url()]);
        let former = backup.start("");
        standby.put("later", "").await;
        let revision = standby.revision().await;
        eventually("the source follows", async || (source.revision().await >= revision).then_some(())).await;
        backup.saved(&source).await;
        drop(former);
        let running = successor.start("");
        standby.put("newest", "").await;
        successor.saved(&standby).await;
        drop(running);
    });
}

/// Regression: each user could read an unencrypted backup in an existing directory.
#[test]
fn only_unencrypted_chains_are_closed_to_other_users() {
    run(Target::Binary, async |member| {
        let backup = Backup::of(Shell::ours(&member));
        let open = |path: &Path| fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
        let is_open = |path: &Path| path.metadata().unwrap().mode() & 0o077 != 0;
        let save = |line: &str| {
            let run = backup.command(line);
            let mut command = Command::new("/bin/sh");
            command.args(["-c", "umask 022; exec \"$@\"", "sh"]).arg(run.get_program()).args(run.get_args());
            logs(&Running::new(command.env_clear().current_dir(backup.path(""))), "saved a snapshot");
        };
        fs::create_dir(backup.path("store")).unwrap();
        open(&backup.path("store"));
        save("run store --interval 100ms");
        let plain = backup.objects("snapshot")[0].parent().unwrap().to_owned();
        assert!(!is_open(&plain));
        backup.says("export store out.db");
        assert!(!is_open(&backup.path("out.db")));

        // As an earlier version has left it.
        open(&plain);
        save("run @ --interval 100ms");
        let encrypted =
            backup.objects("snapshot").into_iter().find(|file| !file.starts_with(&plain)).unwrap();
        assert!(!is_open(&plain) && encrypted.ancestors().take(3).all(is_open));
    });
}

#[test]
fn the_points_of_a_replaced_cluster_expire() {
    run(Target::Binary, async |old| {
        let (backup, new) = (Backup::of(Shell::ours(&old)), Member::start(Target::Binary).await);
        let flags = "--retention 3s --snapshot-interval 100ms";
        let running = backup.begin(&old, flags).await;
        (0..2).for_each(|_| drop(logs(&running, "saved a snapshot")));
        drop(running);
        let (points, successor) = (backup.objects("snapshot"), beside(&backup, &new));
        let _running = successor.start(flags);
        let left = || points.iter().filter(|point| point.exists()).count();
        eventually("the expiry of all but the last state", async || (left() == 1).then_some(())).await;
    });
}
