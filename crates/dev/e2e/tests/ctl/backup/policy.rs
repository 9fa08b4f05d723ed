//! A forgotten flag or an empty source destroys and exposes nothing.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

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
fn a_copy_keeps_the_points_of_production() {
    run(Target::Binary, async |production| {
        let backup = Backup::of(Shell::ours(&production));
        let copy = Member::start(Target::Binary).await;
        let running = backup.begin(&production, "--retention 30d --snapshot-interval 100ms").await;
        (0..2).for_each(|_| drop(logs(&running, "saved a snapshot")));
        drop(running);
        // Production is silent at first, as if a restore had replaced it.
        let points = backup.objects("snapshot");
        let staging = beside(&backup, &copy);
        let copying = staging.start("--retention 1ms --snapshot-interval 100ms");
        (0..2).for_each(|_| drop(logs(&copying, "old objects")));
        assert!(points.iter().all(|point| point.exists()));
        drop(copying);

        let copying = staging.start("--retention 1d");
        logs(&copying, "following");
        copy.put("newest", "").await;
        staging.saved(&copy).await;
        backup.refuses("run @ --interval 100ms", "stop the other backup");
        staging.finish(copying, &copy).await;
        let running = backup.start("");
        logs(&running, "the retention is 720h");
        logs(&running, "saved a snapshot");
        staging.refuses("run @ --interval 100ms", "its own location");
    });
}

#[test]
fn a_copy_that_begins_beside_production_stays_out() {
    run(Target::Binary, async |production| {
        let backup = Backup::of(Shell::ours(&production));
        let copy = Member::start(Target::Binary).await;
        let running = backup.begin(&production, "").await;
        let staging = beside(&backup, &copy);
        let copying = staging.start("");
        logs(&copying, "saved a snapshot");
        production.put("later", "").await;
        let (status, _, log) = copying.ended().await;
        assert!(!status.success() && log.concat().contains("its own location"), "{log:?}");

        stop(running).await;
        let snapshots = backup.objects("snapshot");
        staging.refuses("run @ --interval 100ms", "its own location");
        assert_eq!(backup.objects("snapshot"), snapshots);
        // The new chain does not overlap the copy, so an export needs no choice.
        let running = backup.start("");
        logs(&running, "saved a snapshot");
        backup.finish(running, &production).await;
    });
}

async fn stop(running: Running) {
    running.signal("TERM");
    let (status, _, log) = running.ended().await;
    assert!(status.success(), "{log:#?}");
}

/// The files of the cluster that has the file `first`.
fn objects_of_first(backup: &Backup, first: &Path) -> Vec<PathBuf> {
    let cluster =
        |file: &Path| file.parent().unwrap().file_name().unwrap().to_str().unwrap()[..16].to_owned();
    let mut files = [backup.objects("snapshot"), backup.objects("changes")].concat();
    files.retain(|file| cluster(file) == cluster(first));
    files
}

/// Regression: the old hosts booted once, and the backup of their successor then exited at each start.
#[test]
fn a_replaced_cluster_returns_only_when_its_successor_is_not_saved() {
    run(Target::Binary, async |old| {
        let backup = Backup::of(Shell::ours(&old));
        let new = Member::start(Target::Binary).await;
        drop(backup.begin(&old, "").await);
        let first = backup.objects("snapshot").remove(0);
        let objects = objects_of_first(&backup, &first);
        let successor = beside(&backup, &new);
        let running = successor.begin(&new, "--interval 1s").await;
        backup.refuses("run @ --interval 100ms", "stop the other backup");

        // The successor keeps the location during a restart.
        stop(running).await;
        let returning = backup.start("");
        logs(&returning, "waiting");
        let running = successor.start("");
        new.put("last", "").await;
        let (status, _, log) = returning.ended().await;
        assert!(!status.success() && log.concat().contains("stop the other backup"), "{log:?}");
        assert_eq!(objects_of_first(&backup, &first), objects);
        successor.finish(running, &new).await;

        let running = backup.start("");
        logs(&running, "saved a snapshot");
        backup.finish(running, &old).await;
    });
}

/// Regression: the backup of a successor that had died stopped like a killed one, and kept the location for 11 minutes.
#[test]
fn a_backup_that_stops_without_its_source_frees_the_location() {
    run(Target::Binary, async |old| {
        let backup = Backup::of(Shell::ours(&old));
        let mut new = Member::start(Target::Binary).await;
        drop(backup.begin(&old, "").await);
        let successor = beside(&backup, &new);
        let running = successor.begin(&new, "").await;
        new.put("last", "").await;
        successor.saved(&new).await;
        new.kill();
        stop(running).await;
        backup.says("verify @");
        logs(&backup.start(""), "saved a snapshot");
    });
}

/// Regression: a process that had outlived its source, or a pause, continued its chain. The successor then counted as a copy.
#[test]
fn an_interrupted_backup_does_not_continue_its_chain_behind_a_successor() {
    for (is_paused, is_successor_saved) in [(false, true), (false, false), (true, true), (true, false)] {
        run(Target::Binary, async |mut old| {
            let backup = Backup::of(Shell::ours(&old));
            let new = Member::start(Target::Binary).await;
            let interrupted = backup.begin(&old, "").await;
            let first = backup.objects("snapshot").remove(0);
            if is_paused {
                interrupted.signal("STOP");
            } else {
                old.kill();
            }
            let began = Instant::now();
            let successor = beside(&backup, &new);
            let running = successor.begin(&new, "").await;
            let objects = objects_of_first(&backup, &first);
            let running = if is_successor_saved {
                Some(running)
            } else {
                stop(running).await;
                None
            };
            if is_paused {
                // A process that misses two audits has been away.
                eventually("a long pause", async || (began.elapsed().as_millis() > 1200).then_some(())).await;
                interrupted.signal("CONT");
            } else {
                old.launch().await;
            }
            old.put("returned", "").await;
            logs(&interrupted, "starting over");

            let running = match running {
                Some(running) => {
                    let (status, _, log) = interrupted.ended().await;
                    assert!(!status.success() && log.concat().contains("stop the other backup"), "{log:?}");
                    // The last segment before the interruption may arrive late.
                    assert!(objects_of_first(&backup, &first).len() <= objects.len() + 1);
                    running
                }
                None => {
                    logs(&interrupted, "saved a snapshot");
                    backup.finish(interrupted, &old).await;
                    let running = successor.start("");
                    logs(&running, "saved a snapshot");
                    running
                }
            };
            new.put("last", "").await;
            successor.finish(running, &new).await;
        });
    }
}

/// The former source overlaps its successor as soon as it follows it.
#[test]
fn a_promoted_standby_keeps_the_location_of_its_source() {
    run(Target::Binary, async |source| {
        let backup = Backup::of(Shell::ours(&source));
        let mut standby = Member::stopped(Target::Binary);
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
        let backup = Backup::of(Shell::ours(&old));
        let new = Member::start(Target::Binary).await;
        let flags = "--retention 3s --snapshot-interval 100ms";
        let running = backup.begin(&old, flags).await;
        (0..2).for_each(|_| drop(logs(&running, "saved a snapshot")));
        drop(running);
        let points = backup.objects("snapshot");
        let successor = beside(&backup, &new);
        let _running = successor.start(flags);
        let left = || points.iter().filter(|point| point.exists()).count();
        eventually("the expiry of all but the last state", async || (left() == 1).then_some(())).await;
    });
}
