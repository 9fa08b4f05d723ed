//! Deletes of ranges.

use bytes::Bytes;

use super::HOUR;
use crate::{ChangeKind, Db, Error, Order, RangeOptions, Result, Target};

const KEYS: [&[u8]; 7] = [b"\0", b"a", b"a\0", b"a\xff", b"b", b"\xff", b"\xff\xff"];

/// Puts the keys in descending order, at the revisions 2 to 8. Their values ascend with their revisions.
async fn filled() -> Db {
    let db = Db::in_memory().await.unwrap();
    for (number, key) in KEYS.into_iter().rev().enumerate() {
        db.put(key, number.to_string()).await.unwrap();
    }
    db
}

async fn check(options: RangeOptions, is_deleted: impl Fn(&[u8]) -> bool) {
    let db = filled().await;
    let kept = Vec::from_iter(KEYS.into_iter().filter(|key| !is_deleted(key)));
    let count = db.delete_range(options.clone()).await.unwrap();
    let left = db.range(RangeOptions::prefix("")).await.unwrap();
    assert_eq!(Vec::from_iter(left.kvs.iter().map(|kv| &kv.key[..])), kept, "{options:?}");
    assert_eq!((count, left.revision), (KEYS.len() - kept.len(), 8 + i64::from(count > 0)), "{options:?}");
}

#[tokio::test]
async fn a_delete_removes_exactly_its_range_in_one_revision() {
    for start in [&b""[..]].into_iter().chain(KEYS) {
        check(RangeOptions::new(start, ""), |key| key == start).await;
        check(RangeOptions::new(start, "").from_key(), |key| key >= start).await;
        check(RangeOptions::prefix(start), |key| key.starts_with(start)).await;
        for end in &KEYS[1..] {
            check(RangeOptions::new(start, *end), |key| (start..*end).contains(&key)).await;
        }
    }
}

#[tokio::test]
async fn a_delete_obeys_the_limit_the_order_and_the_filters() {
    let all = || RangeOptions::prefix("");
    for (options, deleted) in [
        (all().limit(2), 0..2),
        (all().limit(2).sort(Target::Key, Order::Descend), 5..7),
        (all().limit(3).sort(Target::Create, Order::Ascend), 4..7),
        (all().limit(1).sort(Target::Value, Order::Ascend), 6..7),
        (all().min_mod_revision(4).max_create_revision(6), 2..5),
        (all().keys_only(), 0..7),
    ] {
        check(options, |key| KEYS[deleted.clone()].contains(&key)).await;
    }
    let db = filled().await;
    for options in [all().revision(3), all().count_only()] {
        assert!(matches!(db.delete_range(options).await, Err(Error::Invalid(_))));
    }
    assert_eq!(db.range(all()).await.unwrap().count, 7);
}

#[tokio::test]
async fn a_delete_in_a_transaction_is_undone_with_it_and_detaches_keys_from_their_lease() {
    for limit in [0, 9] {
        let db = filled().await;
        let range = move || RangeOptions::new("b", "d").limit(limit);
        let lease = db.grant(HOUR).await.unwrap();
        let mut revisions = db.watch("").prefix().await.unwrap().revisions();
        let aborted: Result<()> =
            db.transact(move |txn| txn.delete_range(range()).and(Err(Error::abort("on purpose")))).await;
        assert!(matches!(aborted, Err(Error::Aborted(_))));
        let count =
            db.transact(move |txn| txn.put_leased("c", "", lease).and_then(|()| txn.delete_range(range())));
        assert_eq!(count.await.unwrap(), 2);
        let events = revisions.next().await.unwrap().unwrap().events.into_iter();
        let deletes = events.filter(|event| event.kind == ChangeKind::Delete);
        assert_eq!(deletes.map(|event| event.kv.key).collect::<Vec<Bytes>>(), ["b", "c"]);
        db.put("c", "without a lease").await.unwrap();
        db.revoke(lease).await.unwrap();
        assert!(db.get("c").await.unwrap().is_some());
    }
}
