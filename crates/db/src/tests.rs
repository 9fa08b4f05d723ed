//! Tests of the public API. The power failures are in the crate `e2e`.

use std::fs;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{join_all, try_join_all};

use crate::journal::JOURNAL_BYTES;
use crate::journaled_backend::{JOURNAL, STATE};
use crate::{ChangeKind, Db, Error, RangeOptions};

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn an_error_or_a_panic_undoes_only_its_own_transaction() {
    let db = Db::in_memory().await.unwrap();
    let lease = db.grant(HOUR).await.unwrap();
    let transactions = (0..30).map(|number| {
        let db = db.clone();
        tokio::spawn(async move {
            let done = db.transact(move |txn| {
                txn.put_leased(format!("key{number}"), "value", lease)?;
                if number % 3 == 0 {
                    return Ok(());
                }
                txn.delete("key0")?;
                txn.revoke(lease)?;
                assert_eq!(number % 3, 1, "on purpose");
                Err(Error::abort("on purpose"))
            });
            done.await
        })
    });
    for (number, outcome) in join_all(transactions).await.into_iter().enumerate() {
        assert!(matches!(
            (number % 3, outcome),
            (0, Ok(Ok(()))) | (1, Ok(Err(Error::Aborted(_)))) | (2, Err(_))
        ));
    }
    let all = db.range(RangeOptions::prefix("key")).await.unwrap();
    assert_eq!((all.count, all.revision), (10, 11));
    db.put("key3", "without a lease").await.unwrap();
    db.renew(lease).await.unwrap();
    db.revoke(lease).await.unwrap();
    assert_eq!(db.range(RangeOptions::prefix("key")).await.unwrap().count, 1);
    assert!(matches!(db.renew(lease).await, Err(Error::LeaseNotFound(_))));
    assert!(matches!(
        db.transact(move |txn| txn.put_leased("a", "b", lease)).await,
        Err(Error::LeaseNotFound(_))
    ));
    assert!(matches!(db.put("", "value").await, Err(Error::Invalid(_))));
    assert!(matches!(db.grant(Duration::MAX).await, Err(Error::Invalid(_))));
}

#[tokio::test]
async fn a_slow_watcher_gets_each_event_once_and_learns_why_it_ends() {
    let db = Db::builder().history(500).in_memory().await.unwrap();
    let mut watcher = db.watch("").prefix().await.unwrap();
    let write = |count| try_join_all((0..count).map(|_| db.put("key", "value")));
    for _ in 0..300 {
        write(1).await.unwrap();
    }
    for revision in 2..302 {
        assert_eq!(watcher.recv().await.unwrap().kv.mod_revision, revision);
    }
    assert_eq!(db.get_at("key", 5).await.unwrap().unwrap().version, 4);
    write(2000).await.unwrap();
    assert!(db.get_at("key", 2301 - 500).await.is_ok());
    assert!(matches!(db.get_at("key", 5).await, Err(Error::Compacted)));
    let items: Vec<_> = db.watch("key").revision(5).await.unwrap().collect().await;
    assert!(matches!(items[..], [Err(Error::Compacted)]));
    let watcher = db.watch("key").await.unwrap();
    drop(db);
    assert!(matches!(watcher.collect::<Vec<_>>().await[..], [Err(Error::Closed)]));
}

#[tokio::test]
async fn a_reopened_database_has_its_keys_and_expires_its_leases() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).await.unwrap();
    db.put("large", vec![7; JOURNAL_BYTES]).await.unwrap();
    db.transact(|txn| txn.grant(Duration::ZERO).and_then(|lease| txn.put_leased("owner", "me", lease)))
        .await
        .unwrap();
    db.close().await.unwrap();
    assert!(matches!(db.get("owner").await, Err(Error::Closed)));
    let db = Db::open(dir.path()).await.unwrap();
    assert_eq!(db.get("large").await.unwrap().unwrap().value.len(), JOURNAL_BYTES);
    let mut watcher = db.watch("owner").revision(1).await.unwrap();
    for kind in [ChangeKind::Put, ChangeKind::Delete] {
        assert_eq!(watcher.recv().await.unwrap().kind, kind);
    }
}

#[tokio::test]
async fn a_missing_or_foreign_part_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let [own, other, aside] = ["own", "other", "aside"].map(|name| dir.path().join(name));
    for dir in [&own, &other] {
        Db::open(dir).await.unwrap().close().await.unwrap();
    }
    for part in [JOURNAL, STATE] {
        fs::rename(own.join(part), &aside).unwrap();
        Db::open(&own).await.unwrap_err();
        assert!(!own.join(part).exists());
        fs::rename(other.join(part), own.join(part)).unwrap();
        Db::open(&own).await.unwrap_err();
        fs::rename(own.join(part), other.join(part)).unwrap();
        fs::rename(&aside, own.join(part)).unwrap();
        Db::open(&own).await.unwrap().close().await.unwrap();
    }
}
