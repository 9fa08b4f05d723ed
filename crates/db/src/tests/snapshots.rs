//! Snapshots and restores. The exchange with clusters is tested in the crate `e2e`.

use std::cell::Cell;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use backend::{MemBackend, Table};
use futures_util::FutureExt as _;
use futures_util::future::try_join_all;

use super::HOUR;
use crate::disk::directory::{JOURNAL, RESTORING};
use crate::disk::restore::Restore;
use crate::{Db, Error, RangeOptions, snapshot_file};

fn names(dir: &Path) -> Vec<std::ffi::OsString> {
    dir.read_dir().unwrap().map(|entry| entry.unwrap().file_name()).collect()
}

/// Reports a cancellation after this many questions.
fn cancelled_after(questions: i32) -> impl Fn() -> bool {
    let left = Cell::new(questions);
    move || left.replace(left.get() - 1) <= 0
}

async fn save_one_key(path: &Path) {
    let db = Db::in_memory().await.unwrap();
    db.put("key", "value").await.unwrap();
    assert_eq!(db.snapshot(path).await.unwrap(), 2);
}

#[tokio::test]
async fn a_snapshot_during_writes_and_compactions_has_one_moment() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::builder().history_bytes(5000).open(dir.path().join("db")).await.unwrap();
    let file = dir.path().join("file");
    let write = || {
        db.transact(|txn| {
            let lease = txn.grant(HOUR)?;
            let revision = (txn.revision() + 1).to_string();
            ["a", "b"].into_iter().try_for_each(|key| txn.put_leased(key, revision.clone(), lease))
        })
    };
    try_join_all((0..100).map(|_| write())).await.unwrap();
    let revisions = tokio::select! {
        saved = try_join_all((0..4).map(|_| db.snapshot(&file))) => saved.unwrap(),
        () = async { loop { write().await.unwrap() } } => unreachable!(),
    };
    let copy = dir.path().join("copy");
    Db::restore(&file, &copy).await.unwrap().close().await.unwrap();
    let copy = Db::open(copy).await.unwrap();
    let status = copy.status().await.unwrap();
    let kvs = copy.range(RangeOptions::prefix("")).await.unwrap().kvs;
    assert_eq!(Some(&status.revision), revisions.iter().max());
    assert_eq!((status.keys, i64::try_from(status.leases)), (2, Ok(status.revision - 1)));
    assert!(kvs.iter().all(|kv| kv.value == status.revision.to_string()));
    assert_eq!(copy.get_at("a", status.revision - 5).await.unwrap().unwrap().version, status.revision - 6);
    copy.revoke(crate::LeaseId::new(kvs[0].lease)).await.unwrap();
    assert_eq!(copy.status().await.unwrap().keys, 0);
}

#[test]
fn a_cancelled_snapshot_leaves_the_previous_file() {
    let dir = tempfile::tempdir().unwrap();
    let backend = MemBackend::new();
    let file = dir.path().join("file");
    fs::write(&file, "previous").unwrap();
    fs::write(dir.path().join("file.part"), "left by a crash").unwrap();
    let attempts =
        (0..100).take_while(|at| snapshot_file::save(&backend, None, &file, &cancelled_after(*at)).is_err());
    let cancelled = attempts.inspect(|_| {
        assert_eq!(names(dir.path()), ["file"]);
        assert_eq!(fs::read(&file).unwrap(), b"previous");
    });
    assert!((3..100).contains(&cancelled.count()));
}

#[tokio::test]
async fn a_failed_snapshot_leaves_the_database_open() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(&dir).await.unwrap();
    for path in ["missing/file", JOURNAL, "db-state/CURRENT", "db-state"] {
        db.snapshot(dir.path().join(path)).await.unwrap_err();
    }
    let file = dir.path().join("file");
    assert_eq!(db.snapshot(&file).await.unwrap(), 1);
    db.close().await.unwrap();
    assert!(matches!(db.snapshot(&file).await, Err(Error::Closed)));
    assert_eq!(Db::restore(file, dir.path().join("empty")).await.unwrap().put("key", "").await.unwrap(), 2);
}

#[tokio::test]
async fn a_damaged_snapshot_and_a_used_directory_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let [good, bad, target] = ["good", "bad", "target"].map(|name| dir.path().join(name));
    save_one_key(&good).await;
    fs::create_dir_all(target.join("lost+found")).unwrap();
    let bytes = fs::read(&good).unwrap();
    for at in [0, 32, 4096 + 32, 9000, bytes.len() - 32, bytes.len() - 1] {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        for damaged in [&flipped, &bytes[..at]] {
            fs::write(&bad, damaged).unwrap();
            let error = Db::restore(&bad, &target).await.unwrap_err();
            assert!(error.to_string().contains("checksum"), "{error}");
            assert_eq!(names(&target), ["lost+found"]);
        }
    }
    let db = Db::restore(&good, &target).await.unwrap();
    db.put("later", "").await.unwrap();
    for used in [&target, dir.path(), &target] {
        assert!(matches!(Db::restore(&good, used).await, Err(Error::Invalid(_))));
        db.close().await.unwrap();
    }
    assert_eq!(Db::open(&target).await.unwrap().status().await.unwrap().keys, 2);
}

#[tokio::test]
async fn an_interrupted_restore_does_not_open_and_can_be_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let [file, target, dropped] = ["file", "target", "dropped"].map(|name| dir.path().join(name));
    save_one_key(&file).await;
    let is_refused = async || Db::open(&target).await.unwrap_err().to_string().contains("is incomplete");
    for at in 0.. {
        if Restore::begin(&file, &target).unwrap().run(Arc::default(), &cancelled_after(at)).is_ok() {
            assert!(at >= 2);
            break;
        }
        assert!(at < 100 && is_refused().await);
    }
    // A crash before the last step leaves all files.
    fs::write(target.join(RESTORING), "").unwrap();
    assert!(is_refused().await);
    Db::restore(dir.path().join("missing"), &target).await.unwrap_err();
    assert!(is_refused().await);
    assert_eq!(Db::restore(&file, &target).await.unwrap().status().await.unwrap().keys, 1);

    drop(Db::restore(&file, &dropped).now_or_never());
    let db = match Db::open(&dropped).await {
        Ok(complete) => complete,
        Err(_) => Db::restore(&file, &dropped).await.unwrap(),
    };
    assert_eq!(db.status().await.unwrap().keys, 1);
}

/// A `Db` never clears a checkpoint, so the lease would get only that time after each open.
#[test]
fn a_restored_lease_loses_its_checkpoint() {
    fn write<W: std::io::Write>(mut writer: boltdb::Writer<W>) -> (W, boltdb::Shape) {
        writer.bucket(b"key").and(writer.bucket(b"lease")).unwrap();
        writer.put(&1_i64.to_be_bytes(), &[0x08, 1, 0x10, 90, 0x18, 5]).and(writer.bucket(b"meta")).unwrap();
        writer.finish().unwrap()
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let writer =
        boltdb::Writer::with_shape(snapshot::HashingSink::new(&file), write(boltdb::Writer::measure()).1);
    write(writer.unwrap()).0.finish().unwrap();
    let disk = Restore::begin(file.path(), dir.path()).unwrap().run(Arc::default(), &|| false).unwrap();
    let record = crate::storage::Storage::backend(&disk).get(Table::Lease, &1_i64.to_be_bytes());
    assert_eq!(record.unwrap().unwrap()[..], [0x08, 1, 0x10, 90]);
}
