//! Deletes whose tombstones do not fit into the memory of one batch.
//!
//! The transaction keeps only the deleted part of the index. Its commit first writes the tombstones in parts, each with a
//! mark. The last batch has all other changes and the new revision, and removes the mark:
//!
//! ```text
//! tombstones + mark │ tombstones + mark │ other changes, revision, applied position − mark
//! ```
//!
//! The commit is still atomic. No reader looks beyond the committed revision. A crash leaves a prefix of the batches, and
//! the next start then finds the mark and removes those tombstones. It removes the mark last, so it may crash, too.
//! A small delete writes the same records, so members with different limits keep equal hashes.

use backend::{Backend, Table, WriteTx};

use crate::key_value::{self, KeyValue};
use crate::record::{self, Predecessor, Record};
use crate::store::Store;
use crate::tree::{KeyBuffer, Tree};
use crate::{Error, KeyMeta, Result, Revision, compaction, index_entry};

/// The key of the mark in the `meta` table. Its value is the first revision of the unfinished commit.
const MARK: &[u8] = b"mvcc_unfinished";
const PART_BYTES: usize = 256 << 10;

/// Consecutive deletes of one request.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct BulkDelete {
    pub(crate) first: Revision,
    pub(crate) keys: Tree,
}

impl BulkDelete {
    /// The revision of the request.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.first.main()
    }

    /// The memory of the keys.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.keys.memory_bytes()
    }

    /// Visits each key with its metadata before the delete.
    pub fn for_each(&self, mut visit: impl FnMut(&[u8], KeyMeta)) {
        let mut buffer = KeyBuffer::default();
        self.keys.iter(0).for_each(|item| visit(item.key(&mut buffer), item.meta()));
    }
}

fn first_after(revision: i64) -> [u8; Revision::LEN] {
    Revision::new(revision.saturating_add(1), 0).to_bytes()
}

/// Commits the tombstones in parts of at most about `bytes_max`. The caller then commits `last`.
pub(crate) fn write(
    store: &mut Store,
    deletes: &[BulkDelete],
    bytes_max: usize,
    last: &mut WriteTx,
) -> Result<()> {
    let mark = first_after(store.state.revision);
    let mut commit = |part: &mut WriteTx| {
        part.put(Table::Meta, MARK, &mark);
        store.commit(std::mem::take(part))
    };
    let mut part = WriteTx::new();
    let mut buffer = KeyBuffer::default();
    let mut bytes = Vec::new();
    let mut tombstone = Vec::new();
    index_entry::encode_tombstone(&mut tombstone);
    for BulkDelete { first, keys } in deletes {
        for (item, sub) in keys.iter(0).zip(first.sub()..) {
            let key = item.key(&mut buffer);
            let previous = item.meta();
            let revision = Revision::new(first.main(), sub);
            let len = key_value::stored_len(key, &previous) as u64;
            let predecessor = Predecessor { revision: previous.mod_revision, len };
            bytes.clear();
            record::append(&KeyValue { key, ..KeyValue::default() }, true, Some(predecessor), &mut bytes);
            part.put(Table::Rev, &revision.to_bytes(), &bytes);
            bytes.clear();
            index_entry::encode_entry(key, revision, &mut bytes);
            part.put(Table::Index, &bytes, &tombstone);
            if part.len_bytes() >= bytes_max.min(PART_BYTES) {
                commit(&mut part)?;
            }
        }
    }
    last.delete(Table::Meta, MARK);
    commit(&mut part)
}

/// Removes the tombstones of a commit after `revision` that a crash has interrupted.
pub(crate) fn undo_unfinished(backend: &dyn Backend, revision: i64) -> Result<()> {
    let Some(mark) = backend.get(Table::Meta, MARK)? else { return Ok(()) };
    if *mark != first_after(revision) {
        return Err(Error::corrupt(
            Table::Meta,
            MARK,
            format!("the mark does not follow revision {revision}"),
        ));
    }
    let mut records = backend.scan(Table::Rev, &mark, None)?;
    let mut part = backend.begin();
    let mut entry = Vec::new();
    while let Some((place, value)) = records.next()? {
        let tombstone = Record::decode(value).filter(|record| record.tombstone);
        let found = tombstone.and_then(|record| KeyValue::decode(record.kv)).zip(Revision::from_bytes(place));
        let (kv, at) =
            found.ok_or_else(|| Error::corrupt(Table::Rev, place, "the record is not a tombstone"))?;
        compaction::remove(&mut part, kv.key, at, &mut entry);
        if part.len_bytes() >= PART_BYTES {
            backend.commit(std::mem::take(&mut part))?;
        }
    }
    part.delete(Table::Meta, MARK);
    Ok(backend.commit(part)?)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::LeaseId;
    use backend::MemBackend;
    use bytes::Bytes;

    use super::*;
    use crate::{Export, ExportSizes, RangeOptions};

    fn key(n: usize) -> Bytes {
        format!("key\0{n:04}{:0200}", 0).into()
    }

    fn filled() -> (Arc<MemBackend>, Store) {
        let backend = Arc::new(MemBackend::new());
        let mut store = Store::open(backend.clone()).unwrap();
        let mut txn = store.write();
        (0..2000).for_each(|n| assert_eq!(txn.put(key(n), "v".into(), LeaseId::NONE).unwrap(), None));
        txn.commit().unwrap();
        (backend, store)
    }

    fn records(backend: &dyn Backend) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut all = Vec::new();
        for table in Table::ALL {
            let mut records = backend.scan(table, &[], None).unwrap();
            while let Some((key, value)) = records.next().unwrap() {
                all.push((key.to_vec(), value.to_vec()));
            }
        }
        all
    }

    #[test]
    fn the_memory_limit_changes_no_record_and_no_fingerprint() {
        let results = [(usize::MAX, 0), (600_000, 1000), (0, 1100)].map(|(limit, in_bulk)| {
            let (backend, mut store) = filled();
            let mut txn = store.write();
            txn.limit_memory(limit);
            txn.put(key(7), "w".into(), LeaseId::NONE).unwrap();
            txn.delete_many(&key(5), &key(1005), |_, _| {}).unwrap();
            txn.put(key(8), "w".into(), LeaseId::NONE).unwrap();
            txn.end_request();
            txn.delete_keys((1000..1205).filter(|n| n % 2 == 0).map(key).collect()).unwrap();
            txn.end_request();
            assert_eq!(txn.bulk_deleted(), in_bulk);
            let mut growth = Vec::new();
            txn.for_each_growth(2, |one| growth.push((one.revision, one.key.to_vec(), one.bytes)));
            growth.sort();
            let fingerprint = txn.fingerprint();
            txn.commit().unwrap();
            (fingerprint, growth, records(&*backend))
        });
        assert!(results.iter().all(|result| *result == results[0]));
    }

    #[test]
    fn an_unfinished_delete_is_invisible_and_a_start_removes_it() {
        for written in [0, 1, 2000] {
            let (backend, mut store) = filled();
            let reader = store.reader();
            let visible = || {
                let view = backend.read().unwrap();
                let mut export = Export::new(&*view).unwrap();
                let exported = std::iter::from_fn(|| export.next_record().unwrap().map(drop)).count();
                let mut sizes = ExportSizes::new(&*view).unwrap();
                assert_eq!(std::iter::from_fn(|| sizes.next_lengths().unwrap()).count(), exported);
                let all = reader.range(&RangeOptions::prefix("")).unwrap();
                (exported, reader.hash_kv(0).unwrap(), reader.changes(1, 9, usize::MAX).unwrap(), all)
            };
            let before = (visible(), records(&*backend));
            let delete = BulkDelete { first: Revision::new(3, 0), keys: store.tree.slice(0..written) };
            write(&mut store, &[delete], usize::MAX, &mut WriteTx::new()).unwrap();
            assert!(visible() == before.0 && records(&*backend) != before.1);
            assert_eq!(Store::open(backend.clone()).unwrap().reader().keys(), 2000);
            assert!(records(&*backend) == before.1);
        }
    }

    #[test]
    fn a_mark_of_another_revision_removes_nothing() {
        let (backend, _) = filled();
        let mut tx = backend.begin();
        tx.put(Table::Meta, MARK, &first_after(1));
        backend.commit(tx).unwrap();
        let before = records(&*backend);
        assert!(matches!(Store::open(backend.clone()), Err(Error::Corrupt { .. })));
        assert!(records(&*backend) == before);
    }
}
