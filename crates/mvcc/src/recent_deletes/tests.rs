//! Counts at old revisions: they equal a model's, and they need no disk where the list reaches.

use std::collections::{BTreeMap, BTreeSet};

use api::LeaseId;
use api::mvccpb::KeyValue;
use backend::MemBackend;
use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::*;
use crate::{Error, RangeOptions, Store, WriteTxn};

/// Two deletes of it fill a chunk.
static LONG_KEY: [u8; CHUNK_BYTES / 2] = [b'b'; CHUNK_BYTES / 2];
const KEYS: [&[u8]; 5] = [b"a", b"a\0", b"b", &LONG_KEY, b"c"];
const RANGES: [(&[u8], &[u8]); 6] =
    [(b"", b"\0"), (b"a", b""), (b"a\0", b"c"), (b"b", b"\0"), (b"a", b"b"), (b"c", b"a")];

#[derive(Clone, Debug)]
enum Op {
    /// Puts the key at this position in [`KEYS`] this often.
    Put(usize, usize),
    /// Deletes the range at this position in [`RANGES`].
    Delete(usize),
    DeleteKey(usize),
}

#[derive(Clone, Debug)]
enum Request {
    Applied(Vec<Op>),
    Failed(Vec<Op>),
    Compact(Index),
    Raise,
    /// For each key: leaves it alone, deletes it, or replaces it by a key that was created within the gap.
    Gap([Option<bool>; KEYS.len()]),
}

#[derive(Clone, Debug)]
enum Step {
    Commit { requests: Vec<Request>, has_bulk_deletes: bool },
    Abandon(Vec<Request>),
    RunCompaction(usize),
    Reopen,
    Replace,
    Resize(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let op = prop_oneof![
        6 => (0..KEYS.len(), select(&[1, 1, 1, 10][..])).prop_map(|(key, times)| Op::Put(key, times)),
        1 => (0..RANGES.len()).prop_map(Op::Delete),
        2 => (0..KEYS.len()).prop_map(Op::DeleteKey),
    ];
    let ops = prop::collection::vec(op, 1..4);
    let request = prop_oneof![
        40 => ops.clone().prop_map(Request::Applied),
        3 => ops.prop_map(Request::Failed),
        2 => any::<Index>().prop_map(Request::Compact),
        1 => Just(Request::Raise),
        1 => any::<[Option<bool>; KEYS.len()]>().prop_map(Request::Gap),
    ];
    let requests = prop::collection::vec(request, 1..4);
    prop_oneof![
        12 => (requests.clone(), prop::bool::weighted(0.3))
            .prop_map(|(requests, has_bulk_deletes)| Step::Commit { requests, has_bulk_deletes }),
        1 => requests.prop_map(Step::Abandon),
        1 => (1..9_usize).prop_map(Step::RunCompaction),
        2 => Just(Step::Reopen),
        1 => Just(Step::Replace),
        1 => select(&[0, CHUNK_BYTES, 2 * CHUNK_BYTES, BYTES_MAX][..]).prop_map(Step::Resize),
    ]
}

fn contains(range: usize, key: &[u8]) -> bool {
    match RANGES[range] {
        (only, b"") => key == only,
        (first, b"\0") => key >= first,
        (first, end) => first <= key && key < end,
    }
}

/// The live keys of each revision that is not compacted, as positions in [`KEYS`].
#[derive(Clone)]
struct Model(BTreeMap<i64, BTreeSet<usize>>);

impl Model {
    fn run(&mut self, txn: &mut WriteTxn<'_>, request: &Request) {
        let mut live = self.0[&txn.revision()].clone();
        match request {
            Request::Applied(ops) => ops.iter().for_each(|op| apply(txn, op, &mut live)),
            Request::Failed(ops) => {
                let fail = |txn: &mut WriteTxn<'_>| {
                    ops.iter().for_each(|op| apply(txn, op, &mut BTreeSet::new()));
                    Err::<(), ()>(())
                };
                txn.try_request(fail).unwrap_err();
            }
            Request::Compact(index) => {
                let revision = *self.0.keys().nth(index.index(self.0.len())).unwrap();
                assert!(matches!(txn.compact(revision), Ok(_) | Err(Error::Compacted)));
            }
            Request::Raise => raise(txn),
            Request::Gap(changes) => bridge(txn, changes, &mut live),
        }
        self.0.insert(txn.end_request(), live);
        self.0.retain(|revision, _| *revision >= txn.compact_revision());
    }

    fn check(&self, store: &Store) {
        let reader = store.reader();
        for (revision, live) in &self.0 {
            for (range, (key, end)) in RANGES.into_iter().enumerate() {
                let expected = live.iter().filter(|key| contains(range, KEYS[**key])).count();
                let options = RangeOptions { count_only: true, ..RangeOptions::new(key, end) };
                let found = reader.range(&options.revision(*revision)).unwrap().count;
                assert_eq!(usize::try_from(found), Ok(expected), "range {range} at {revision}");
            }
        }
    }
}

fn apply(txn: &mut WriteTxn<'_>, op: &Op, live: &mut BTreeSet<usize>) {
    match *op {
        Op::Put(key, times) => {
            for _ in 0..times {
                txn.put(KEYS[key].into(), Bytes::new(), LeaseId::NONE).unwrap();
            }
            live.insert(key);
        }
        Op::Delete(range) => {
            let (key, end) = RANGES[range];
            txn.delete_range(&key.into(), &end.into()).unwrap();
            live.retain(|key| !contains(range, KEYS[*key]));
        }
        Op::DeleteKey(key) => {
            txn.delete_keys(vec![KEYS[key].into()]).unwrap();
            live.remove(&key);
        }
    }
}

fn raise(txn: &mut WriteTxn<'_>) {
    let revision = txn.raise_revision(3);
    txn.compact(revision).unwrap();
}

fn bridge(txn: &mut WriteTxn<'_>, changes: &[Option<bool>], live: &mut BTreeSet<usize>) {
    let create_revision = txn.revision() + 2;
    for (key, sub) in (0..KEYS.len()).zip(0..) {
        let Some(is_put) = changes[key] else { continue };
        let kv = KeyValue {
            key: KEYS[key].into(),
            create_revision,
            mod_revision: create_revision + 1,
            version: if is_put { 2 } else { 0 },
            ..KeyValue::default()
        };
        txn.copy_change(&kv, sub).unwrap();
        live.remove(&key);
        live.extend(is_put.then_some(key));
    }
    raise(txn);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn each_revision_has_the_counts_of_the_model(steps in prop::collection::vec(step(), 0..20)) {
        let mut store = open();
        let mut model = Model([(1, BTreeSet::new())].into());
        for step in steps {
            match step {
                Step::Commit { requests, has_bulk_deletes } => {
                    let mut txn = store.write();
                    txn.limit_memory(if has_bulk_deletes { 0 } else { usize::MAX });
                    requests.iter().for_each(|request| model.run(&mut txn, request));
                    txn.commit().unwrap();
                }
                Step::Abandon(requests) => {
                    let mut txn = store.write();
                    let mut model = model.clone();
                    requests.iter().for_each(|request| model.run(&mut txn, request));
                }
                Step::RunCompaction(limit) => {
                    if let Some(compaction) = store.interrupted_compaction() {
                        compaction.run_chunk(limit).unwrap();
                    }
                }
                Step::Reopen => store = reopened(&store),
                Step::Replace => store.replace(reopened(&store)),
                Step::Resize(bytes) => store.shared.deletes.lock().resize(bytes),
            }
            model.check(&store);
        }
    }
}

fn open() -> Store {
    Store::open(Arc::new(MemBackend::forgetful())).unwrap()
}

fn reopened(store: &Store) -> Store {
    Store::open(Arc::clone(&store.shared.backend)).unwrap()
}

/// Commits one request, and returns its revision.
fn commit(store: &mut Store, ops: &[Op]) -> i64 {
    let mut txn = store.write();
    ops.iter().for_each(|op| apply(&mut txn, op, &mut BTreeSet::new()));
    txn.commit().unwrap().revision
}

fn count_in_memory(store: &Store, revision: i64) -> Option<usize> {
    store.shared.count_in_memory(Span::From(b""), revision)
}

#[test]
fn a_count_reads_nothing_from_the_disk() {
    let mut store = open();
    commit(&mut store, &[Op::Put(0, 1), Op::Put(1, 1)]);
    commit(&mut store, &[Op::DeleteKey(0)]);
    commit(&mut store, &[Op::Put(0, 1), Op::Put(2, 1)]);
    commit(&mut store, &[Op::Delete(0)]);
    let mut tx = store.shared.backend.begin();
    tx.delete_range(backend::Table::Index, b"", b"z");
    tx.delete_range(backend::Table::Rev, b"", b"z");
    store.shared.backend.commit(tx).unwrap();
    let count = |revision| store.shared.count_at(Span::From(b""), revision).unwrap();
    assert_eq!([1, 2, 3, 4, 5].map(count), [0, 2, 1, 3, 0]);
}

#[test]
fn a_start_counts_in_memory_from_the_last_delete_on() {
    let mut store = open();
    commit(&mut store, &[Op::Put(0, 1), Op::Put(1, 1)]);
    commit(&mut store, &[Op::Put(0, 20)]);
    assert_eq!(count_in_memory(&reopened(&store), 1), Some(0));
    let deleted = commit(&mut store, &[Op::DeleteKey(1)]);
    commit(&mut store, &[Op::Put(2, 1)]);
    let store = reopened(&store);
    assert_eq!(count_in_memory(&store, deleted - 1), None);
    assert_eq!(count_in_memory(&store, deleted), Some(1));
}

#[test]
fn a_start_finds_a_delete_behind_any_number_of_later_versions() {
    for versions in 0..20 {
        let mut store = open();
        commit(&mut store, &[Op::Put(0, 20), Op::Put(1, 1)]);
        let created = commit(&mut store, &[Op::DeleteKey(0), Op::Put(0, 1)]);
        for _ in 0..versions {
            commit(&mut store, &[Op::Put(0, 1)]);
        }
        let store = reopened(&store);
        assert_eq!(count_in_memory(&store, created - 1), None, "{versions}");
        assert_eq!(count_in_memory(&store, created), Some(2), "{versions}");
    }
}

#[test]
fn the_list_keeps_the_last_deletes_within_its_budget() {
    let mut store = open();
    let reader = store.reader();
    for _ in 0..2 * BYTES_MAX / LONG_KEY.len() {
        commit(&mut store, &[Op::Put(3, 1)]);
        commit(&mut store, &[Op::DeleteKey(3)]);
        assert!(reader.old_index_bytes() <= BYTES_MAX as u64);
    }
    assert!(reader.old_index_bytes() > BYTES_MAX as u64 * 9 / 10);
    assert_eq!(count_in_memory(&store, 2), None);
    assert_eq!(count_in_memory(&store, reader.revision() - 401), Some(1));
    store.compact(reader.revision() - 20).unwrap();
    assert!((1..BYTES_MAX as u64 / 10).contains(&reader.old_index_bytes()));
    reader.limit_caches(0, 0);
    assert_eq!(reader.old_index_bytes(), 0);
    assert_eq!(count_in_memory(&store, reader.revision() - 1), None);
}

#[test]
fn few_keys_are_counted_on_disk_after_many_deletes() {
    let mut store = open();
    let mut txn = store.write();
    for number in 0..3000_u16 {
        txn.put(number.to_be_bytes().to_vec().into(), Bytes::new(), LeaseId::NONE).unwrap();
    }
    txn.end_request();
    txn.delete_range(&vec![1].into(), &"\0".into()).unwrap();
    txn.commit().unwrap();
    assert_eq!(count_in_memory(&store, 2), Some(3000));
    assert_eq!(store.shared.count_in_memory(Span::One(&[0, 0]), 2), None);
}

#[test]
fn counts_that_race_with_deletes_see_each_key_once() {
    testing::races::check(|| {
        let mut store = open();
        commit(&mut store, &[Op::Put(0, 1), Op::Put(1, 1), Op::Put(2, 1), Op::Put(4, 1)]);
        let shared = Arc::clone(&store.shared);
        testing::races::spawn(move || {
            commit(&mut store, &[Op::DeleteKey(0)]);
            let mut txn = store.write();
            txn.limit_memory(0);
            txn.delete_range(&"b".into(), &"\0".into()).unwrap();
            txn.commit().unwrap();
        });
        for _ in 0..2 {
            assert_eq!(shared.count_at(Span::From(b""), 2).unwrap(), 4);
        }
    });
}
