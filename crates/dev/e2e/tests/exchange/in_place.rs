//! A member starts on a directory that etcd's own `snapshot restore` has written, but not on one that etcd has used.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use e2e::random::Source;
use e2e::{
    Cluster, Member, PowerFailures, Target, eventually, programs, real_is_before, real_utl, run_alone,
};

use crate::history::{admin, write};
use crate::killed::outline;
use crate::migrate::state_of;
use crate::{e2e, save, succeeded};

async fn snapshot() -> (Member, PathBuf) {
    let etcd = Member::start(Target::Real).await;
    write(&admin(&etcd).await, &mut Source::new(1)).await;
    etcd.put("kept", "yes").await;
    let snapshot = save(Target::Real, &etcd, "snapshot");
    (etcd, snapshot)
}

/// A stopped etcd-rs on a directory from the real tool.
fn restored(snapshot: &Path, flags: &[&str]) -> Member {
    let (mut member, output) = Member::restored(Target::Real, snapshot, flags);
    succeeded(&output);
    member.set_target(Target::Binary);
    member
}

/// Starts a member that must fail without a change of its files, and returns the error.
async fn refusal(member: &mut Member) -> String {
    let before = state_of(&member.data_dir());
    member.set_target(Target::Binary);
    member.begin().await;
    assert!(!eventually("the refusal", async || member.ended()).await.success());
    member.kill();
    assert!(state_of(&member.data_dir()) == before);
    let log = fs::read_to_string(member.log()).unwrap();
    let line: serde_json::Value = serde_json::from_str(log.lines().last().unwrap()).unwrap();
    line["error"].as_str().unwrap().to_owned()
}

/// Runs the command in the error, and gives the member the new directory.
fn follow_advice(member: &mut Member, error: &str) {
    let mut shell = Command::new("/bin/sh");
    shell.env("PATH", programs().utl.parent().unwrap()).args(["-c", error.split('`').nth(1).unwrap()]);
    succeeded(&shell.output().unwrap());
    member.add_flags([format!("--data-dir={}-rs", member.data_dir().display())]);
}

#[test]
fn a_restored_directory_is_converted_once_and_the_original_is_kept() {
    run_alone(async {
        let (etcd, snapshot) = snapshot().await;
        let all = e2e::range("\0", "\0");
        let mut member = restored(&snapshot, &[]);
        let dir = member.data_dir();
        let aside = member.scratch().to_owned();
        member.launch().await;
        assert_eq!(member.range(all.clone()).await.kvs, etcd.range(all.clone()).await.kvs);
        // Regression: the revision stayed, so a client that had seen later writes kept them.
        let lost = api::etcdserverpb::RangeRequest { revision: etcd.revision().await + 1, ..all };
        assert!(member.kv().range(lost).await.unwrap_err().message().ends_with("has been compacted"));
        let skipped = member.revision().await - etcd.revision().await;
        let mut ours = member.put("kept", "changed").await.header.unwrap();
        ours.revision -= skipped;
        member.kill();
        member.launch().await;
        assert_eq!(member.get("kept").await.unwrap().value, "changed");
        member.stop("TERM").await;

        fs::rename(dir.join("member"), aside.join("converted")).unwrap();
        fs::rename(aside.join("converted/etcdutl"), dir.join("member")).unwrap();
        member.set_target(Target::Real);
        member.launch().await;
        let theirs = member.put("kept", "changed").await.header.unwrap();
        let [ours, theirs] = [ours, theirs].map(|head| (head.cluster_id, head.member_id, head.revision));
        assert_eq!(ours, theirs);
    });
}

#[test]
fn a_bumped_revision_is_kept() {
    run_alone(async {
        if real_is_before("3.6") {
            return;
        }
        let (etcd, snapshot) = snapshot().await;
        let mut member = restored(&snapshot, &["--bump-revision=1000", "--mark-compacted"]);
        member.launch().await;
        let next = async |member: &Member| member.put("a", "b").await.header.unwrap().revision;
        // The snapshot of an etcd that has run since its bump needs another one.
        let (mut bumped, _) =
            Member::restored(Target::Real, &snapshot, &["--bump-revision=1000", "--mark-compacted"]);
        bumped.launch().await;
        let is_compacted =
            || fs::read_to_string(bumped.log()).unwrap().contains("finished scheduled compaction");
        eventually("the compaction", async || is_compacted().then_some(())).await;
        let mut again = restored(&save(Target::Real, &bumped, "snapshot"), &[]);
        again.launch().await;
        assert!(next(&again).await > next(&bumped).await + 1_000_000_000);
        assert_eq!(next(&member).await, next(&etcd).await + 1000);
        assert_eq!(member.get("kept").await.unwrap().value, "yes");
    });
}

#[test]
fn a_separate_log_is_found_by_its_flag_and_named_in_the_command() {
    run_alone(async {
        let (etcd, snapshot) = snapshot().await;
        for has_run in [false, true] {
            let flag = format!("--wal-dir={}/etcd's log {has_run}", etcd.scratch().display());
            let mut member = restored(&snapshot, &[&flag]);
            assert!(refusal(&mut member).await.contains("Set --wal-dir"));
            member.add_flags([flag]);
            if has_run {
                member.set_target(Target::Real);
                member.launch().await;
                member.stop("TERM").await;
                let error = refusal(&mut member).await;
                follow_advice(&mut member, &error);
            }
            member.launch().await;
            assert_eq!(member.get("kept").await.unwrap().value, "yes");
        }
    });
}

#[test]
fn three_members_form_their_cluster_whichever_tool_has_restored_them() {
    run_alone(async {
        let (_etcd, snapshot) = snapshot().await;
        let cluster = Cluster::start_on(Target::Binary, async |member, all| {
            let mut utl = if member.name() == "m0" { programs().utl() } else { Command::new(real_utl()) };
            utl.args(["snapshot", "restore"]).arg(&snapshot).arg("--data-dir").arg(member.data_dir());
            utl.args(["--name", member.name(), "--initial-cluster", all, "--initial-cluster-token=new"]);
            succeeded(&utl.args(["--initial-advertise-peer-urls", member.peer_url()]).output().unwrap());
        })
        .await;
        for number in cluster.numbers() {
            assert_eq!(
                cluster[number].get("kept").await.unwrap().version,
                i64::try_from(number).unwrap() + 1
            );
            cluster[number].put("kept", "again").await;
        }
    });
}

#[test]
fn the_members_of_an_etcd_that_has_run_are_told_the_command() {
    run_alone(async {
        let mut cluster = Cluster::start(Target::Real).await;
        let leader = cluster.leader().await;
        cluster[leader].put("kept", "yes").await;
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        for number in others {
            cluster[number].kill();
        }
        cluster[leader].stop("TERM").await;
        for number in cluster.numbers() {
            let error = refusal(&mut cluster[number]).await;
            if number != leader {
                cluster[number].wipe();
                let dirs = [leader, number].map(|number| cluster[number].data_dir());
                succeeded(&Command::new("cp").arg("-rT").args(dirs).output().unwrap());
                assert_eq!(refusal(&mut cluster[number]).await, error, "the copy changes no name");
            }
            follow_advice(&mut cluster[number], &error);
        }
        cluster.launch_all().await;
        assert_eq!(cluster[others[0]].get("kept").await.unwrap().value, "yes");
    });
}

#[test]
fn a_conversion_that_is_killed_at_any_file_operation_is_finished_by_the_next_start() {
    run_alone(async {
        let (_etcd, snapshot) = snapshot().await;
        let mut member = restored(&snapshot, &[]);
        let dir = member.data_dir();
        let original = member.scratch().join("original");
        fs::rename(&dir, &original).unwrap();
        let mut checked = std::collections::BTreeSet::new();
        let mut was_between_renames = false;
        let mut operation = 0;
        let mut misses = 0;
        loop {
            operation += 1;
            drop(fs::remove_dir_all(&dir));
            succeeded(&Command::new("cp").arg("-r").args([&original, &dir]).output().unwrap());
            let mut server = Command::new(&programs().server);
            server.env_clear().stderr(Stdio::null()).arg("--data-dir").arg(&dir);
            for flag in ["listen-peer", "listen-client", "advertise-client"] {
                server.arg(format!("--{flag}-urls=http://127.0.0.1:0"));
            }
            assert_eq!(PowerFailures::kill_at(&mut server, operation).status().unwrap().signal(), Some(9));
            if dir.join("member/log").exists() {
                if was_between_renames {
                    break;
                }
                // RocksDB's threads change the number of operations a little, so a sweep can miss one moment.
                operation -= 8;
                misses += 1;
                assert!(misses < 10, "no kill has come between the two renames");
                continue;
            }
            was_between_renames |= !dir.join("member").exists();
            if checked.insert(outline(&dir)) {
                member.launch().await;
                assert_eq!(member.get("kept").await.unwrap().value, "yes", "operation {operation}");
                member.kill();
                assert_eq!(outline(&dir.join("member/etcdutl")), outline(&original.join("member")));
                assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "operation {operation}");
            }
        }
    });
}
