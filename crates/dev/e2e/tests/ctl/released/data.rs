//! The data directories of all releases, which `scripts/record-data` has written, must open with the same contents.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use etcd_rs_e2e::{Member, Shell, Target, eventually, programs, run_alone};
use flate2::read::GzDecoder;
use tempfile::TempDir;

use super::{libraries, listing};

/// The releases before standbys, before `Db` and `Replica`, and before `init` and exempt puts. Every other release must have
/// their directories.
const WITHOUT_STANDBYS: &[&str] = &["82f4f7b", "c6dea21"];
const WITHOUT_LIBRARIES: &[&str] = &["82f4f7b", "c6dea21", "7c17a6f"];
const WITHOUT_INIT: &[&str] = &["82f4f7b", "c6dea21", "7c17a6f", "decc391", "37470bf", "f8427ee"];

/// Checks a copy of the stopped and of the killed directory of each release.
fn each_directory(prefix: &str, except: &[&str], check: impl AsyncFn(&Path)) {
    each_archive(except, |unpacked| {
        for end in ["stopped", "killed"] {
            let dir = unpacked.join(format!("{prefix}{end}"));
            assert!(dir.is_dir(), "{} is missing", dir.display());
            run_alone(check(&dir));
        }
    });
}

fn each_archive(except: &[&str], check: impl Fn(&Path)) {
    let mut checked = 0;
    for archive in fs::read_dir(listing("data")).unwrap().map(Result::unwrap) {
        let release = archive.file_name().to_str().unwrap().replace(".tar.gz", "");
        if except.contains(&release.as_str()) {
            continue;
        }
        let unpacked = TempDir::with_prefix(format!("{release}-")).unwrap();
        tar::Archive::new(GzDecoder::new(File::open(archive.path()).unwrap())).unpack(&unpacked).unwrap();
        check(unpacked.path());
        checked += 1;
    }
    assert!(checked > 0, "no release has such a directory");
}

/// Starts a member on the directory, and repeats the commands that the release has answered.
async fn check_member(dir: &Path) {
    let mut member = Member::stopped(Target::Binary);
    member.add_flags([format!("--data-dir={}", dir.display())]);
    member.begin().await;
    // `launch` would wait for a read, for which a standby needs its source.
    eventually("a member that serves", async || {
        assert_eq!(member.ended(), None, "{}", dir.display());
        fs::read_to_string(member.log()).unwrap().contains("serving client traffic").then_some(())
    })
    .await;
    let transcript = fs::read_to_string(dir.with_extension("txt")).unwrap();
    for block in transcript.strip_prefix("$ ").unwrap().split("$ ") {
        let (command, released) = block.split_once('\n').unwrap();
        let said = Shell::ours(&member).run(&command.split(' ').collect::<Vec<_>>());
        let current = if said.code == Some(0) { &said.out } else { "refused\n" };
        assert!(
            if released == "*\n" { said.code == Some(0) } else { matches(released, current) },
            "{}: {command}\n--- released\n{released}--- now\n{current}{}",
            dir.display(),
            said.err
        );
    }
}

/// A `*` matches any text within a line.
fn matches(released: &str, current: &str) -> bool {
    released.lines().count() == current.lines().count()
        && released.lines().zip(current.lines()).all(|(released, current)| match released.split_once('*') {
            Some((start, end)) => current.starts_with(start) && current.ends_with(end),
            None => released == current,
        })
}

#[test]
fn a_member_keeps_its_keys_history_leases_users_and_quotas() {
    each_directory("", &[], check_member);
}

#[test]
fn a_restored_member_keeps_its_contents() {
    each_directory("restored-", &[], check_member);
}

#[test]
fn a_standby_can_be_promoted() {
    each_directory("standby-", WITHOUT_STANDBYS, check_member);
}

#[test]
fn a_fenced_member_stays_fenced() {
    each_directory("fenced-", WITHOUT_STANDBYS, check_member);
}

#[test]
fn a_full_store_keeps_its_exempt_puts() {
    each_directory("full-", WITHOUT_INIT, check_member);
}

#[test]
fn a_directory_of_init_keeps_its_secrets_and_edits_when_a_member_is_added() {
    each_archive(WITHOUT_INIT, |unpacked| {
        let dir = unpacked.join("init");
        let read = |file: &str| fs::read_to_string(dir.join(file)).unwrap();
        let secrets =
            ["authorities/ca.key", "authorities/peer-ca.key", "root/root-password", "root/backup.key"];
        let before = secrets.map(read);
        let settings = ["node1/etcd-rs.env", "node2/etcd-rs.env"];
        let settings_before = settings.map(read);
        let added =
            Command::new(&programs().utl).arg("init").arg(&dir).arg("node4=192.0.2.4").output().unwrap();
        assert!(added.status.success(), "{added:?}");
        assert_eq!(secrets.map(read), before);
        assert_eq!(read("node4/peer-ca.crt"), read("node1/peer-ca.crt"));
        for (before, after) in settings_before.iter().zip(settings.map(read)) {
            let is_lost = |line: &&str| line.starts_with("ETCD_") && !after.lines().any(|kept| kept == *line);
            let changed = before.lines().filter(is_lost).map(|line| line.split_once('=').unwrap().0);
            assert_eq!(Vec::from_iter(changed), ["ETCD_INITIAL_CLUSTER"]);
            assert!(after.contains("node4=https://192.0.2.4:2380"), "{after}");
        }
    });
}

#[test]
fn a_db_keeps_its_keys_history_and_leases() {
    each_directory("db-", WITHOUT_LIBRARIES, async |dir| libraries::check_db(dir).await.unwrap());
}

#[test]
fn a_replica_has_applied_each_command_once() {
    each_directory("replica-", WITHOUT_LIBRARIES, async |dir| libraries::check_replica(dir).await.unwrap());
}
