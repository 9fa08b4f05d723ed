//! Regression tests for bugs of etcd, and for bugs specific to this design.

use std::sync::Arc;

use api::LeaseId;
use backend::{Backend, MemBackend, Table};
use bytes::Bytes;
use etcd_rs_mvcc::{Error, KeyValue, Order, RangeOptions, Revision, Store, Target};

fn open() -> (Arc<MemBackend>, Store) {
    let backend = Arc::new(MemBackend::new());
    let store = Store::open(backend.clone()).unwrap();
    (backend, store)
}

fn put(store: &mut Store, key: &str, value: &str) -> i64 {
    let mut txn = store.write();
    txn.put(key.to_owned().into(), value.to_owned().into(), LeaseId::NONE).unwrap();
    txn.commit().unwrap().revision
}

fn at(key: &str, revision: i64) -> RangeOptions {
    let mut options = RangeOptions::new(key.to_owned(), "");
    options.revision = revision;
    options
}

/// etcd #18667, #21432: the result of a transaction with a range at an old revision depended on which records
/// the member had already deleted, so members differed.
#[test]
fn a_transaction_cannot_read_compacted_revisions_before_they_are_deleted() {
    let (_, mut store) = open();
    for value in ["1", "2", "3"] {
        put(&mut store, "a", value);
    }
    let mut txn = store.write();
    let compaction = txn.compact(4).unwrap();
    assert!(
        matches!(txn.range(&at("a", 3)), Err(Error::Compacted)),
        "the compaction applies within its own batch"
    );
    assert!(compaction.run_chunk(10).unwrap(), "nothing is deleted before the commit");
    txn.commit().unwrap();
    assert!(store.reader().record(Revision::new(2, 0)).unwrap().is_some());
    assert!(matches!(store.write().range(&at("a", 3)), Err(Error::Compacted)));
    assert!(matches!(store.reader().range(&at("a", 3)), Err(Error::Compacted)));
    while compaction.run_chunk(10).unwrap() {}
    assert_eq!(compaction.deleted(), 2);
    assert!(store.reader().record(Revision::new(2, 0)).unwrap().is_none());
    assert_eq!(store.write().range(&at("a", 4)).unwrap().count, 1);
}

/// A dropped transaction must leave no changes, in particular none in memory.
#[test]
fn a_dropped_transaction_leaves_no_changes() {
    let (backend, mut store) = open();
    put(&mut store, "a", "1");
    let bytes = store.reader().live_bytes();
    let mut txn = store.write();
    txn.put("a".into(), "2".into(), LeaseId::new(5)).unwrap();
    txn.put("b".into(), "2".into(), LeaseId::NONE).unwrap();
    txn.end_request();
    txn.compact(3).unwrap();
    drop(txn);
    assert_eq!((store.reader().revision(), store.reader().compact_revision()), (2, -1));
    assert_eq!(store.reader().live_bytes(), bytes);
    assert_eq!(store.write().lookup(b"a").unwrap().version, 1);
    assert_eq!(put(&mut store, "b", "1"), 3);
    assert_eq!(Store::open(backend).unwrap().reader().keys(), 2);
}

/// Later pages at one revision are cheap because the first page's root is kept; a compaction must drop it.
#[test]
fn pages_continue_at_their_revision_until_it_is_compacted() {
    let (_, mut store) = open();
    for n in 0..100 {
        put(&mut store, &format!("key-{n:03}"), "1");
    }
    let reader = store.reader();
    let mut page = RangeOptions::new("key-", "key.");
    page.limit = 30;
    let first = reader.range(&page).unwrap();
    assert!(first.more && first.count == 100);
    let mut txn = store.write();
    txn.delete_range(&Bytes::from_static(b"\0"), &Bytes::from_static(b"\0")).unwrap();
    txn.commit().unwrap();

    page.revision = first.revision;
    page.key = "key-030".into();
    let second = reader.range(&page).unwrap();
    assert_eq!((second.count, second.more, second.kvs.len(), second.revision), (70, true, 30, 102));

    let mut stream = reader.stream(page.clone(), 1 << 20).unwrap();
    assert_eq!(stream.next_chunk().unwrap().kvs.len(), 10);
    let mut txn = store.write();
    let compaction = txn.compact(102).unwrap();
    txn.commit().unwrap();
    assert!(matches!(reader.range(&page), Err(Error::Compacted)));
    assert!(matches!(stream.next_chunk(), Err(Error::Compacted)));
    while compaction.run_chunk(10).unwrap() {}
    assert!(matches!(reader.range(&page), Err(Error::Compacted)));
}

/// A compaction deletes records that an older view needs: the view must return an error, not a result without
/// them.
#[test]
fn a_view_with_deleted_records_returns_compacted() {
    let (_, mut store) = open();
    put(&mut store, "a", "1");
    put(&mut store, "b", "1");
    let view = store.reader().read();
    let revision = put(&mut store, "a", "2");
    let mut txn = store.write();
    let compaction = txn.compact(revision).unwrap();
    txn.commit().unwrap();
    while compaction.run_chunk(10).unwrap() {}
    assert!(matches!(view.range(&RangeOptions::new("a", "z")), Err(Error::Compacted)));
    assert!(matches!(view.kv(b"a"), Err(Error::Compacted)));
    assert_eq!(view.range(&RangeOptions::new("b", "")).unwrap().kvs.len(), 1, "the record of b still exists");
}

#[test]
fn invalid_stored_records_are_errors() {
    let broken = |table: Table, key: &[u8], value: &[u8]| {
        let (backend, mut store) = open();
        put(&mut store, "a", "1");
        let mut tx = backend.begin();
        tx.put(table, key, value);
        backend.commit(tx).unwrap();
        (backend, store)
    };
    let record = Revision::new(2, 0).to_bytes();
    for value in [&b""[..], b"\xff", b"\x02\x01", b"\x00\x0a\xff"] {
        let (backend, store) = broken(Table::Rev, &record, value);
        let reader = store.reader();
        assert!(
            reader.changes(2, 10, 1 << 20).is_err_and(|error| matches!(error, Error::Corrupt { .. })),
            "{value:?}"
        );
        drop((backend, store));
    }
    let newer = Revision::new(9, 0).to_bytes();
    let strange: [(Table, &[u8], &[u8]); 5] = [
        (Table::Rev, &newer, b"\x00"),
        (Table::Rev, b"\xff", b"\x00"),
        (Table::Index, b"short", b"\x01"),
        (Table::Index, &[&b"no end"[..], &newer].concat(), b"\x01"),
        (Table::Meta, b"mvcc", b"\x07"),
    ];
    for (table, key, value) in strange {
        let (backend, store) = broken(table, key, value);
        drop(store);
        assert!(matches!(Store::open(backend), Err(Error::Corrupt { .. })), "{table:?} {key:?}");
    }
}

/// A missing record that is not compacted is corruption and must be reported as such.
#[test]
fn a_missing_record_is_an_error_and_not_an_empty_result() {
    let (backend, mut store) = open();
    put(&mut store, "a", "1");
    let mut tx = backend.begin();
    tx.delete(Table::Rev, &Revision::new(2, 0).to_bytes());
    backend.commit(tx).unwrap();
    let answer = store.reader().range(&RangeOptions::new("a", ""));
    assert!(matches!(answer, Err(Error::Corrupt { .. })), "{answer:?}");
}

/// The `Debug` output of a reader once contained all keys, which could end up in a log.
#[test]
fn debug_output_of_a_store_has_the_number_of_keys_but_no_keys() {
    let (_, mut store) = open();
    put(&mut store, "a key that lives", "1");
    let reader = store.reader();
    let shown = format!("{store:?} {reader:?} {:?}", reader.read());
    assert!(shown.contains("Tree { keys: 1, .. }"), "{shown}");
    assert!(!shown.contains(&format!("{:?}", b"a key that lives")), "{shown}");
}

/// A range sorted by value reads all values, even if it returns a single key without its value. The estimate,
/// which callers use to limit memory, must include them.
#[test]
fn the_weight_of_a_range_includes_all_values_it_reads() {
    let (_, mut store) = open();
    for number in 0..10 {
        put(&mut store, &number.to_string(), &"x".repeat(1000));
    }
    let weight = |change: fn(&mut RangeOptions)| {
        let mut options = RangeOptions::new("", "\0");
        change(&mut options);
        store.reader().weigh(&options)
    };
    assert!(weight(|_| {}) >= 10_000);
    assert!(weight(|options| options.keys_only = true) < 1000);
    assert!(weight(|options| options.limit = 2) < 4000);
    fn sorted(options: &mut RangeOptions, target: Target) {
        options.target = target;
        options.order = Order::Ascend;
        options.limit = 1;
    }
    assert!(weight(|options| sorted(options, Target::Create)) < 2000);
    assert!(
        weight(|options| {
            sorted(options, Target::Value);
            options.keys_only = true;
        }) >= 10_000
    );
}

/// A response that has begun cannot be repeated at a newer revision.
#[test]
fn a_compaction_does_not_interrupt_a_list_but_refuses_the_next() {
    let (_, mut store) = open();
    put(&mut store, "a", "old");
    let view = store.reader().read();
    let all = RangeOptions::prefix("");
    let expected = view.range(&all).unwrap().kvs;
    let list = view.list(&all).unwrap();
    let revision = put(&mut store, "a", "new");
    let mut txn = store.write();
    let compaction = txn.compact(revision).unwrap();
    txn.commit().unwrap();
    while compaction.run_chunk(10).unwrap() {}
    assert_eq!(compaction.deleted(), 1);
    assert_eq!(list.chunks(1).next().unwrap().unwrap(), expected);
    assert!(matches!(view.list(&all), Err(Error::Compacted)));
}

/// Each page at an old revision scanned the rest of its range to count it, so paging took quadratic time.
#[test]
fn later_pages_at_an_old_revision_do_not_scan_the_rest_of_the_range() {
    let (backend, mut store) = open();
    // Key `n` is created at revision `n + 2`.
    (0..100).for_each(|n| assert_eq!(put(&mut store, &format!("{n:02}"), ""), n + 2));
    // After a delete and a start, only the disk can count the earlier revisions.
    let mut txn = store.write();
    txn.delete_keys(vec!["99".into()]).unwrap();
    txn.commit().unwrap();
    let store = Store::open(backend.clone()).unwrap();
    let page = |first: i64, end: i64, revision: i64| {
        let mut options = RangeOptions::new(format!("{first:02}"), format!("{end:02}"));
        options.limit = 5;
        options.revision = revision;
        let found = store.reader().range(&options).unwrap();
        assert_eq!((found.kvs.len(), found.count), (5, end.min(revision - 1) - first), "{options:?}");
    };
    let clients = [(99, 100), (99, 90), (80, 100)];
    // A page may also lie before an earlier one.
    for first in [20, 0] {
        clients.into_iter().for_each(|(end, revision)| page(first, end, revision));
    }
    // A scan would now count too few keys.
    let mut tx = backend.begin();
    tx.delete_range(Table::Index, b"6", b"z");
    backend.commit(tx).unwrap();
    for first in [5, 25, 25, 10, 40] {
        clients.into_iter().for_each(|(end, revision)| page(first, end, revision));
    }
}

/// All strings of up to two of the smallest and the largest bytes, in ascending order.
fn edge_keys() -> Vec<Vec<u8>> {
    let bytes = [0, 1, 0xfe, 0xff];
    let from = |first| [vec![first]].into_iter().chain(bytes.map(|second| vec![first, second]));
    [Vec::new()].into_iter().chain(bytes.into_iter().flat_map(from)).collect()
}

fn names(kvs: impl IntoIterator<Item = KeyValue>) -> Vec<Vec<u8>> {
    kvs.into_iter().map(|kv| kv.key.to_vec()).collect()
}

fn check_prefixes(mut store: Store) {
    let reader = store.reader();
    for prefix in edge_keys() {
        let mut txn = store.write();
        for key in edge_keys() {
            txn.put(key.into(), "value".into(), LeaseId::NONE).unwrap();
        }
        let revision = txn.commit().unwrap().revision;
        let range = RangeOptions::prefix(prefix.clone());
        let expected = Vec::from_iter(edge_keys().into_iter().filter(|key| key.starts_with(&prefix)));
        assert_eq!(names(reader.range(&range).unwrap().key_values().unwrap()), expected);
        assert_eq!(reader.usage(&range.key, &range.range_end).keys, expected.len() as u64);
        assert_eq!(reader.read().children(&prefix, b"/", 1, b"").count(), expected.len());

        let mut txn = store.write();
        txn.delete_range(&range.key, &range.range_end).unwrap();
        txn.commit().unwrap();
        let deletes = reader.changes(revision + 1, 1, 1).unwrap().remove(0).changes;
        assert_eq!(names(deletes.iter().map(|change| change.key_value().unwrap())), expected);

        let mut stream = reader.stream(range.revision(revision), 1).unwrap();
        let chunks = (0..expected.len()).flat_map(|_| stream.next_chunk().unwrap().key_values().unwrap());
        assert_eq!(names(chunks), expected, "from the history");

        store.compact(revision + 1).unwrap();
        assert!(store.interrupted_compaction().is_none());
    }
}

/// Regression: the empty prefix omitted the empty key.
#[test]
fn a_prefix_has_each_key_that_begins_with_it() {
    check_prefixes(Store::open(Arc::new(MemBackend::new())).unwrap());
    #[cfg(feature = "rocksdb")]
    {
        let dir = tempfile::tempdir().unwrap();
        check_prefixes(Store::open_dir(dir.path()).unwrap());
    }
}

#[test]
fn the_empty_key_survives_a_crash_after_a_flush() {
    let backend = Arc::new(MemBackend::forgetful());
    let mut store = Store::open(backend.clone()).unwrap();
    let mut txn = store.write();
    txn.put("".into(), "value".into(), LeaseId::NONE).unwrap();
    txn.commit().unwrap();
    store.flush().unwrap();
    let reader = Store::open(Arc::new(backend.crash())).unwrap().reader();
    assert_eq!(reader.range(&RangeOptions::prefix("")).unwrap().key_values().unwrap()[0].value, "value");
}
