//! The data directory of a stopped etcd-rs: it is copied with common tools, and restored like a snapshot.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use api::etcdserverpb as pb;
use e2e::random::Source;
use e2e::{Cluster, Member, Session, Settings, Target, eventually, programs, run_alone};

use crate::history::{seen, write};
use crate::migrate::{overwrite, state_of};
use crate::{e2e, failure, restore, status, succeeded, text};

/// Runs `etcd-rs-utl snapshot save`.
fn save(data_dir: &Path, file: &Path, flags: &[&str]) -> Output {
    programs().utl().args(["snapshot", "save"]).args([data_dir, file]).args(flags).output().unwrap()
}

fn copy(flags: &str, from: impl AsRef<OsStr>, to: &Path) {
    succeeded(&Command::new("cp").arg(flags).arg(from).arg(to).output().unwrap());
}

/// Writes two histories with a restart in between, so that the second one is only in the log. Then kills the
/// member, and returns what clients saw after each history.
async fn killed_after_a_restart(member: &mut Member) -> [Vec<String>; 2] {
    let mut source = Source::new(31);
    write(&Session::anonymous(member), &mut source).await;
    let flushed = seen(&Session::anonymous(member)).await;
    member.stop("TERM").await;
    member.launch().await;
    write(&Session::anonymous(member), &mut source).await;
    let acknowledged = seen(&Session::anonymous(member)).await;
    member.kill();
    [flushed, acknowledged]
}

async fn seen_after_restore(source: &Path) -> Vec<String> {
    seen(&Session::anonymous(&restore(Target::Binary, source, &[]).await)).await
}

/// Regression: without a quorum and without a snapshot, the files of a member could not be restored.
#[test]
fn a_killed_member_gives_every_acknowledged_write_and_keeps_its_files() {
    run_alone(async {
        let mut member = Member::start(Target::Binary).await;
        let dir = member.data_dir();
        let file = member.scratch().join("saved");
        let (code, error) = failure(&save(&dir, &file, &["--timeout=10ms"]));
        assert!(code == 2 && error.contains("stop the server first"), "{error}");
        let [_, expected] = killed_after_a_restart(&mut member).await;
        let before = state_of(&dir);

        assert_eq!(succeeded(&save(&dir, &file, &[])), format!("Snapshot saved at {}\n", file.display()));
        assert_eq!(seen(&Session::anonymous(&restore(Target::Real, &file, &[]).await)).await, expected);
        let hash = |path: &Path| succeeded(&programs().utl().arg("hashkv").arg(path).output().unwrap());
        for source in [dir.clone(), dir.join("member"), dir.join("member/snap/db")] {
            assert_eq!(seen_after_restore(&source).await, expected, "{}", source.display());
            assert_eq!(status(Target::Binary, &source), status(Target::Binary, &file));
            assert_eq!(hash(&source), hash(&file));
        }
        assert!(state_of(&dir) == before, "the directory is unchanged");
    });
}

#[test]
fn a_removed_or_diverged_member_can_be_restored() {
    run_alone(async {
        let mut cluster = Cluster::start(Target::Binary).await;
        let leader = cluster.leader().await;
        let follower = cluster.follower().await;
        cluster[follower].put("k", "v").await;
        let request = pb::MemberRemoveRequest { id: cluster.id(follower).await };
        eventually("the removal", async || cluster[leader].cluster().member_remove(request).await.ok()).await;
        eventually("the removed member to end", async || cluster[follower].ended()).await;
        let dir = cluster[follower].data_dir();
        assert_eq!(restore(Target::Binary, &dir, &[]).await.get("k").await.unwrap().value, "v");

        fs::write(dir.join("member/DIVERGED"), "the reason\n").unwrap();
        let (mut restored, output) = Member::restored(Target::Binary, &dir, &[]);
        assert!(text(&output.stderr).contains("this member has diverged"), "{output:?}");
        restored.launch().await;
        assert_eq!(restored.get("k").await.unwrap().value, "v");
    });
}

#[test]
fn a_separate_log_is_found_and_is_left_out_only_on_request() {
    run_alone(async {
        let disk = tempfile::tempdir().unwrap();
        let wal_dir = disk.path().join("wal");
        let moved = disk.path().join("moved");
        let flags = vec![&*format!("--wal-dir={}", wal_dir.display()).leak()].leak();
        let mut member = Member::start_with(Target::Binary, Settings { flags, ..Settings::default() }).await;
        let [flushed, acknowledged] = killed_after_a_restart(&mut member).await;
        let dir = member.data_dir();
        let file = member.scratch().join("saved");
        assert_eq!(seen_after_restore(&dir).await, acknowledged);

        fs::rename(&wal_dir, &moved).unwrap();
        let (_, error) = failure(&save(&dir, &file, &[]));
        assert!(error.contains(&format!("is not in {}", wal_dir.display())), "{error}");
        assert!(error.contains("--allow-loss") && !file.exists(), "{error}");
        succeeded(&save(&dir, &file, &["--wal-dir", moved.to_str().unwrap()]));
        assert_eq!(seen_after_restore(&file).await, acknowledged);
        succeeded(&save(&dir, &file, &["--allow-loss"]));
        assert_eq!(seen_after_restore(&file).await, flushed);

        let mut other = Member::start(Target::Binary).await;
        other.kill();
        let foreign = other.data_dir().join("member");
        let (_, error) = failure(&save(&dir, &file, &["--wal-dir", foreign.to_str().unwrap()]));
        assert!(error.contains(&format!("{}/log belongs to member", foreign.display())), "{error}");
    });
}

#[test]
fn a_damaged_log_gives_its_intact_beginning_only_on_request() {
    run_alone(async {
        let mut member = Member::start(Target::Binary).await;
        for key in ["before", "the damaged entry", "later"] {
            member.put(key, "v").await;
        }
        member.kill();
        let dir = member.data_dir();
        let file = member.scratch().join("saved");
        let files = fs::read_dir(dir.join("member/log")).unwrap().map(|entry| entry.unwrap().path());
        let wal = files.filter(|path| path.extension() == Some("log".as_ref())).max().unwrap();
        let at = fs::read(&wal).unwrap().windows(7).position(|window| window == b"damaged").unwrap();
        overwrite(&wal, at as u64, b"D");
        let before = state_of(&dir);

        let (_, error) = failure(&Member::restored(Target::Binary, &dir, &[]).1);
        assert!(error.contains(&format!("{} is corrupt", wal.display())), "{error}");
        assert!(error.contains("--allow-loss"), "{error}");
        let output = save(&dir, &file, &["--allow-loss"]);
        succeeded(&output);
        assert!(text(&output.stderr).contains("may be lost\t{\"revision\": 2,"), "{output:?}");
        let restored = restore(Target::Binary, &file, &[]).await;
        assert_eq!(e2e::keys(&restored.range(e2e::range("\0", "\0")).await.kvs), ["before"]);
        assert!(state_of(&dir) == before, "the directory is unchanged");
    });
}

/// Regression: the directory had a dangling link, so `cp -rL`, `scp -r` and `tar -h` failed.
#[test]
fn a_copy_that_follows_links_is_complete() {
    run_alone(async {
        let mut member = Member::start(Target::Binary).await;
        member.put("k", "copied").await;
        member.kill();
        let kept = member.scratch().join("copy");
        copy("-rL", member.data_dir(), &kept);
        member.launch().await;
        member.put("k", "later").await;
        // The copy has its own log, although it records the location of the original one.
        assert_eq!(restore(Target::Binary, &kept, &[]).await.get("k").await.unwrap().value, "copied");
        member.kill();
        fs::rename(member.data_dir(), member.scratch().join("aside")).unwrap();
        fs::rename(&kept, member.data_dir()).unwrap();
        member.launch().await;
        assert_eq!(member.get("k").await.unwrap().value, "copied");
    });
}

/// Regression: the member reported a damaged log, and neither state could be used any more.
#[test]
fn an_older_copy_over_the_directory_is_ignored_with_a_warning() {
    run_alone(async {
        let mut member = Member::start(Target::Binary).await;
        member.put("k", "copied").await;
        member.kill();
        let kept = member.scratch().join("copy");
        copy("-r", member.data_dir(), &kept);
        member.launch().await;
        let [_, expected] = killed_after_a_restart(&mut member).await;
        copy("-rT", &kept, &member.data_dir());
        assert_eq!(seen_after_restore(&member.data_dir()).await, expected);
        member.launch().await;
        assert_eq!(seen(&Session::anonymous(&member)).await, expected);
        assert!(fs::read_to_string(member.log()).unwrap().contains("put the copy in its place"));
    });
}

/// Hosts are compared by their status, so it must not follow the clock. But a snapshot must not lose the raise.
#[test]
fn a_restored_directory_that_has_never_run_has_a_stable_status_and_a_raised_snapshot() {
    run_alone(async {
        let mut member = Member::start(Target::Binary).await;
        let revision = member.put("k", "v").await.header.unwrap().revision;
        member.stop("TERM").await;
        let restored = Member::stopped(Target::Binary);
        let mut utl = programs().utl();
        utl.args(["snapshot", "restore"]).arg(member.data_dir()).arg("--data-dir").arg(restored.data_dir());
        succeeded(&utl.output().unwrap());
        let before = status(Target::Binary, &restored.data_dir());
        assert_eq!(before.split(", ").nth(1), Some(&*revision.to_string()), "{before}");

        let file = member.scratch().join("raised");
        let began = e2e::clock_revision();
        succeeded(&save(&restored.data_dir(), &file, &[]));
        let ended = e2e::clock_revision();
        assert_eq!(status(Target::Binary, &restored.data_dir()), before);

        let back = restore(Target::Binary, &file, &["--bump-revision=0"]).await;
        let raised = back.revision().await;
        assert!((began..=ended).contains(&raised), "{raised}");
        assert_eq!(back.get("k").await.unwrap().mod_revision, revision);
        let old = back.kv().range(pb::RangeRequest { revision, ..e2e::get("k") }).await.unwrap_err();
        assert_eq!(old.message(), "etcdserver: mvcc: required revision has been compacted");
    });
}

/// Regression: etcd took the revision of the last record, so a raised revision went back.
#[test]
fn a_raised_revision_comes_along_to_etcd() {
    run_alone(async {
        let mut member = Member::start(Target::Binary).await;
        let revision = member.put("k", "v").await.header.unwrap().revision;
        member.stop("TERM").await;
        let flags = ["--bump-revision=1000", "--mark-compacted"];
        let (raised, output) = Member::restored(Target::Binary, &member.data_dir(), &flags);
        succeeded(&output);
        let file = member.scratch().join("back");
        succeeded(&save(&raised.data_dir(), &file, &[]));
        for target in [Target::Real, Target::Binary] {
            let back = restore(target, &file, &[]).await;
            assert_eq!(back.revision().await, revision + 1000, "{target:?}");
            assert_eq!(e2e::pairs(&back.range(e2e::range("\0", "\0")).await.kvs), ["k=v"]);
            let old = back.kv().range(pb::RangeRequest { revision, ..e2e::get("k") }).await.unwrap_err();
            assert_eq!(old.message(), "etcdserver: mvcc: required revision has been compacted");
        }
    });
}
