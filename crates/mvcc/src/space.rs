//! The space that the history of keys takes.
//!
//! A change adds to the history the record that it supersedes, and a delete also adds its own record. The history
//! of a key is what its changes after the compacted revision have added:
//!
//! ```text
//! revision      2        3        5        6        7          compacted at 4
//! change        put a    put a    put a    del a    put a
//! adds          -        2        3        5, 6     -          history: the records 3, 5 and 6
//! ```
//!
//! [Compaction](crate::compaction) deletes neither a change after the compacted revision nor the record that such a
//! change supersedes. So the result does not depend on how far the deletion has come, and it is equal on all members.
//! The sizes come from the `index` table; no value is read.

use backend::{Backend, Table};

use crate::key_value::{self, KeyValue};
use crate::options::Span;
use crate::{Error, KeyMeta, RangeOptions, ReadTxn, Result, Usage, index_entry, record};

/// The space that one key takes, as visited by [`ReadTxn::key_spaces`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeySpace {
    /// The key.
    pub key: Vec<u8>,
    /// The size of the key and its current value; zero if the key is deleted.
    pub usage: Usage,
    /// The stored size of its history, which a compaction at the current revision frees.
    pub history_bytes: u64,
    /// The number of entries that were read for this key.
    pub entries: u64,
}

/// What one change has added to the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryGrowth<'a> {
    /// The key that was changed.
    pub key: &'a [u8],
    /// The revision of the request.
    pub revision: i64,
    /// The stored size of the records that became history.
    pub bytes: u64,
}

/// The stored size of a put.
pub(crate) fn put_bytes(key: &[u8], meta: &KeyMeta) -> u64 {
    record::accounted(key_value::stored_len(key, meta))
}

/// The stored size of a delete.
pub(crate) fn tombstone_bytes(key: &[u8]) -> u64 {
    record::accounted(KeyValue { key, ..KeyValue::default() }.encoded_len())
}

/// The position of a scan by [`ReadTxn::key_spaces`], which may be within the revisions of a key.
#[derive(Debug)]
pub struct SpaceCursor {
    /// The `index` entries that remain to be read.
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    /// The encoded key of the last entry, and the space of that key so far.
    place: Vec<u8>,
    space: KeySpace,
    /// The revision of the last entry, if that change supersedes the next entry and is not compacted.
    superseded_at: Option<i64>,
}

impl SpaceCursor {
    /// A scan of the keys with a prefix that begins at `from`.
    #[must_use]
    pub fn new(prefix: &[u8], from: &[u8]) -> Self {
        let range = RangeOptions::prefix(prefix.to_vec());
        let start = encoded(from.max(prefix));
        let end = if let Span::Between(_, end) = range.span() { Some(encoded(end)) } else { None };
        Self { start, end, place: Vec::new(), space: KeySpace::default(), superseded_at: None }
    }
}

impl ReadTxn {
    /// Visits the keys of a scan in ascending order, until `visit` returns false. Deleted keys are visited while
    /// they have records. It reads one `index` entry for each change of these keys.
    ///
    /// Returns true if the scan has paused after `entries_max` entries. A further call, also of a later transaction,
    /// then continues it. Otherwise the cursor is used up.
    ///
    /// # Errors
    /// The backend failed or is corrupt.
    pub fn key_spaces(
        &self,
        cursor: &mut SpaceCursor,
        entries_max: u64,
        visit: impl FnMut(&KeySpace) -> bool,
    ) -> Result<bool> {
        let scan = SpaceScan { compacted: self.compact_revision(), revision: self.revision(), entries_max };
        scan.run(&*self.shared.backend, cursor, |_| {}, visit)
    }
}

/// A scan of `index` entries.
pub(crate) struct SpaceScan {
    /// Changes up to this revision add nothing.
    pub(crate) compacted: i64,
    /// Changes after this revision are ignored.
    pub(crate) revision: i64,
    /// The scan pauses after this many entries, or after one if this is zero.
    pub(crate) entries_max: u64,
}

impl SpaceScan {
    /// Calls `grew` for each record of the history, and `visit` after the last entry of each key. Returns whether
    /// the scan has paused.
    pub(crate) fn run(
        &self,
        backend: &dyn Backend,
        cursor: &mut SpaceCursor,
        mut grew: impl FnMut(HistoryGrowth<'_>),
        mut visit: impl FnMut(&KeySpace) -> bool,
    ) -> Result<bool> {
        let SpaceCursor { start, end, place, space, superseded_at } = cursor;
        let first = std::mem::take(start);
        if end.as_ref().is_some_and(|end| *end <= first) {
            return Ok(false);
        }
        let mut entries = backend.scan(Table::Index, &first, end.as_deref())?;
        let mut read = 0;
        while let Some((entry, value)) = entries.next()? {
            if read >= self.entries_max.max(1) {
                *start = entry.to_vec();
                return Ok(true);
            }
            read += 1;
            let corrupt = || Error::corrupt(Table::Index, entry, "the entry does not decode");
            let (encoded_key, at) = index_entry::split(entry).ok_or_else(corrupt)?;
            if at.main() > self.revision {
                continue;
            }
            let meta = index_entry::decode_value(value, at).ok_or_else(corrupt)?;
            if encoded_key != *place {
                if space.entries > 0 && !visit(space) {
                    return Ok(false);
                }
                encoded_key.clone_into(place);
                space.key.clear();
                index_entry::decode_key(encoded_key, &mut space.key).ok_or_else(corrupt)?;
                let live =
                    |meta: KeyMeta| Usage { keys: 1, bytes: (space.key.len() + meta.value_size) as u64 };
                space.usage = meta.map(live).unwrap_or_default();
                space.history_bytes = 0;
                space.entries = 0;
                *superseded_at = None;
            }
            space.entries += 1;
            let kept = Some(at.main()).filter(|main| *main > self.compacted);
            let growth = match &meta {
                Some(meta) => superseded_at.map(|revision| (revision, put_bytes(&space.key, meta))),
                None => kept.map(|revision| (revision, tombstone_bytes(&space.key))),
            };
            if let Some((revision, bytes)) = growth {
                space.history_bytes += bytes;
                grew(HistoryGrowth { key: &space.key, revision, bytes });
            }
            *superseded_at = kept.filter(|_| meta.is_none_or(|meta| meta.version > 1));
        }
        if space.entries > 0 {
            visit(space);
        }
        Ok(false)
    }
}

fn encoded(key: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    index_entry::encode_key(key, &mut encoded);
    encoded
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backend::MemBackend;
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use crate::{LeaseId, RangeOptions, SpaceCursor, Store, Usage};

    fn text(lengths: std::ops::Range<usize>) -> impl Strategy<Value = Vec<u8>> {
        vec(prop::sample::select(b"\0a\xff".to_vec()), lengths)
    }

    /// The current size and the history of a prefix. The scan pauses after each `entries_max` entries.
    fn space_in_parts(store: &Store, prefix: &[u8], entries_max: u64) -> (Usage, u64) {
        let mut usage = Usage::default();
        let mut history = 0;
        let mut entries = 0;
        let mut visit = |space: &super::KeySpace| {
            assert!(space.key.starts_with(prefix));
            usage = Usage { keys: usage.keys + space.usage.keys, bytes: usage.bytes + space.usage.bytes };
            history += space.history_bytes;
            entries += space.entries;
            true
        };
        let mut cursor = SpaceCursor::new(prefix, b"");
        let mut parts = 1;
        while store.reader().read().key_spaces(&mut cursor, entries_max, &mut visit).unwrap() {
            parts += 1;
        }
        assert_eq!(parts, entries.div_ceil(entries_max).max(1));
        (usage, history)
    }

    fn space(store: &Store, prefix: &[u8]) -> (Usage, u64) {
        let whole = space_in_parts(store, prefix, u64::MAX);
        for entries_max in 1..4 {
            assert_eq!(space_in_parts(store, prefix, entries_max), whole);
        }
        whole
    }

    proptest! {
        #[test]
        fn the_history_is_what_a_compaction_frees(
            changes in vec((text(1..3), prop::option::weighted(0.7, 0..300_usize)), 0..40),
            prefix in text(0..2),
        ) {
            let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
            let mut txn = store.write();
            for (key, size) in changes {
                match size {
                    Some(size) => drop(txn.put(key.into(), vec![0; size].into(), LeaseId::NONE).unwrap()),
                    None => drop(txn.delete_range(&key.into(), &Bytes::new()).unwrap()),
                }
                txn.end_request();
            }
            // A compaction keeps a tombstone of its own revision, so the last change is a put.
            txn.put("z".into(), "".into(), LeaseId::NONE).unwrap();
            txn.end_request();
            let added = txn.history_growth(0).filter(|growth| growth.key.starts_with(&prefix));
            let added: u64 = added.map(|growth| growth.bytes).sum();
            txn.commit().unwrap();
            let range = RangeOptions::prefix(prefix.clone());
            prop_assert_eq!(space(&store, &prefix), (store.reader().usage(&range.key, &range.range_end), added));

            let before = store.reader().live_bytes();
            let history = space(&store, b"").1;
            let mut txn = store.write();
            let compaction = txn.compact(txn.revision()).unwrap();
            txn.commit().unwrap();
            prop_assert_eq!(space(&store, b"").1, 0, "before any record is deleted");
            while compaction.run_chunk(3).unwrap() {}
            prop_assert_eq!(before - store.reader().live_bytes(), history);
        }
    }
}
