//! A restore of the source never costs the standby its data, and the same gap without a restore needs no operator.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use api::etcdserverpb as pb;
use e2e::{Cluster, Member, Shell, Target, get};
use etcd_rs_e2e as e2e;

use super::{each_source, force, health_says, standby_of, status_says};

each_source!(
    keys_that_a_restored_source_lacks_survive,
    a_restore_that_loses_nothing_does_not_stop_the_standby
);

/// Gives a source a new life with the same ids, in which it has only had the put of `early`.
async fn found_again(source: &mut Member) {
    source.kill();
    source.wipe();
    source.launch().await;
    source.put("early", "1").await;
}

async fn make_gap(source: &Member) {
    for value in ["1", "2", "3"] {
        source.put("heartbeat", value).await;
        source.kv().delete_range(e2e::delete("heartbeat", "")).await.unwrap();
    }
    source.put("last", "1").await;
    source.compact(source.revision().await).await;
}

fn copies(standby: &Member) -> Vec<PathBuf> {
    let paths = fs::read_dir(standby.data_dir()).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "db")).collect()
}

/// Regression: the standby took the missing keys for deleted ones.
async fn keys_that_a_restored_source_lacks_survive(target: Target) {
    let mut source = Member::start(target).await;
    let mut standby = standby_of(&source, &[]).await;
    let ctl = Shell::ours(&standby);
    standby.put("early", "1").await;
    standby.put("late", "1").await;
    standby.stop("TERM").await;
    found_again(&mut source).await;
    make_gap(&source).await;
    standby.begin().await;
    if target == Target::Binary {
        assert!(status_says(&ctl, "role: stopped").await.contains("the source was restored"));
        let found = standby.kv().range(pb::RangeRequest { serializable: true, ..get("late") }).await;
        return assert_eq!(found.unwrap().into_inner().count, 1);
    }
    let status = status_says(&ctl, "has kept these keys of revision 3").await;
    let copy = copies(&standby).remove(0);
    assert!(status.contains(copy.to_str().unwrap()), "{status}");
    health_says(&standby, "true").await;
    assert_eq!(standby.get("late").await, None);

    // A second gap leaves the first copy alone.
    standby.stop("TERM").await;
    source.delete("last").await;
    make_gap(&source).await;
    standby.launch().await;
    standby.put("k", "1").await;
    assert_eq!(copies(&standby).len(), 2);
    assert_eq!(restore(&copy).await.get("late").await.unwrap().value, "1");
}

async fn restore(copy: &Path) -> Member {
    assert_eq!(copy.metadata().unwrap().mode() & 0o077, 0);
    let (mut restored, output) = Member::restored(Target::Binary, copy, &[]);
    assert!(output.status.success(), "{output:?}");
    restored.launch().await;
    restored
}

/// Regression: a rolled back volume keeps the life of the source, so the standby erased the only copy of the later keys.
#[test]
fn keys_that_a_rolled_back_source_lacks_survive() {
    e2e::run_alone(async {
        let mut source = Member::start(Target::Binary).await;
        source.put("untouched", "1").await;
        source.put("rewritten", "old").await;
        source.stop("TERM").await;
        let data = source.data_dir();
        let volume = source.scratch().join("volume");
        assert!(Command::new("cp").arg("-a").args([&data, &volume]).status().unwrap().success());
        source.launch().await;
        let mut standby = standby_of(&source, &[]).await;
        for key in ["rewritten", "lost"] {
            standby.put(key, "only").await;
        }
        status_says(&Shell::ours(&standby), "revision: 5").await;
        standby.stop("TERM").await;
        source.kill();
        fs::remove_dir_all(&data).unwrap();
        fs::rename(&volume, &data).unwrap();
        source.launch().await;
        make_gap(&source).await;
        source.put("rewritten", "new").await;
        source.compact(source.revision().await).await;
        standby.launch().await;
        assert_eq!(standby.get("lost").await, None);
        let restored = restore(&copies(&standby)[0]).await;
        for key in ["rewritten", "lost"] {
            assert_eq!(restored.get(key).await.unwrap().value, "only");
        }
        assert_eq!(restored.get("untouched").await, None);
    });
}

/// A forced start compacts the history of the source, which looks like any other gap.
#[test]
fn a_forced_source_stops_only_a_standby_whose_writes_it_has_lost() {
    e2e::run_alone(async {
        let mut source = Cluster::start(Target::Binary).await;
        let mut behind = standby_of(&source[0], &[]).await;
        let ahead = standby_of(&source[0], &[]).await;
        behind.put("early", "1").await;
        behind.stop("TERM").await;
        source[0].get("early").await;
        source[0].stop("TERM").await;
        let data = source[0].data_dir();
        let lagging = source[0].scratch().join("lagging");
        assert!(Command::new("cp").arg("-a").args([&data, &lagging]).status().unwrap().success());
        source.launch(0).await;
        e2e::eventually("a put", async || source[0].kv().put(e2e::put("lost", "1")).await.ok()).await;
        e2e::eventually("the copy", async || {
            ahead.kv().range(get("lost")).await.ok()?.into_inner().kvs.pop()
        })
        .await;
        source[0].kill();
        fs::remove_dir_all(&data).unwrap();
        fs::rename(&lagging, &data).unwrap();
        force(&mut source).await;

        let status = status_says(&Shell::ours(&ahead), "role: stopped").await;
        assert!(status.contains("--force-new-cluster, and has lost the revisions 3 to"), "{status}");
        let found = ahead.kv().range(pb::RangeRequest { serializable: true, ..get("lost") }).await;
        assert_eq!(found.unwrap().into_inner().count, 1);
        source[0].put("late", "1").await;
        behind.launch().await;
        assert_eq!(behind.get("late").await.unwrap().value, "1");

        // Regression: the promotion added a billion to its own revision, which the source had passed.
        let seen = source[0].revision().await;
        assert_eq!(Shell::ours(&ahead).run(&["standby", "promote", "--force"]).code, Some(0));
        assert!(ahead.revision().await > seen);
    });
}

#[test]
fn gaps_with_only_newer_values_share_one_file() {
    e2e::run_alone(async {
        let source = Member::start(Target::Binary).await;
        let mut standby = standby_of(&source, &[]).await;
        // The first gap only creates the key.
        for (value, files) in [("1", 0), ("2", 1), ("3", 1)] {
            standby.stop("TERM").await;
            source.put("k", "passing").await;
            source.put("k", value).await;
            source.compact(source.revision().await).await;
            standby.launch().await;
            assert_eq!(standby.get("k").await.unwrap().value, value);
            assert_eq!(copies(&standby).len(), files);
        }
        assert_eq!(restore(&copies(&standby)[0]).await.get("k").await.unwrap().value, "2");
    });
}

async fn a_restore_that_loses_nothing_does_not_stop_the_standby(target: Target) {
    let mut source = Member::start(target).await;
    let mut standby = standby_of(&source, &[]).await;
    standby.put("early", "1").await;
    standby.stop("TERM").await;
    found_again(&mut source).await;
    standby.launch().await;
    standby.put("late", "1").await;

    standby.stop("TERM").await;
    source.kv().delete_range(e2e::delete("late", "")).await.unwrap();
    source.kill();
    source.launch().await;
    make_gap(&source).await;
    standby.launch().await;
    assert_eq!(standby.get("late").await, None);
    assert_eq!(copies(&standby).len(), 1);
}
