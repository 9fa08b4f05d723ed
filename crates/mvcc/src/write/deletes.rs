//! The deletes of a transaction.

use bytes::Bytes;

use super::{CHANGE_BYTES, Deleted, Edit, WriteTxn};
use crate::bulk_delete::BulkDelete;
use crate::key_value::KeyValue;
use crate::options::{Span, count};
use crate::recent_deletes::RecentDeletes;
use crate::tree::{Builder, Tree};
use crate::{HistoryGrowth, KeyMeta, Result, Revision, index_entry, range, space};

impl WriteTxn<'_> {
    /// Deletes the keys of a range and returns them in ascending order, with their previous metadata.
    ///
    /// # Errors
    /// [`Error::Failed`](crate::Error::Failed): an earlier write failed.
    pub fn delete_range(&mut self, key: &Bytes, range_end: &Bytes) -> Result<Vec<Deleted>> {
        let mut deleted = Vec::new();
        self.delete_many(key, range_end, |key, previous| {
            deleted.push(Deleted { key: Bytes::copy_from_slice(key), previous });
        })?;
        Ok(deleted)
    }

    /// Deletes that would take more [memory](Self::memory_bytes) than this are written in parts. They are missing from
    /// [`Commit::changes`](crate::Commit::changes), [`tx`](Self::tx) and [`history_growth`](Self::history_growth), so
    /// watchers must read them from the history.
    #[doc(hidden)]
    pub fn limit_memory(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// The number of deletes beyond the [limit](Self::limit_memory).
    #[doc(hidden)]
    #[must_use]
    pub fn bulk_deleted(&self) -> u64 {
        self.bulk_deletes.iter().map(|delete| delete.keys.len() as u64).sum()
    }

    /// The deletes beyond the [limit](Self::limit_memory).
    #[doc(hidden)]
    #[must_use]
    pub fn bulk_deletes(&self) -> &[BulkDelete] {
        &self.bulk_deletes
    }

    /// Like [`history_growth`](Self::history_growth), with the deletes beyond the [limit](Self::limit_memory).
    #[doc(hidden)]
    pub fn for_each_growth(&self, after: i64, mut visit: impl FnMut(HistoryGrowth<'_>)) {
        let mut edits = self.history_growth(after).peekable();
        for delete in self.bulk_deletes.iter().filter(|delete| delete.first.main() > after) {
            let revision = delete.first.main();
            std::iter::from_fn(|| edits.next_if(|growth| growth.revision <= revision)).for_each(&mut visit);
            delete.for_each(|key, previous| {
                visit(HistoryGrowth { key, revision, bytes: history_bytes(key, &previous) });
            });
        }
        edits.for_each(visit);
    }

    /// Like [`delete_range`](Self::delete_range), but passes the keys to `visit`.
    #[doc(hidden)]
    pub fn delete_many(
        &mut self,
        key: &Bytes,
        range_end: &Bytes,
        mut visit: impl FnMut(&[u8], KeyMeta),
    ) -> Result<()> {
        self.store.shared.check_failed()?;
        let tree = &mut self.store.tree;
        if range_end.is_empty() {
            if let Some(previous) = tree.remove(key) {
                visit(key, previous);
                self.add_tombstone(key.clone(), previous);
            }
            return Ok(());
        }
        let ranks = range::ranks(tree, Span::new(key, range_end));
        if !ranks.is_empty() {
            let keys = tree.slice(ranks.clone());
            tree.remove_ranks(ranks);
            self.add_tombstones(keys, visit);
        }
        Ok(())
    }

    /// Deletes each of these keys that is live. The keys are in ascending order.
    #[doc(hidden)]
    pub fn delete_keys(&mut self, keys: Vec<Bytes>) -> Result<()> {
        self.store.shared.check_failed()?;
        if keys.len() <= 1 {
            return keys.iter().try_for_each(|key| self.delete_many(key, &Bytes::new(), |_, _| {}));
        }
        let mut deleted = Builder::default();
        for key in keys {
            if let Some(previous) = self.store.tree.remove(&key) {
                deleted.push(&key, &previous);
            }
        }
        self.add_tombstones(deleted.finish(), |_, _| {});
        Ok(())
    }

    /// Adds the changes for keys that have left the index.
    fn add_tombstones(&mut self, keys: Tree, mut visit: impl FnMut(&[u8], KeyMeta)) {
        // The values count, because watchers may ask for them.
        let bytes =
            (self.memory_bytes() + keys.len() * CHANGE_BYTES) as u64 + 2 * keys.bytes_before(keys.len());
        let delete = BulkDelete { first: Revision::new(self.state.revision + 1, self.open), keys };
        if delete.keys.len() <= 1 || bytes <= self.bytes_max as u64 {
            delete.for_each(|key, previous| {
                visit(key, previous);
                self.add_tombstone(Bytes::copy_from_slice(key), previous);
            });
            return;
        }
        let mut message = Vec::new();
        delete.for_each(|key, previous| {
            visit(key, previous);
            message.clear();
            KeyValue { key, ..KeyValue::default() }.encode(&mut message);
            self.count_stored(&message);
        });
        self.open += count(delete.keys.len());
        self.bulk_deletes.push(delete);
    }

    fn add_tombstone(&mut self, key: Bytes, previous: KeyMeta) {
        let revision = self.next_revision();
        self.scratch.value.clear();
        index_entry::encode_tombstone(&mut self.scratch.value);
        let kv =
            self.write(&key, revision, &KeyValue { key: &key, ..KeyValue::default() }, true, Some(previous));
        let history_bytes = history_bytes(&key, &previous);
        let created = Some(previous.create_revision);
        let previous = Some(previous.mod_revision);
        self.edits.push(Edit { revision, key, meta: None, kv, previous, created, history_bytes });
    }

    /// Adds the deletes of this transaction to the list, or gives up the revisions before them.
    pub(super) fn remember_deletes(&self, recent: &mut RecentDeletes) {
        // This also covers a gap, whose deletes are unknown, because each gap ends with a compaction.
        recent.forget_through(self.state.scheduled);
        if let Some(last) = self.bulk_deletes.last() {
            recent.forget_through(last.revision());
        }
        for edit in &self.edits {
            if let Some(created) = edit.created {
                recent.push(&edit.key, created, edit.revision.main());
            }
        }
    }
}

fn history_bytes(key: &[u8], previous: &KeyMeta) -> u64 {
    space::put_bytes(key, previous) + space::tombstone_bytes(key)
}
