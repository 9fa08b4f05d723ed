//! Entry points for fuzzing the decoders of stored data: each takes any bytes and panics if an invariant
//! breaks.

use std::sync::Arc;

use api::LeaseId;
use backend::{Backend, MemBackend, Table};
use bytes::Bytes;
use prost::Message as _;

use crate::key_value::{self, KeyValue};
use crate::meta::{Saved, State};
use crate::record::{self, Record};
use crate::{RangeOptions, Result, Revision, Store, index_entry};

/// Decodes a value of the `rev` table.
pub fn record(bytes: &[u8]) {
    let Some(found) = Record::decode(bytes) else { return };
    let Some(kv) = KeyValue::decode(found.kv) else { return };
    let (again, kv_at) = record::encode(&kv, found.tombstone, found.predecessor);
    assert_eq!(Record::decode(&again), Some(Record { kv: &again[kv_at..], ..found }));
    assert_eq!(KeyValue::decode(&again[kv_at..]), Some(kv));
}

/// Checks that our decoder of `KeyValue` agrees with the generated one.
pub fn key_value(bytes: &[u8]) {
    let Some(kv) = KeyValue::decode(bytes) else { return };
    assert_eq!(&bytes[key_value::place(bytes, kv.key)], kv.key);
    assert_eq!(&bytes[key_value::place(bytes, kv.value)], kv.value);
    let message = api::mvccpb::KeyValue::decode(bytes).expect("our decoder is the stricter one");
    assert_eq!(kv.to_bytes(), message.encode_to_vec());
    assert_eq!(kv.encoded_len(), message.encoded_len());
    assert_eq!(KeyValue::decode(&kv.to_bytes()), Some(kv));
}

/// Uses the bytes as a user's key, as the key of an `index` entry, and as its value.
pub fn index_entry(bytes: &[u8]) {
    let mut entry = Vec::new();
    let mut key = Vec::new();
    index_entry::encode_entry(bytes, Revision::new(1, 2), &mut entry);
    let (prefix, revision) = index_entry::split(&entry).expect("what was encoded decodes");
    assert_eq!(index_entry::decode_key(prefix, &mut key), Some(()));
    assert_eq!((key.as_slice(), revision), (bytes, Revision::new(1, 2)));

    if let Some((prefix, revision)) = index_entry::split(bytes) {
        assert_eq!(Revision::from_bytes(&revision.to_bytes()), Some(revision));
        let mut entry = Vec::new();
        let mut key = Vec::new();
        if index_entry::decode_key(prefix, &mut key).is_some() {
            index_entry::encode_entry(&key, revision, &mut entry);
            assert_eq!(entry, bytes, "each key has one encoding");
            let mut after = prefix.to_vec();
            index_entry::advance_past(&mut after);
            assert!(*after > *bytes);
        }
    }

    let revision = Revision::new(1 << 40, 0);
    let Some(found) = index_entry::decode_value(bytes, revision) else { return };
    let mut value = Vec::new();
    match &found {
        Some(meta) => index_entry::encode_put(meta, &mut value),
        None => index_entry::encode_tombstone(&mut value),
    }
    assert_eq!(index_entry::decode_value(&value, revision), Some(found));
}

/// Decodes the state records of the writer and of compaction.
pub fn meta(bytes: &[u8]) {
    let store = |key: &[u8], value: &[u8]| {
        let backend = MemBackend::new();
        let mut tx = backend.begin();
        tx.put(Table::Meta, key, value);
        backend.commit(tx).expect("a commit to memory succeeds");
        backend
    };
    if let Ok(state) = State::load(&store(b"mvcc", bytes)) {
        let backend = MemBackend::new();
        let mut tx = backend.begin();
        state.store(&mut tx);
        backend.commit(tx).expect("a commit to memory succeeds");
        assert_eq!(State::load(&backend).expect("what was stored is loaded"), state);
    }
    if let Ok(saved) = Saved::load(&store(b"mvcc_compaction", bytes)) {
        let backend = MemBackend::new();
        let mut tx = backend.begin();
        saved.store(&mut tx);
        backend.commit(tx).expect("a commit to memory succeeds");
        assert_eq!(Saved::load(&backend).expect("what was stored is loaded"), saved);
    }
}

/// Damages one record of a keyspace with a short history; every request must then succeed or return an error.
///
/// The first three bytes choose the table, the record, and whether the remaining bytes replace its value or
/// its key.
pub fn store(bytes: &[u8]) {
    drop(damaged_backend(bytes).as_ref().map(exercise_store));
}

fn damaged_backend(bytes: &[u8]) -> Option<Arc<dyn Backend>> {
    let (&[table, place, how], bytes) = bytes.split_first_chunk()?;
    let backend: Arc<dyn Backend> = Arc::new(MemBackend::new());
    write_history(&backend).expect("the history is valid");
    let table = [Table::Rev, Table::Index, Table::Meta][usize::from(table % 3)];
    let mut tx = backend.begin();
    {
        let mut records = backend.scan(table, &[], None).expect("a read from memory succeeds");
        for _ in 0..place % 8 {
            records.next().expect("a read from memory succeeds");
        }
        let (key, value) = records.next().expect("a read from memory succeeds")?;
        if how % 2 == 0 {
            tx.put(table, key, bytes);
        } else {
            tx.delete(table, key);
            tx.put(table, bytes, value);
        }
    }
    backend.commit(tx).expect("a commit to memory succeeds");
    Some(backend)
}

fn write_history(backend: &Arc<dyn Backend>) -> Result<()> {
    let mut store = Store::open(Arc::clone(backend))?;
    let mut txn = store.write();
    for (key, value) in [("a", "1"), ("b", "2"), ("a", "3"), ("a\0b", ""), ("b", "4")] {
        txn.put(key.into(), value.into(), LeaseId::new(7))?;
        txn.end_request();
    }
    txn.delete_range(&"b".into(), &Bytes::new())?;
    txn.end_request();
    txn.commit()?;
    Ok(())
}

fn exercise_store(backend: &Arc<dyn Backend>) -> Result<()> {
    let mut store = Store::open(Arc::clone(backend))?;
    let reader = store.reader();
    let mut all = RangeOptions::new("\0", "\0");
    for revision in 0..=8 {
        all.revision = revision;
        drop(reader.range(&all));
        drop(reader.hash_kv(revision));
        drop(reader.changes(revision, 100, 1 << 20));
        drop(reader.record(Revision::new(revision, 0)));
    }
    store.for_each_leased(|_, _| {});
    let mut txn = store.write();
    txn.previous_kv(b"a")?;
    txn.put("a".into(), "5".into(), LeaseId::NONE)?;
    txn.delete_range(&"\0".into(), &"\0".into())?;
    txn.end_request();
    let compaction = txn.compact(6)?;
    txn.commit()?;
    while compaction.run_chunk(2)? {}
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_damaged_seeds_break_no_invariant() {
        testing::smoke::run("mvcc_record", record);
        testing::smoke::run("mvcc_key_value", key_value);
        testing::smoke::run("mvcc_index_entry", index_entry);
        testing::smoke::run("mvcc_meta", meta);
        testing::smoke::run("mvcc_store", store);
    }

    /// Found by fuzzing: the counts of bytes ever written and ever deleted are read from disk, and the next
    /// request or compaction overflowed them. They are only used to estimate the size, so they saturate.
    #[test]
    fn byte_counts_at_their_maximum_do_not_overflow() {
        let full = [&[1_u8][..], &7_i64.to_be_bytes(), &(-1_i64).to_be_bytes(), &[0xff; 8]].concat();
        store(&[&[2, 0, 0][..], &full].concat());
    }

    /// Found by fuzzing: the encoded bytes of an `index` entry were in order, but the key that they decode to
    /// was not.
    #[test]
    fn an_index_with_unordered_keys_is_corrupt() {
        let backend = damaged_backend(&[
            4, 203, 255, 98, 0, 1, 255, 255, 255, 255, 255, 255, 255, 249, 255, 255, 255, 255, 255, 255, 255,
            255, 255, 0, 0, 0, 254, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 7,
            15,
        ]);
        let error = Store::open(backend.unwrap()).map(drop).unwrap_err();
        assert!(matches!(error, crate::Error::Corrupt { table: Table::Index, .. }), "{error}");
    }
}
