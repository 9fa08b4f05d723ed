//! Ranges as streams.

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _};

use crate::{Db, Error, Order, RangeOptions, Target};

/// Several pages. Each second key is the direct successor of the one before.
async fn fill(db: &Db, value: u8) {
    let keys = (0..20).flat_map(|number| [format!("k{number}"), format!("k{number}\0")]);
    let filled =
        db.transact(move |txn| keys.into_iter().try_for_each(|key| txn.put(key, vec![value; 25_000])));
    filled.await.unwrap();
}

#[tokio::test]
async fn a_scan_returns_what_a_range_returned_when_it_began() {
    let db = Db::in_memory().await.unwrap();
    fill(&db, 0).await;
    let all = || RangeOptions::prefix("");
    let others =
        [all().keys_only(), all().revision(2), RangeOptions::new("k1", ""), RangeOptions::prefix("none")];
    for (round, options) in (1..).zip((-1..42).map(|limit| all().limit(limit)).chain(others)) {
        let listing = db.range(options.clone()).await.unwrap();
        let scan = db.scan(options.clone()).await.unwrap();
        assert_eq!(scan.revision(), if options.revision > 0 { options.revision } else { listing.revision });
        fill(&db, round).await;
        assert!(scan.try_collect::<Vec<_>>().await.unwrap() == listing.kvs, "{options:?}");
    }
}

#[tokio::test]
async fn a_scan_refuses_only_the_options_that_it_would_ignore() {
    let db = Db::in_memory().await.unwrap();
    let all = || RangeOptions::prefix("");
    db.scan(all().sort(Target::Key, Order::Ascend)).await.unwrap();
    let sorted = [all().sort(Target::Key, Order::Descend), all().sort(Target::Create, Order::None)];
    for options in sorted.into_iter().chain([all().min_mod_revision(1), all().count_only()]) {
        assert!(matches!(db.scan(options).await, Err(Error::Invalid(_))));
    }
}

#[tokio::test]
async fn a_parked_scan_delays_no_compaction_or_close_and_ends_with_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).await.unwrap();
    fill(&db, 0).await;
    let open = async || db.scan(RangeOptions::prefix("")).await.unwrap();
    let mut interrupted = open().await;
    let mut keys = 0;
    while let Some(count) = interrupted.next().now_or_never().map_or(Some(0), |kv| kv.map(|_| 1)) {
        keys += count;
        tokio::task::yield_now().await;
    }
    assert_eq!(keys, 40);

    let scan = open().await;
    db.compact(db.put("other", "").await.unwrap()).await.unwrap();
    assert!(matches!(scan.collect::<Vec<_>>().await[..], [.., Ok(_), Err(Error::Compacted)]));
    let scan = open().await;
    db.close().await.unwrap();
    Db::open(dir.path()).await.unwrap().close().await.unwrap();
    assert!(matches!(scan.collect::<Vec<_>>().await[..], [.., Ok(_), Err(Error::Closed)]));
}
