//! Changes to the keyspace.

mod deletes;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use api::LeaseId;
use backend::Table;
use bytes::Bytes;

use crate::bulk_delete::{self, BulkDelete};
use crate::commit::{Change, ChangeKind, Changes, Commit};
use crate::compaction::{self, Compaction};
use crate::key_value::{self, KeyValue};
use crate::meta::State;
use crate::options::Span;
use crate::range::{self, Messages};
use crate::read::{self, missing};
use crate::record::{self, Predecessor};
use crate::space::{self, HistoryGrowth, SpaceCursor, SpaceScan};
use crate::store::Store;
use crate::tree::{KEY_BYTES_MAX, Tree};
use crate::view::{Shared, View};
use crate::{Error, KeyMeta, RangeOptions, RangeResult, Result, Revision, Usage, history, index_entry};

/// The maximum length of a value. Other protobuf decoders accept no larger messages, and a record must stay
/// below 4 GiB.
const VALUE_BYTES_MAX: usize = 2 << 30;
/// The memory of a change until watchers have it, besides the copies of its key and value.
const CHANGE_BYTES: usize = 600;

/// A transaction with the changes of any number of requests. They become visible atomically and
/// [durable](crate#atomicity-and-durability) together.
///
/// Reads through the transaction see its own changes. Dropping it without [`commit`](Self::commit) discards
/// them.
#[derive(Debug)]
pub struct WriteTxn<'a> {
    store: &'a mut Store,
    /// The view that readers have during the transaction.
    base: Arc<View>,
    tx: backend::WriteTx,
    edits: Vec<Edit>,
    bulk_deletes: Vec<BulkDelete>,
    /// See [`limit_memory`](Self::limit_memory).
    bytes_max: usize,
    /// The memory of old indexes when the transaction began.
    old_index_bytes: usize,
    /// The number of changes made by the current request.
    open: i64,
    put_bytes: u64,
    state: State,
    /// CRC-32C of the messages stored since the last fingerprint.
    stored: u32,
    scratch: Scratch,
    /// Whether the history of this transaction is incomplete.
    has_gap: bool,
    committed: bool,
}

/// A deleted key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deleted {
    /// The key.
    pub key: Bytes,
    /// The key's metadata before the delete.
    pub previous: KeyMeta,
}

/// An uncommitted change.
#[derive(Debug)]
struct Edit {
    revision: Revision,
    key: Bytes,
    /// The new metadata; `None` for a delete.
    meta: Option<KeyMeta>,
    /// The stored message.
    kv: Bytes,
    previous: Option<Revision>,
    /// For a delete outside a gap, the revision at which the key was created.
    created: Option<i64>,
    /// What the change adds to the [history](space).
    history_bytes: u64,
}

/// Buffers reused for every change.
#[derive(Debug, Default)]
struct Scratch {
    entry: Vec<u8>,
    value: Vec<u8>,
}

impl<'a> WriteTxn<'a> {
    pub(crate) fn new(store: &'a mut Store) -> Self {
        let base = store.shared.view.load_full();
        let tx = store.shared.backend.begin();
        let state = store.state;
        let edits = Vec::new();
        let scratch = Scratch::default();
        Self {
            bulk_deletes: Vec::new(),
            bytes_max: usize::MAX,
            old_index_bytes: store.tree.memory_bytes_of_clones(),
            store,
            base,
            tx,
            edits,
            open: 0,
            put_bytes: 0,
            state,
            stored: 0,
            scratch,
            has_gap: false,
            committed: false,
        }
    }

    /// The revision of the last finished request that changed something, including the requests of this transaction.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.state.revision
    }

    /// The revision of the current request: the next revision if it has changed something, else the last one.
    #[must_use]
    pub fn open_revision(&self) -> i64 {
        self.state.revision + i64::from(self.open > 0)
    }

    /// The compacted revision, including compactions of this transaction: reads below it fail. −1 if there
    /// has been no compaction.
    #[must_use]
    pub fn compact_revision(&self) -> i64 {
        self.state.scheduled
    }

    /// A fingerprint that is equal on every member that made the same changes to the same keys: the revision,
    /// the number of live keys, and a checksum of the messages stored since the last call or since the
    /// transaction began. Different changes rarely give the same fingerprint.
    ///
    /// Older history does not count, because members delete compacted records at their own pace.
    pub fn fingerprint(&mut self) -> [u64; 3] {
        let stored = std::mem::take(&mut self.stored).into();
        [self.state.revision.cast_unsigned(), self.store.tree.len() as u64, stored]
    }

    /// The metadata of a key, if it is live.
    #[must_use]
    pub fn lookup(&self, key: &[u8]) -> Option<KeyMeta> {
        self.store.tree.get(key)
    }

    /// The encoded `mvccpb.KeyValue` of a key, if it is live.
    ///
    /// # Errors
    /// The backend failed or is corrupt.
    pub fn previous_kv(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let Some(meta) = self.lookup(key) else { return Ok(None) };
        Ok(self.messages(&[meta.mod_revision])?.pop())
    }

    /// The `mvccpb.KeyValue` of a key, if it is live.
    ///
    /// # Errors
    /// The backend failed or is corrupt.
    pub fn previous(&self, key: &[u8]) -> Result<Option<api::mvccpb::KeyValue>> {
        self.previous_kv(key)?.as_ref().map(key_value::to_message).transpose()
    }

    /// Reads a range in the transaction's current state, or at an older revision. The result's revision
    /// includes the current request if it has changed something.
    ///
    /// # Errors
    /// As [`Reader::range`](crate::Reader::range).
    pub fn range(&self, options: &RangeOptions) -> Result<RangeResult> {
        let asked = options.revision;
        let mut result = if asked <= 0 || (asked == self.state.revision && self.open == 0) {
            range::in_tree(&self.store.tree, options, self)?
        } else if asked > self.state.revision {
            return Err(Error::FutureRevision);
        } else if asked < self.state.scheduled {
            return Err(Error::Compacted);
        } else if asked >= self.base.revision {
            range::in_tree(&self.tree_at(asked), options, self)?
        } else {
            read::in_past(&self.store.shared, &self.base.tree, options, asked, self)?
        };
        result.revision = self.open_revision();
        Ok(result)
    }

    /// The number of keys in a range, including this transaction's changes.
    #[must_use]
    pub fn count(&self, key: &[u8], range_end: &[u8]) -> i64 {
        crate::options::count(range::ranks(&self.store.tree, Span::new(key, range_end)).len())
    }

    /// The size of a range, including this transaction's changes. The range is given as in [`RangeOptions`].
    #[must_use]
    pub fn usage(&self, key: &[u8], range_end: &[u8]) -> Usage {
        let tree = &self.store.tree;
        Usage::of(tree, range::ranks(tree, Span::new(key, range_end)))
    }

    /// What the changes of this transaction after a revision have added to the history, in order.
    pub fn history_growth(&self, after: i64) -> impl Iterator<Item = HistoryGrowth<'_>> {
        let first = self.edits.partition_point(|edit| edit.revision.main() <= after);
        let edits = self.edits[first..].iter().filter(|edit| edit.history_bytes > 0);
        edits.map(|edit| HistoryGrowth {
            key: &edit.key,
            revision: edit.revision.main(),
            bytes: edit.history_bytes,
        })
    }

    /// Visits the history of the keys with a prefix in no particular order, including this transaction's changes and
    /// compactions. It reads one `index` entry for each change of these keys.
    ///
    /// # Errors
    /// The backend failed or is corrupt.
    pub fn history(&self, prefix: &[u8], mut visit: impl FnMut(HistoryGrowth<'_>)) -> Result<()> {
        let compacted = self.state.scheduled;
        let scan = SpaceScan { compacted, revision: self.base.revision, entries_max: u64::MAX };
        scan.run(&*self.store.shared.backend, &mut SpaceCursor::new(prefix, b""), &mut visit, |_| true)?;
        self.for_each_growth(compacted, |growth| {
            if growth.key.starts_with(prefix) {
                visit(growth);
            }
        });
        Ok(())
    }

    /// An estimate of the memory that the changes so far take until they are committed and published.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let replaced = self.store.tree.memory_bytes_of_clones().saturating_sub(self.old_index_bytes);
        replaced + 2 * self.tx.len_bytes() + self.edits.len() * CHANGE_BYTES
    }

    /// The index with this transaction's changes.
    pub(crate) fn tree(&self) -> &Tree {
        &self.store.tree
    }

    /// Rebuilds the index of a revision that this transaction created. This is rarely needed.
    fn tree_at(&self, revision: i64) -> Tree {
        let mut tree = self.base.tree.clone();
        for edit in self.edits.iter().take_while(|edit| edit.revision.main() <= revision) {
            match edit.meta {
                Some(meta) => drop(tree.upsert(&edit.key, |_| meta)),
                None => drop(tree.remove(&edit.key)),
            }
        }
        for delete in self.bulk_deletes.iter().take_while(|delete| delete.first.main() <= revision) {
            delete.for_each(|key, deleted| {
                // A later put may have created the key again.
                if tree.get(key) == Some(deleted) {
                    tree.remove(key);
                }
            });
        }
        tree
    }

    /// Puts a value and returns the key's previous metadata.
    ///
    /// # Errors
    /// [`Error::TooLarge`] for a key of more than 60 MiB or a value of more than 2 GiB; [`Error::Failed`].
    pub fn put(&mut self, key: Bytes, value: Bytes, lease: LeaseId) -> Result<Option<KeyMeta>> {
        self.store.shared.check_failed()?;
        check_size(key.len(), value.len())?;
        let revision = self.next_revision();
        let mut meta = KeyMeta {
            create_revision: revision.main(),
            mod_revision: revision,
            version: 1,
            lease,
            value_size: value.len(),
        };
        let previous = self.store.tree.upsert(&key, |old| {
            if let Some(old) = old {
                meta.create_revision = old.create_revision;
                meta.version = old.version + 1;
            }
            meta
        });
        self.scratch.value.clear();
        index_entry::encode_put(&meta, &mut self.scratch.value);
        let kv = self.write(&key, revision, &KeyValue::new(&key, &meta, &value), false, previous);
        let previous_revision = previous.map(|previous| previous.mod_revision);
        self.put_bytes += (key.len() + value.len()) as u64;
        let history_bytes = previous.map_or(0, |previous| space::put_bytes(&key, &previous));
        self.edits.push(Edit {
            revision,
            key,
            meta: Some(meta),
            kv,
            previous: previous_revision,
            created: None,
            history_bytes,
        });
        Ok(previous)
    }

    /// Stores a change of a compacted history as it is, at the revision `kv.mod_revision` and `sub`. The version 0 is a
    /// delete. Returns the key's previous metadata. The caller must [compact](Self::compact) at or after the last such
    /// change in this transaction.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    ///
    /// # Panics
    /// The change is not later than all others.
    pub fn copy_change(&mut self, kv: &api::mvccpb::KeyValue, sub: i64) -> Result<Option<KeyMeta>> {
        self.store.shared.check_failed()?;
        check_size(kv.key.len(), kv.value.len())?;
        assert!((kv.mod_revision - 1, sub) >= (self.state.revision, self.open), "changes ascend");
        self.state.revision = kv.mod_revision - 1;
        self.open = sub;
        self.has_gap = true;
        let key = kv.key.clone();
        let revision = self.next_revision();
        let meta = (kv.version != 0).then(|| KeyMeta {
            create_revision: kv.create_revision,
            mod_revision: revision,
            version: kv.version,
            lease: LeaseId::new(kv.lease),
            value_size: kv.value.len(),
        });
        self.scratch.value.clear();
        let (before, message) = if let Some(meta) = meta {
            index_entry::encode_put(&meta, &mut self.scratch.value);
            (self.store.tree.upsert(&key, |_| meta), KeyValue::new(&key, &meta, &kv.value))
        } else {
            index_entry::encode_tombstone(&mut self.scratch.value);
            (self.store.tree.remove(&key), KeyValue { key: &key, ..KeyValue::default() })
        };
        let kv = self.write(&key, revision, &message, meta.is_none(), before);
        let previous = before.map(|before| before.mod_revision);
        self.edits.push(Edit { revision, key, meta, kv, previous, created: None, history_bytes: 0 });
        Ok(before)
    }

    fn next_revision(&mut self) -> Revision {
        let revision = Revision::new(self.state.revision + 1, self.open);
        self.open += 1;
        revision
    }

    /// Adds the change to both tables; `scratch` holds the value of the `index` entry. Returns the stored
    /// message.
    fn write(
        &mut self,
        key: &[u8],
        revision: Revision,
        kv: &KeyValue<'_>,
        tombstone: bool,
        previous: Option<KeyMeta>,
    ) -> Bytes {
        let predecessor = previous.map(|previous| Predecessor {
            revision: previous.mod_revision,
            len: key_value::stored_len(key, &previous) as u64,
        });
        let (record, kv_at) = record::encode(kv, tombstone, predecessor);
        let message = record.slice(kv_at..);
        self.count_stored(&message);
        self.tx.put_shared(Table::Rev, &revision.to_bytes(), record);
        self.scratch.entry.clear();
        index_entry::encode_entry(key, revision, &mut self.scratch.entry);
        self.tx.put(Table::Index, &self.scratch.entry, &self.scratch.value);
        message
    }

    fn count_stored(&mut self, message: &[u8]) {
        self.state.written = self.state.written.saturating_add(record::accounted(message.len()));
        self.stored = crc32c::crc32c_append(self.stored, message);
    }

    /// Ends the current request. If it has changed something, the revision advances by one. Returns the
    /// revision.
    pub fn end_request(&mut self) -> i64 {
        if self.open > 0 {
            self.state.revision += 1;
            self.open = 0;
        }
        self.state.revision
    }

    /// Runs `work` as a request of its own. If it fails, its changes are undone, including those in [`tx`](Self::tx).
    /// Earlier requests stay.
    ///
    /// # Errors
    /// The error of `work`.
    pub fn try_request<T, E>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, E>) -> Result<T, E> {
        self.end_request();
        let edits = self.edits.len();
        let bulk_deletes = self.bulk_deletes.len();
        let changes = self.tx.len();
        let before = (self.state, self.put_bytes, self.stored);
        let outcome = work(self);
        self.end_request();
        if outcome.is_err() {
            (self.state, self.put_bytes, self.stored) = before;
            self.tx.truncate(changes);
            if self.edits.len() > edits || self.bulk_deletes.len() > bulk_deletes {
                self.bulk_deletes.truncate(bulk_deletes);
                self.edits.truncate(edits);
                self.store.tree = self.tree_at(self.state.revision);
            }
        }
        outcome
    }

    /// Ends the current request, and skips this number of revisions. Returns the new revision, at which the caller
    /// must [compact](Self::compact) in this transaction: readers of the history expect a change in each revision.
    pub fn raise_revision(&mut self, skipped: i64) -> i64 {
        // Half of the range remains for later writes.
        self.state.revision += skipped.min(i64::MAX / 2 - self.end_request()).max(0);
        self.state.revision
    }

    /// Schedules a compaction: once this transaction is committed, reads below `revision` fail, and
    /// [`Compaction::run_chunk`] may delete that history.
    ///
    /// # Errors
    /// [`Error::Compacted`] if `revision` is already compacted, [`Error::FutureRevision`] if it is in the
    /// future.
    pub fn compact(&mut self, revision: i64) -> Result<Compaction> {
        self.store.shared.check_failed()?;
        compaction::check(revision, self.state.scheduled, self.state.revision)?;
        self.state.scheduled = revision;
        Ok(Compaction { shared: Arc::clone(&self.store.shared), revision, hash: false })
    }

    /// The backend's batch, for other records that must commit atomically with these changes. Do not write to
    /// the tables [`Rev`](Table::Rev) and [`Index`](Table::Index), or to keys of [`Meta`](Table::Meta) that
    /// begin with `mvcc`.
    pub fn tx(&mut self) -> &mut backend::WriteTx {
        &mut self.tx
    }

    /// Commits the batch, then publishes the changes to readers. The current request is ended first. The
    /// changes survive a crash once the backend has [flushed](backend::Backend::flush) them.
    ///
    /// # Errors
    /// The backend failed. All later writes then fail until the store is opened again. Or [`Error::SecondStore`].
    pub fn commit(mut self) -> Result<Commit> {
        self.store.shared.check_failed()?;
        self.end_request();
        if self.state != self.store.state {
            self.state.store(&mut self.tx);
        }
        let shared = Arc::clone(&self.store.shared);
        if !self.bulk_deletes.is_empty() {
            bulk_delete::write(self.store, &self.bulk_deletes, self.bytes_max, &mut self.tx)?;
        }
        if !self.tx.is_empty() {
            self.store.commit(std::mem::take(&mut self.tx))?;
        }
        self.committed = true;
        if self.state != self.store.state {
            self.publish(&shared);
        }
        let changes = grouped(std::mem::take(&mut self.edits));
        Ok(Commit { revision: self.state.revision, changes, put_bytes: self.put_bytes })
    }

    fn publish(&mut self, shared: &Shared) {
        self.store.state = self.state;
        self.remember_deletes(&mut shared.deletes.lock());
        // This comes first, because a compaction may remove these messages once it is published.
        for edit in &self.edits {
            if edit.meta.is_some() {
                shared.values.put(edit.revision, &edit.kv, edit.previous);
            } else if let Some(previous) = edit.previous {
                shared.values.supersede(previous);
            }
        }
        for delete in self.bulk_deletes.drain(..) {
            for item in delete.keys.iter(0) {
                shared.values.supersede(item.meta().mod_revision);
            }
        }
        if self.has_gap {
            // No reader may see the revisions of the gap, not even for a moment.
            shared.compact_revision.store(self.state.scheduled, Ordering::Release);
        }
        shared.written.store(self.state.written, Ordering::Release);
        self.base = Arc::new(View { tree: self.store.tree.clone(), revision: self.state.revision });
        shared.view.store(Arc::clone(&self.base));
        shared.compact_revision.store(self.state.scheduled, Ordering::Release);
        let mut pins = shared.pins.lock();
        pins.commit(self.state.scheduled);
        pins.trim(&self.store.tree);
    }
}

impl Drop for WriteTxn<'_> {
    fn drop(&mut self) {
        if !self.committed {
            self.store.tree = self.base.tree.clone();
        }
    }
}

impl Messages for WriteTxn<'_> {
    fn messages(&self, revisions: &[Revision]) -> Result<Vec<Bytes>> {
        let old = revisions.partition_point(|revision| revision.main() <= self.base.revision);
        let stored = self.store.shared.messages(&revisions[..old], None)?.into_iter();
        let stored: Option<Vec<Bytes>> = stored.collect();
        let mut kvs = stored.ok_or_else(|| missing(&self.store.shared, self.base.revision))?;
        for revision in &revisions[old..] {
            let at = self.edits.binary_search_by_key(revision, |edit| edit.revision);
            let at =
                at.map_err(|_| Error::invariant(format!("the change at {revision} is not in the batch")))?;
            kvs.push(self.edits[at].kv.clone());
        }
        Ok(kvs)
    }
}

/// Checks the maximum sizes of a key (60 MiB) and a value (2 GiB).
///
/// # Errors
/// [`Error::TooLarge`], as from [`WriteTxn::put`].
pub fn check_size(key_bytes: usize, value_bytes: usize) -> Result<()> {
    if key_bytes > KEY_BYTES_MAX || value_bytes > VALUE_BYTES_MAX {
        return Err(Error::TooLarge { key_bytes, value_bytes });
    }
    Ok(())
}

fn grouped(edits: Vec<Edit>) -> Vec<Changes> {
    let mut requests: Vec<Changes> = Vec::new();
    for edit in edits {
        let main = edit.revision.main();
        let change = change(edit);
        match requests.last_mut() {
            Some(open) if open.main == main => open.changes.push(change),
            _ => requests.push(Changes { main, changes: vec![change] }),
        }
    }
    requests.iter_mut().for_each(history::settle_previous);
    requests
}

fn change(edit: Edit) -> Change {
    let Edit { revision, key, meta, kv, previous, .. } = edit;
    match meta {
        None => {
            let kv = key_value::deleted(&key, revision);
            Change { key, kind: ChangeKind::Delete, kv, previous, ..Change::default() }
        }
        Some(meta) => Change {
            key,
            kind: ChangeKind::Put,
            kv,
            create_revision: meta.create_revision,
            version: meta.version,
            lease: meta.lease,
            previous,
        },
    }
}

#[cfg(test)]
mod tests {
    use backend::MemBackend;

    use super::*;

    /// Regression: both stores wrote revision 2, so a read of one key returned the record of the other.
    #[test]
    fn only_one_of_two_stores_on_a_backend_may_write() {
        for winner in 0..2 {
            let backend = Arc::new(MemBackend::new());
            let mut stores = [(); 2].map(|()| Store::open(backend.clone()).unwrap());
            let mut put = |store: usize, key: &'static str| {
                let mut txn = stores[store].write();
                txn.put(key.into(), key.into(), LeaseId::NONE).unwrap();
                txn.commit()
            };
            put(winner, "user").unwrap();
            assert!(matches!(put(1 - winner, "cart"), Err(Error::SecondStore)));
            put(winner, "more").unwrap();
            assert_eq!(Store::open(backend).unwrap().reader().get("user").unwrap().unwrap().value, "user");
        }
    }

    #[test]
    fn a_failed_request_leaves_no_trace() {
        let [without, with] = [0, 2].map(|failures| {
            let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
            let mut txn = store.write();
            txn.put("a".into(), "1".into(), LeaseId::NONE).unwrap();
            txn.end_request();
            for _ in 0..failures {
                let failed = txn.try_request(|txn| {
                    txn.delete_range(&"a".into(), &Bytes::new())?;
                    txn.put("b".into(), "2".into(), LeaseId::NONE)?;
                    txn.compact(2)?;
                    txn.compact(99)
                });
                assert!(matches!(failed, Err(Error::FutureRevision)));
            }
            txn.try_request(|txn| txn.put("a".into(), "3".into(), LeaseId::NONE)).unwrap();
            (
                format!("{:?}", txn.tx()),
                txn.tx().len_bytes(),
                txn.state,
                txn.fingerprint(),
                txn.commit().unwrap(),
            )
        });
        assert_eq!(with, without);
    }

    /// Adjacent keys of more than 4 GiB in total, or a value of that size, once caused a panic in the index.
    #[test]
    fn oversized_keys_and_values_are_rejected_without_a_change() {
        assert!(check_size(KEY_BYTES_MAX, VALUE_BYTES_MAX).is_ok());
        assert!(matches!(check_size(1, VALUE_BYTES_MAX + 1), Err(Error::TooLarge { key_bytes: 1, .. })));
        let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
        let mut txn = store.write();
        let refused = txn.put(vec![0; KEY_BYTES_MAX + 1].into(), Bytes::new(), LeaseId::NONE);
        assert!(matches!(refused, Err(Error::TooLarge { value_bytes: 0, .. })), "{refused:?}");
        assert_eq!(txn.commit().unwrap(), Commit { revision: 1, ..Commit::default() });
    }
}
