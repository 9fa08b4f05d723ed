//! Tests of the public API. Power failures and full disks are in the crate `e2e`.

mod deletes;
mod parked;
mod scans;
mod snapshots;

use std::fs;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use futures_util::{FutureExt as _, StreamExt as _};

use crate::disk::Disk;
use crate::disk::directory::{JOURNAL, STATE};
use crate::disk::journal::JOURNAL_BYTES;
use crate::storage::Storage as _;
use crate::{ChangeKind, Db, Error, Order, RangeOptions, Status, Target};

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
    assert_eq!(dir.path().join(JOURNAL).metadata().unwrap().len(), JOURNAL_BYTES as u64);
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

/// Waits until the status satisfies a condition.
async fn status_when(db: &Db, condition: impl Fn(&Status) -> bool) -> Status {
    let begun = Instant::now();
    loop {
        let status = db.status().await.unwrap();
        if condition(&status) {
            return status;
        }
        assert!(begun.elapsed() < Duration::from_secs(120), "{status:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn noise(bytes: usize) -> Vec<u8> {
    (0..bytes / 8).flat_map(|_| host::Host::REAL.random().to_be_bytes()).collect()
}

/// Regression: the files kept their size after a compaction, even after a restart.
#[tokio::test]
async fn a_compaction_frees_disk_space_even_if_a_close_interrupts_it() {
    let dir = tempfile::tempdir().unwrap();
    let value = noise(1 << 20);
    let mut db = Db::open(&dir).await.unwrap();
    for closes in [false, true] {
        let revisions = try_join_all((0..14).map(|_| db.put("key", value.clone()))).await.unwrap();
        assert!(db.status().await.unwrap().disk_bytes > 20 << 20);
        db.compact(revisions[13]).await.unwrap();
        if closes {
            db.close().await.unwrap();
            db = Db::open(&dir).await.unwrap();
        }
        status_when(&db, |status| status.disk_bytes < 14 << 20).await;
        assert_eq!(db.get("key").await.unwrap().unwrap().value, value);
    }
}

#[tokio::test]
async fn the_limit_in_bytes_counts_only_history_and_applies_only_if_set() {
    let dir = tempfile::tempdir().unwrap();
    let mut db = Db::open(&dir).await.unwrap();
    db.put("current", vec![0; 5_000_000]).await.unwrap();
    try_join_all((0..100).map(|_| db.put("key", vec![0; 9900]))).await.unwrap();
    for (limit, compacted) in [(1_000_000, 0), (400_000, 102 - 35)] {
        db.close().await.unwrap();
        db = Db::builder().history_bytes(limit).open(&dir).await.unwrap();
        assert_eq!(db.status().await.unwrap().compact_revision, compacted);
    }
    let mut watcher = db.watch("key").prev_kv().await.unwrap();
    for _ in 0..20 {
        db.put("key", vec![0; 9900]).await.unwrap();
        let status = db.status().await.unwrap();
        assert!((35..=40).contains(&(status.revision - status.compact_revision)), "{status:?}");
        assert!(watcher.recv().await.unwrap().prev_kv.is_some());
    }
    db.delete("current").await.unwrap();
    status_when(&db, |status| status.data_bytes < 20_000).await;
}

#[tokio::test]
async fn revisions_arrive_whole_for_prompt_slow_and_late_watchers() {
    let db = Db::in_memory().await.unwrap();
    let watch = async || db.watch("key").prefix().revision(2).await.unwrap().revisions();
    let mut prompt = watch().await;
    let slow = watch().await;
    let mut expected = Vec::new();
    for revision in 2..100 {
        // The large ones exceed a chunk of history and a fragment.
        let keys = if revision % 40 == 0 { 3000 } else { 3 };
        let write = db.transact(move |txn| {
            txn.put("other", "")?;
            (0..keys).try_for_each(|key| txn.put(format!("key{key}"), vec![0; 1000]))
        });
        write.await.unwrap();
        let changes = prompt.next().await.unwrap().unwrap();
        assert_eq!((changes.revision, changes.events.len()), (revision, keys));
        expected.push(changes);
    }
    let status = db.status().await.unwrap();
    assert_eq!((status.watchers, status.lagging_watchers, status.available_bytes), (2, 1, None));
    for mut stream in [slow, watch().await] {
        for changes in &expected {
            assert!(stream.next().await.unwrap().unwrap() == *changes);
        }
    }
    db.close().await.unwrap();
    assert!(matches!(prompt.collect::<Vec<_>>().await[..], [Err(Error::Closed)]));
}

#[tokio::test]
async fn each_option_of_a_range_selects_its_keys() {
    let db = Db::in_memory().await.unwrap();
    try_join_all(["a", "b", "c", "a"].map(|key| db.put(key, key))).await.unwrap();
    let all = || RangeOptions::prefix("");
    for (options, values) in [
        (RangeOptions::new("b", "").from_key(), "bc"),
        (all().revision(3), "ab"),
        (all().sort(Target::Mod, Order::Descend).limit(2), "ac"),
        (all().min_mod_revision(4), "ac"),
        (all().max_mod_revision(4), "bc"),
        (all().min_create_revision(4), "c"),
        (all().max_create_revision(3), "ab"),
        (all().keys_only(), ""),
        (all().count_only(), ""),
    ] {
        let listing = db.range(options.clone()).await.unwrap();
        assert_eq!(listing.more, options.limit > 0);
        assert!(listing.kvs.into_iter().flat_map(|kv| kv.value).eq(values.bytes()), "{options:?}");
    }
}

#[tokio::test]
async fn the_callers_own_error_undoes_its_transaction() {
    type AnyError = Box<dyn std::error::Error + Send + Sync>;
    let db = Db::in_memory().await.unwrap();
    let parse = |text: &'static str| {
        db.try_transact(move |txn| -> Result<u8, AnyError> {
            txn.put(text, "")?;
            Ok(text.parse()?)
        })
    };
    assert_eq!(parse("7").await.unwrap(), 7);
    assert!(parse("seven").await.unwrap_err().is::<std::num::ParseIntError>());
    assert_eq!(db.status().await.unwrap().keys, 1);
    db.close().await.unwrap();
    assert!(matches!(parse("8").await.unwrap_err().downcast_ref(), Some(Error::Closed)));
}

/// Regression: after a crash, a damaged page at the end of the journal silently dropped its commits.
#[tokio::test]
async fn a_journal_without_its_last_synced_commit_is_refused_and_left_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::open(dir.path(), std::sync::Arc::default(), &|| false).unwrap();
    disk.backend().commit(backend::WriteTx::new()).unwrap();
    // This flushes nothing, like a crash.
    drop(disk);
    let path = dir.path().join(JOURNAL);
    let intact = fs::read(&path).unwrap();
    let mut damaged = intact.clone();
    damaged[4096..8192].fill(7);
    fs::write(&path, &damaged).unwrap();
    assert!(Db::open(&dir).await.unwrap_err().to_string().contains("commit 2 was synced"));
    assert!(fs::read(&path).unwrap() == damaged);
    fs::write(&path, intact).unwrap();
    Db::open(&dir).await.unwrap();
}

#[tokio::test]
async fn a_kept_lease_outlives_a_longer_one_and_ends_after_its_keeper() {
    let db = Db::in_memory().await.unwrap();
    let mut events = db.watch("").prefix().await.unwrap();
    let mut next_delete = async || loop {
        let event = events.recv().await.unwrap();
        if event.kind == ChangeKind::Delete {
            return event.kv.key;
        }
    };
    let keeper = loop {
        // A pause of the process may outlast this lease.
        if let Ok(keeper) = db.keep_alive(db.grant(Duration::from_secs(1)).await.unwrap()).await {
            break keeper;
        }
    };
    let kept = keeper.id();
    let leased = db.transact(move |txn| {
        let longer = txn.grant(Duration::from_secs(2))?;
        txn.put_leased("kept", "", kept).and(txn.put_leased("longer", "", longer))
    });
    leased.await.unwrap();
    assert_eq!(next_delete().await, "longer");
    drop((db.keep_alive(kept).now_or_never(), keeper));
    assert_eq!(next_delete().await, "kept");
    assert!(matches!(db.keep_alive(kept).await, Err(Error::LeaseNotFound(_))));
}

/// Regression: all local users could read the values in a directory that the application had created.
#[tokio::test]
async fn files_with_values_are_private_in_an_open_directory() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().unwrap();
    let open = |name| fs::set_permissions(dir.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
    let others = |name| fs::metadata(dir.path().join(name)).unwrap().permissions().mode() & 0o077;
    open(".");
    // The second round has the files of an earlier version.
    for _ in 0..2 {
        Db::open(&dir).await.unwrap().close().await.unwrap();
        assert_eq!([".", JOURNAL, STATE].map(others), [0o055, 0, 0]);
        [JOURNAL, STATE].into_iter().for_each(open);
    }
}
