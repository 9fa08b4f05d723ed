//! The members restore their backup as docs/helm.md says, and leave it alone in the harmless situations.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use e2e::{eventually, programs, run_alone};
use serde_json::Value;

use super::release::Release;
use super::{VOTERS, ctl, members};
use crate::e2e;

const BACKUP: &str = "backup.url=s3://bucket,backup.keySecret=backup-key,backup.flags={--interval=200ms}";
/// A sole voter holds no election, so a short timeout only shortens the founding.
const SINGLE: &str =
    "tls.enabled=false,groups.voter.replicas=1,member.flags={--heartbeat-interval=20,--election-timeout=200}";

/// Installs a release with an empty bucket, and waits until `color` is saved as `blue`.
async fn install(values: &str) -> Release {
    let mut release = Release::new();
    for directory in ["backup-key", "bucket", "login"] {
        fs::create_dir(release.path(directory)).unwrap();
    }
    fs::write(release.path("login/password"), "first").unwrap();
    let key = release.path("backup-key/backup.key");
    assert!(
        Command::new(&programs().ctl).args(["backup", "new-key"]).arg(key).output().unwrap().status.success()
    );
    release.upgrade(&[BACKUP, values]);
    release.ready().await;
    save(&release, "blue").await;
    release
}

/// The cluster id and the revision.
async fn position(release: &Release) -> [u64; 2] {
    let response: Value = serde_json::from_str(&ctl(release, VOTERS[0], "get color -w json").await).unwrap();
    ["cluster_id", "revision"].map(|field| response["header"][field].as_u64().unwrap())
}

/// Writes `color`, and returns its revision once the backup has it.
async fn save(release: &Release, color: &str) -> u64 {
    ctl(release, VOTERS[0], &format!("put color {color}")).await;
    let [_, revision] = position(release).await;
    let is_saved = async || (backup_metric(release, "revision").await == revision).then_some(());
    eventually(&format!("revision {revision} in the backup"), is_saved).await;
    revision
}

async fn backup_metric(release: &Release, name: &str) -> u64 {
    let page =
        eventually("the backup's metrics", async || release.get("etcd-backup", "/metrics").await).await;
    let start = format!("etcd_rs_backup_{name} ");
    page.lines().find_map(|line| line.strip_prefix(&start)).unwrap().parse().unwrap()
}

async fn color(release: &mut Release) -> String {
    release.ready().await;
    ctl(release, VOTERS[0], "get color --print-value-only").await.trim_end().to_owned()
}

async fn waits(release: &mut Release, pod: &str, reason: &str) {
    eventually(reason, async || release.log(pod).contains(reason).then_some(())).await;
    assert!(release.probe(pod, "livenessProbe").await);
    assert!(!release.probe(pod, "readinessProbe").await);
}

/// Regression: the members founded an empty cluster without a password.
#[test]
fn empty_members_wait_for_a_request_and_come_back_with_their_users() {
    run_alone(async {
        // Without TLS, a cluster with authentication admits only its founders.
        let values = "tls.enabled=false,auth.rootPasswordSecret=login";
        let mut release = install(values).await;
        release.lose_volumes(&VOTERS);
        for pod in VOTERS {
            waits(&mut release, pod, "--set restore.request=1@empty").await;
        }
        fs::write(release.path("login/password"), "second").unwrap();
        release.upgrade(&[BACKUP, values, "restore.request=1"]);
        assert_eq!(members(&mut release).await.len(), 3);
        assert!(save(&release, "green").await > 1_000_000_000);
    });
}

/// Regression: two old volumes formed a second cluster beside the restored one.
#[test]
fn a_restore_waits_for_every_old_member_and_a_new_volume_needs_no_bucket() {
    run_alone(async {
        let mut release = install("groups.voter.replicas=3").await;
        let request = format!("restore.request=1@to-revision={}", position(&release).await[1]);
        save(&release, "red").await;
        release.upgrade_except(&[BACKUP, &request], &VOTERS[1..]);
        waits(&mut release, VOTERS[0], "still runs with the old data").await;
        release.upgrade(&[BACKUP, &request]);
        assert_eq!(members(&mut release).await.len(), 3);
        for pod in VOTERS {
            assert!(release.path(&format!("data-{pod}/data/member.before-restore-1/state")).exists());
        }

        let restored = position(&release).await;
        release.stop("etcd-backup");
        fs::rename(release.path("bucket"), release.path("unreachable")).unwrap();
        release.lose_volumes(&VOTERS[..1]);
        release.ready().await;
        release.uninstall();
        release.upgrade_except(&[BACKUP, &request], &["etcd-backup"]);
        release.ready().await;
        assert_eq!(position(&release).await, restored);
        release.lose_volumes(&VOTERS);
        waits(&mut release, VOTERS[0], "cannot list the backup").await;
    });
}

/// Regression: two members moved their data aside, although the third never got the request.
#[test]
fn a_restore_that_cannot_complete_moves_no_data_and_can_be_withdrawn() {
    run_alone(async {
        let mut release = install("tls.enabled=false").await;
        let [old, _] = position(&release).await;
        let request = format!("tls.enabled=false,restore.request=1@cluster={old:x}");
        release.stop(VOTERS[2]);
        release.upgrade_except(&[BACKUP, &request], &VOTERS[2..]);
        for pod in &VOTERS[..2] {
            let is_waiting =
                |line: &str| line.contains("is unchanged") && line.contains("voter-2 does not respond");
            eventually(pod, async || release.log(pod).lines().any(is_waiting).then_some(())).await;
        }
        release.upgrade(&[BACKUP, "tls.enabled=false"]);
        assert_eq!(color(&mut release).await, "blue");
        assert_eq!(position(&release).await[0], old);

        // Regression: the log recommended a restore, which lacked the last writes of the survivor.
        release.lose_volumes(&VOTERS[1..]);
        waits(&mut release, VOTERS[1], "continue from a member that has its data (etcd-voter-0)").await;
        assert!(!release.log(VOTERS[1]).contains("To restore the newest point"));
        release.upgrade(&[BACKUP, &request]);
        assert_eq!(color(&mut release).await, "blue");
        assert_ne!(position(&release).await[0], old);
    });
}

/// Regression: a request beyond the end of a stopped backup replaced intact data with an older state.
#[test]
fn a_request_beyond_the_backup_waits_until_it_names_the_older_point() {
    run_alone(async {
        let mut release = install("tls.enabled=false").await;
        let request = |release: &mut Release, request: &str| {
            let values = format!("tls.enabled=false,restore.request={request}");
            release.upgrade_except(&[BACKUP, &values], &["etcd-backup"]);
        };
        let [old, saved] = position(&release).await;
        release.stop("etcd-backup");
        // The first member lacks the write. The others are killed, so only their logs have it.
        release.stop(VOTERS[0]);
        let put = async || release.ctl(VOTERS[1], "put color red").status.success().then_some(());
        eventually("a write", put).await;
        for point in ["", "@now"] {
            let named = release.log(VOTERS[2]).matches("has later writes").count();
            release.uninstall();
            request(&mut release, &format!("1{point}"));
            let is_named = || release.log(VOTERS[2]).matches("has later writes").count() > named;
            eventually("the gap", async || is_named().then_some(())).await;
        }
        waits(&mut release, VOTERS[2], &format!("the backup ends with revision {saved} ")).await;
        request(&mut release, "");
        assert_eq!(color(&mut release).await, "red");
        assert_eq!(position(&release).await[0], old);

        let log = release.log(VOTERS[2]);
        request(&mut release, advised(&log));
        assert_eq!(color(&mut release).await, "blue");
    });
}

/// A restarted backup catches up, but cannot know when the writes were made.
#[test]
fn a_request_for_a_time_in_a_pause_of_the_backup_waits() {
    run_alone(async {
        let mut release = install(SINGLE).await;
        release.stop("etcd-backup");
        ctl(&release, VOTERS[0], "put color red").await;
        let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
        // A pause of up to ten seconds counts as none.
        let time = now() + 12;
        eventually("the requested time", async || (now() > time).then_some(())).await;
        release.upgrade(&[BACKUP, SINGLE]);
        release.ready().await;
        save(&release, "green").await;
        release.upgrade(&[BACKUP, SINGLE, &format!("restore.request=1@{time}")]);
        waits(&mut release, VOTERS[0], "the backup has no time between").await;
    });
}

/// Regression: the request passed the comparison, because the backup had the write, and then restored the state before it.
#[test]
fn a_request_for_a_time_waits_if_the_last_saved_write_has_no_time() {
    run_alone(async {
        let values = format!("{SINGLE},backup.flags={{--interval=1s}}");
        let mut release = install(&values).await;
        let failures = r#"failures_total{side="source"}"#;
        // A backup that loses its source saves what it has. The write then has a time only if a poll came in between.
        loop {
            ctl(&release, VOTERS[0], "put color red").await;
            let [_, revision] = position(&release).await;
            let before = backup_metric(&release, failures).await;
            release.stop(VOTERS[0]);
            eventually("the last upload", async || {
                let has_failed = backup_metric(&release, failures).await > before;
                (has_failed && backup_metric(&release, "spool_bytes").await == 0).then_some(())
            })
            .await;
            release.stop("etcd-backup");
            if exported(&release) == revision && timed(&release) < revision {
                break;
            }
            release.upgrade(&[BACKUP, &values]);
            release.ready().await;
            save(&release, "blue").await;
        }
        release.upgrade_except(&[BACKUP, &values, "restore.request=1@now"], &["etcd-backup"]);
        waits(&mut release, VOTERS[0], "but a time reaches only revision").await;
        let request = format!("restore.request={}", advised(&release.log(VOTERS[0])));
        release.upgrade_except(&[BACKUP, &values, &request], &["etcd-backup"]);
        assert_eq!(color(&mut release).await, "red");
    });
}

fn export(release: &Release, flags: &[&str]) -> std::process::Output {
    let directory = tempfile::tempdir().unwrap();
    let mut export = Command::new(&programs().ctl);
    export.args(["backup", "export", "--write-out=json"]).args(flags).arg("--key-file");
    export.args([release.path("backup-key/backup.key"), release.path("bucket"), directory.path().join("db")]);
    export.output().unwrap()
}

fn revision_of(export: &std::process::Output) -> u64 {
    assert!(export.status.success(), "{export:?}");
    serde_json::from_slice::<Value>(&export.stdout).unwrap()["point"]["revision"].as_u64().unwrap()
}

/// The newest revision of the backup.
fn exported(release: &Release) -> u64 {
    revision_of(&export(release, &[]))
}

/// The newest revision that has a time. An export names it when it refuses a later time.
fn timed(release: &Release) -> u64 {
    // An export waits for no upload if its time is that far ahead.
    let later = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 50;
    let output = export(release, &[&format!("--to-time=@{later}")]);
    match String::from_utf8_lossy(&output.stderr).split_once("--to-revision ") {
        Some((_, rest)) => rest.split(' ').next().unwrap().parse().unwrap(),
        None => revision_of(&output),
    }
}

/// The first request that a log advises.
fn advised(log: &str) -> &str {
    let mut requests = log.split(' ').filter_map(|word| word.strip_prefix("restore.request="));
    requests.find(|request| request.contains('@')).unwrap()
}

#[test]
fn a_stopped_backup_restores_an_idle_member_and_a_damaged_one() {
    run_alone(async {
        let mut release = install(SINGLE).await;
        let [_, revision] = position(&release).await;
        let has_time = || timed(&release) == revision;
        eventually("a time for the write", async || has_time().then_some(())).await;
        release.stop("etcd-backup");
        release.upgrade_except(&[BACKUP, SINGLE, "restore.request=1@now"], &["etcd-backup"]);
        assert_eq!(color(&mut release).await, "blue");
        ctl(&release, VOTERS[0], "put color red").await;
        release.uninstall();
        damage(&release.path(&format!("data-{}/data/member/state", VOTERS[0])));
        release.upgrade_except(&[BACKUP, SINGLE, "restore.request=2"], &["etcd-backup"]);
        assert_eq!(color(&mut release).await, "blue");
    });
}

/// Overwrites each file below a path.
fn damage(path: &Path) {
    match fs::read_dir(path) {
        Ok(entries) => entries.for_each(|entry| damage(&entry.unwrap().path())),
        Err(_) => fs::write(path, "damaged").unwrap(),
    }
}

/// Regression: the request blocked the snapshot, or moved it aside and served an empty store.
#[test]
fn a_used_request_leaves_a_later_snapshot_alone() {
    run_alone(async {
        let mut release = install("tls.enabled=false").await;
        let values = [BACKUP, "tls.enabled=false,restore.request=1@empty"];
        release.upgrade(&values);
        release.ready().await;
        save(&release, "later").await;
        let snapshot = release.path("snapshot.db");
        ctl(&release, VOTERS[0], &format!("snapshot save {}", snapshot.display())).await;
        release.uninstall();
        fs::remove_dir_all(release.path("bucket")).unwrap();
        fs::create_dir(release.path("bucket")).unwrap();
        let url = |pod: &str| format!("http://{pod}.etcd-members.shop.svc.cluster.local:2380");
        let members = VOTERS.map(|pod| format!("{pod}={}", url(pod))).join(",");
        for pod in VOTERS {
            let directory = release.path(&format!("data-{pod}/data"));
            fs::remove_dir_all(&directory).unwrap();
            let mut restore = programs().utl();
            restore
                .args(["snapshot", "restore", "--name", pod, "--initial-cluster", &members])
                .arg(&snapshot);
            restore.args(["--initial-advertise-peer-urls", &url(pod), "--data-dir"]).arg(directory);
            let output = restore.output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
        release.upgrade(&values);
        assert_eq!(color(&mut release).await, "later");
        release.lose_volumes(&VOTERS[..1]);
        release.ready().await;
        release.uninstall();
        release.upgrade(&values);
        assert_eq!(color(&mut release).await, "later");
    });
}

#[test]
fn a_request_that_names_another_cluster_replaces_nothing_and_the_logged_one_works() {
    run_alone(async {
        let mut release = install(SINGLE).await;
        let before = position(&release).await;
        release.upgrade(&[BACKUP, SINGLE, "restore.request=1@empty@cluster=abc"]);
        release.ready().await;
        assert_eq!(position(&release).await, before);
        assert!(release.log(VOTERS[0]).contains("names another cluster, and is ignored"));
        release.lose_volumes(&VOTERS[..1]);
        let advised = format!("restore.request=2@cluster={:x}", before[0]);
        waits(&mut release, VOTERS[0], &format!("--set {advised} --wait")).await;
        release.upgrade(&[BACKUP, SINGLE, &advised]);
        assert_eq!(color(&mut release).await, "blue");
    });
}

#[test]
fn a_request_can_be_taken_back_or_corrected_and_runs_once() {
    run_alone(async {
        let mut release = install(SINGLE).await;
        let request = |release: &mut Release, request: &str| {
            release.upgrade(&[BACKUP, SINGLE, &format!("restore.request={request}")]);
        };
        let [old, blue] = position(&release).await;
        request(&mut release, "1@2001-01-01T00:00:00Z");
        waits(&mut release, VOTERS[0], "The data of this member is unchanged").await;
        request(&mut release, "");
        release.ready().await;
        assert_eq!(position(&release).await[0], old);

        save(&release, "red").await;
        request(&mut release, "1");
        assert_eq!(color(&mut release).await, "red");
        let seen = save(&release, "green").await;
        let earlier = format!("2@to-revision={blue}");
        request(&mut release, &earlier);
        assert_eq!(color(&mut release).await, "blue");
        assert!(position(&release).await[1] > seen);

        save(&release, "white").await;
        let restored = position(&release).await;
        for rolled_back in ["1", &earlier] {
            request(&mut release, rolled_back);
            release.ready().await;
            assert_eq!(position(&release).await, restored);
        }
        release.lose_volumes(&VOTERS[..1]);
        waits(&mut release, VOTERS[0], "request 2 is done already").await;
        request(&mut release, "3,restore.automatic=");
        assert_eq!(color(&mut release).await, "white");
        request(&mut release, "4@empty");
        assert_eq!(color(&mut release).await, "");
        // The revision went back on purpose.
        save(&release, "black").await;
        request(&mut release, "5");
        assert_eq!(color(&mut release).await, "black");
    });
}

/// Regression: the request restored the store of a member that had started empty.
#[test]
fn a_request_must_choose_if_the_backup_has_saved_an_empty_member() {
    run_alone(async {
        let mut release = install(SINGLE).await;
        save(&release, "red").await;
        release.upgrade(&[SINGLE]);
        release.ready().await;
        release.lose_volumes(&VOTERS[..1]);
        release.ready().await;
        release.upgrade(&[BACKUP, SINGLE]);
        release.ready().await;
        save(&release, "stray").await;

        release.upgrade(&[BACKUP, SINGLE, "restore.request=1"]);
        waits(&mut release, VOTERS[0], "for the newest point").await;
        let log = release.log(VOTERS[0]);
        let advised = log.split(' ').find(|word| word.starts_with("1@chain=")).unwrap();
        release.upgrade(&[BACKUP, SINGLE, &format!("restore.request={advised}")]);
        assert_eq!(color(&mut release).await, "red");
    });
}

#[test]
fn a_copy_does_not_write_into_the_backup_that_it_restores() {
    run_alone(async {
        let mut release = install(SINGLE).await;
        release.stop("etcd-backup");
        let list = format!("backup list {} -w json", release.path("bucket").display());
        let before = ctl(&release, VOTERS[0], &list).await;
        release.lose_volumes(&VOTERS[..1]);
        release.upgrade(&[
            BACKUP,
            SINGLE,
            "backup.url=s3://staging,restore.from=s3://bucket,restore.request=1",
        ]);
        assert_eq!(color(&mut release).await, "blue");
        save(&release, "green").await;
        // A refresh discards the clone's own writes, although the backup that it reads lacks them.
        release.upgrade(&[
            BACKUP,
            SINGLE,
            "backup.url=s3://staging,restore.from=s3://bucket,restore.request=2",
        ]);
        assert_eq!(color(&mut release).await, "blue");
        assert_eq!(ctl(&release, VOTERS[0], &list).await, before);
    });
}

#[test]
fn the_earlier_values_for_a_restore_still_work() {
    run_alone(async {
        let mut release = install(SINGLE).await;
        let flags = format!("repair.exportFlags={{--to-revision={}}}", position(&release).await[1]);
        save(&release, "red").await;
        release.lose_volumes(&VOTERS[..1]);
        release.upgrade(&[BACKUP, SINGLE, "repair.member=etcd-voter-0,repair.fromBackup=true", &flags]);
        assert_eq!(color(&mut release).await, "blue");
    });
}
