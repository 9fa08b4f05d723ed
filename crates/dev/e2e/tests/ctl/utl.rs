//! `etcd-rs-utl` with the data of stopped members of etcd-rs and of a real etcd.

use std::fs;
use std::process::{Command, Output};

use api::etcdserverpb as pb;
use e2e::random::{Operation, Source};
use e2e::{Member, Target, programs, run_alone};

use etcd_rs_e2e as e2e;

/// The number of requests in a history.
const REQUESTS: usize = 120;

fn utl(args: &[&str]) -> Output {
    Command::new(&programs().utl).args(args).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn succeeded(output: &Output) -> String {
    assert!(output.status.success(), "{}: {}", output.status, text(&output.stderr));
    text(&output.stdout)
}

/// Changes keys and leases at random, with some compactions. Some requests fail, which is part of the test.
async fn write(member: &Member, seed: u64) {
    let mut source = Source::new(seed);
    for _ in 0..REQUESTS {
        let revision = member.revision().await;
        match source.operation(revision) {
            Operation::Put(request) => drop(member.kv().put(request).await),
            Operation::Delete(request) => drop(member.kv().delete_range(request).await),
            Operation::Txn(request) => drop(member.kv().txn(request).await),
            Operation::Grant(request) => drop(member.lease().lease_grant(request).await),
            Operation::Revoke(request) => drop(member.lease().lease_revoke(request).await),
            Operation::Range(_) | Operation::TimeToLive(_) | Operation::HashKv => {}
            Operation::Compact { .. } => {
                // etcd before 3.4.34 loses a delete exactly at the compacted revision, which changes its
                // hash. So compact at a put.
                let revision = member.put("compacted here", "").await.header.unwrap().revision;
                member.put("after that", "").await;
                member.compact(revision).await;
            }
        }
    }
    let revision = member.put("the last compaction", "").await.header.unwrap().revision;
    member.put("large", &"x".repeat(100_000)).await;
    member.delete("large").await;
    member.put("the last", "one").await;
    member.compact(revision).await;
}

/// The hashes that the member returns: a line of `hashkv` for each revision that is not compacted.
async fn hashes(member: &Member) -> Vec<(i64, String)> {
    let hash = async |revision| {
        let request = pb::HashKvRequest { revision };
        let answer = member.maintenance().hash_kv(request).await.unwrap().into_inner();
        (answer.hash, answer.compact_revision)
    };
    let latest = member.revision().await;
    let mut lines = Vec::new();
    let compacted = hash(0).await.1;
    // For the compacted revision itself, a member returns a cached hash from the compaction, which may
    // differ.
    for revision in compacted + 1..=latest {
        lines.push((revision, format!("{}, {revision}, {compacted}\n", hash(revision).await.0)));
    }
    assert!(lines.len() >= 3, "there is history: {lines:?}");
    lines
}

/// Checks that the tool computes the same hashes from the data directory.
fn same_hashes(data_dir: &str, expected: &[(i64, String)]) {
    for (revision, line) in expected {
        let found = succeeded(&utl(&["hashkv", data_dir, "--rev", &revision.to_string()]));
        assert_eq!(&found, line, "at {revision}");
    }
    assert_eq!(expected.last().unwrap().1, succeeded(&utl(&["hashkv", data_dir])), "at the latest");
}

/// Compares hashes of a running and a stopped member, defragments it offline, compares again and restarts it.
fn stopped_and_started_again(target: Target, seed: u64) {
    programs();
    run_alone(async {
        let mut member = Member::start(target).await;
        write(&member, seed).await;
        let expected = hashes(&member).await;
        let data_dir = member.data_dir();
        let data_dir = data_dir.to_str().unwrap();

        for command in [&["hashkv", data_dir][..], &["defrag", "--data-dir", data_dir]] {
            let refused = utl(&[command, &["--timeout", "10ms"]].concat());
            assert_eq!(refused.status.code(), Some(2), "while it runs: {}", text(&refused.stderr));
        }
        member.stop("TERM").await;
        same_hashes(data_dir, &expected);
        assert_eq!(succeeded(&utl(&["defrag", "--data-dir", data_dir])), "");
        same_hashes(data_dir, &expected);
        member.launch().await;
        assert_eq!(hashes(&member).await, expected);
        assert_eq!(member.get("the last").await.unwrap().value, "one");
        member.put("the last", "but one").await;
    });
}

#[test]
fn a_stopped_etcd_rs_can_be_hashed_and_defragmented() {
    stopped_and_started_again(Target::Binary, 21);
}

#[test]
fn a_stopped_real_etcd_can_be_hashed_and_defragmented() {
    stopped_and_started_again(Target::Real, 21);
}

#[test]
fn a_stopped_real_etcd_with_another_history_can_be_hashed_and_defragmented() {
    stopped_and_started_again(Target::Real, 22);
}

/// A snapshot of either kind of member is valid, and can still be restored after `hashkv`.
#[test]
fn hashkv_does_not_change_a_snapshot() {
    programs();
    run_alone(async {
        for target in [Target::Binary, Target::Real] {
            let member = Member::start(target).await;
            write(&member, 23).await;
            let path = member.scratch().join("s.db");
            let name = path.to_str().unwrap();
            let save = e2e::Shell::ours(&member).run(&["snapshot", "save", name]);
            assert_eq!(save.code, Some(0), "{save:?}");
            let before = fs::read(&path).unwrap();
            let expected = hashes(&member).await.pop().unwrap().1;
            assert_eq!(succeeded(&utl(&["hashkv", name])), expected);
            assert_eq!(succeeded(&utl(&["bbolt", "check", name])), "OK\n");
            let buckets = succeeded(&utl(&["bbolt", "buckets", name]));
            assert!(buckets.contains("key\nlease\nmembers\n"), "{buckets}");
            assert!(fs::read(&path).unwrap() == before);
            let restored = member.scratch().join("restored");
            let restored = restored.to_str().unwrap();
            succeeded(&utl(&["snapshot", "restore", name, "--data-dir", restored, "--bump-revision=0"]));
            assert_eq!(succeeded(&utl(&["hashkv", restored])), expected);
            let migrate = utl(&["migrate", "--data-dir", restored, "--target-version", "3.6"]);
            assert_eq!(migrate.status.code(), Some(1));
            let why = format!("Error: {restored} is a data directory of etcd-rs, which needs no migration");
            assert!(text(&migrate.stderr).starts_with(&why), "{}", text(&migrate.stderr));
        }
    });
}
