//! The data directories of all releases, which `scripts/record-data` has written, must open with the same contents.

use std::fs::{self, File};
use std::path::Path;

use etcd_rs_e2e::{Member, Shell, Target, eventually, run_alone};
use flate2::read::GzDecoder;
use tempfile::TempDir;

use super::{libraries, listing};

/// The releases before standbys, and those before `Db` and `Replica`. Every other release must have their directories.
const WITHOUT_STANDBYS: &[&str] = &["82f4f7b", "c6dea21"];
const WITHOUT_LIBRARIES: &[&str] = &["82f4f7b", "c6dea21", "7c17a6f"];

/// Checks a copy of the stopped and of the killed directory of each release.
fn each_directory(prefix: &str, except: &[&str], check: impl AsyncFn(&Path)) {
    let mut checked = 0;
    for archive in fs::read_dir(listing("data")).unwrap().map(Result::unwrap) {
        let release = archive.file_name().to_str().unwrap().replace(".tar.gz", "");
        if except.contains(&release.as_str()) {
            continue;
        }
        let unpacked = TempDir::with_prefix(format!("{release}-")).unwrap();
        tar::Archive::new(GzDecoder::new(File::open(archive.path()).unwrap())).unpack(&unpacked).unwrap();
        for end in ["stopped", "killed"] {
            let dir = unpacked.path().join(format!("{prefix}{end}"));
            assert!(dir.is_dir(), "{} is missing", dir.display());
            run_alone(check(&dir));
            checked += 1;
        }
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
fn a_db_keeps_its_keys_history_and_leases() {
    each_directory("db-", WITHOUT_LIBRARIES, async |dir| libraries::check_db(dir).await.unwrap());
}

#[test]
fn a_replica_has_applied_each_command_once() {
    each_directory("replica-", WITHOUT_LIBRARIES, async |dir| libraries::check_replica(dir).await.unwrap());
}
