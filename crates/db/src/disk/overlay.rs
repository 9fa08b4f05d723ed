//! The commits that RocksDB cannot take because the disk is full. Reads see them on top of RocksDB's tables.
//!
//! They are durable in the journal, which also limits their size.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use backend::{Cursor, Operation, ReadTx, Record, Result, Table, WriteTx};
use bytes::Bytes;

/// The changed keys of a table. A deleted key has no value.
type ChangedKeys = BTreeMap<Bytes, Option<Bytes>>;

/// A clone is cheap, and does not see later commits.
#[derive(Clone, Debug, Default)]
pub(super) struct Overlay(BTreeMap<Table, Arc<ChangedKeys>>);

impl Overlay {
    pub(super) fn commit(&mut self, tx: &WriteTx) {
        for operation in tx.operations() {
            let (table, key, value) = match operation {
                Operation::Put { table, key, value } => (table, key, Some(value.to_bytes())),
                Operation::Delete { table, key } => (table, key, None),
                Operation::DeleteRange { .. } => unreachable!("keys and leases are deleted one by one"),
            };
            Arc::make_mut(self.0.entry(table).or_default()).insert(Bytes::copy_from_slice(key), value);
        }
    }

    /// The value of a key that has the value `below` in RocksDB.
    pub(super) fn get(&self, table: Table, key: &[u8], below: Option<Bytes>) -> Option<Bytes> {
        self.0.get(&table).and_then(|changed| changed.get(key)).map_or(below, Clone::clone)
    }

    /// Adds the changes to RocksDB's scan of the same range.
    pub(super) fn scan<'a>(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        below: Box<dyn Cursor + 'a>,
    ) -> Box<dyn Cursor + 'a> {
        let Some(changed) = self.0.get(&table).cloned() else { return below };
        let from = from.to_vec();
        let to = to.map(<[u8]>::to_vec);
        Box::new(MergedCursor { changed, below, peeked: None, from, to, lent: None })
    }
}

struct MergedCursor<'a> {
    changed: Arc<ChangedKeys>,
    below: Box<dyn Cursor + 'a>,
    /// The record that was last read from `below`.
    peeked: Option<(Bytes, Option<Bytes>)>,
    /// The keys that remain.
    from: Vec<u8>,
    to: Option<Vec<u8>>,
    lent: Option<(Bytes, Bytes)>,
}

impl Cursor for MergedCursor<'_> {
    fn next(&mut self) -> Result<Option<Record<'_>>> {
        loop {
            if self.peeked.as_ref().is_none_or(|(key, _)| *key < self.from) {
                let copy = Bytes::copy_from_slice;
                self.peeked = self.below.next()?.map(|(key, value)| (copy(key), Some(copy(value))));
            }
            let changed =
                self.changed.range::<[u8], _>((Bound::Included(&self.from[..]), Bound::Unbounded)).next();
            let changed = changed.filter(|(key, _)| self.to.as_ref().is_none_or(|to| *key < to));
            let below = self.peeked.as_ref().map(|(key, value)| (key, value));
            // Of equal keys, the first one wins.
            let Some((key, value)) = changed.into_iter().chain(below).min_by_key(|(key, _)| *key) else {
                return Ok(None);
            };
            self.from = [key, &[0][..]].concat();
            if let Some(value) = value {
                let (key, value) = self.lent.insert((key.clone(), value.clone()));
                return Ok(Some((key, value)));
            }
        }
    }

    fn seek(&mut self, key: &[u8]) {
        if *key > *self.from {
            self.from = key.to_vec();
            self.below.seek(key);
        }
    }
}

pub(super) struct MergedReadTx<'a> {
    pub(super) overlay: Overlay,
    pub(super) below: Box<dyn ReadTx + 'a>,
}

impl ReadTx for MergedReadTx<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.overlay.get(table, key, self.below.get(table, key)?))
    }

    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        let below = self.below.multi_get(table, keys)?;
        Ok(keys.iter().zip(below).map(|(key, below)| self.overlay.get(table, key, below)).collect())
    }

    fn scan<'a>(&'a self, table: Table, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn Cursor + 'a>> {
        Ok(self.overlay.scan(table, from, to, self.below.scan(table, from, to)?))
    }
}

#[cfg(test)]
mod tests {
    use backend::{Backend as _, MemBackend};

    use super::*;

    /// Each of four keys exists below or not, and is then put, deleted or left alone.
    #[test]
    fn reads_equal_those_of_a_backend_with_all_commits() {
        let table = Table::Rev;
        for case in 0..6_u32.pow(4) {
            let batch = |is_late: bool| {
                let mut tx = WriteTx::new();
                for key in 0..4_u8 {
                    match (is_late, case / 6_u32.pow(key.into()) % 6) {
                        (false, 0..3) | (true, 0 | 3) => tx.put(table, &[key], &[is_late.into()]),
                        (true, 1 | 4) => tx.delete(table, &[key]),
                        _ => {}
                    }
                }
                tx
            };
            let below = MemBackend::new();
            let whole = MemBackend::new();
            let mut overlay = Overlay::default();
            below
                .commit(batch(false))
                .and(whole.commit(batch(false)))
                .and(whole.commit(batch(true)))
                .unwrap();
            overlay.commit(&batch(true));
            let read = |view: &dyn ReadTx| {
                let mut seen = format!("{:?}", view.multi_get(table, &[&[0], &[1], &[2], &[3]]));
                for (from, sought, to) in [(0, 0, 4), (0, 2, 4), (0, 3, 3), (1, 2, 3)] {
                    let mut cursor = view.scan(table, &[from], Some(&[to])).unwrap();
                    for _ in 0..5 {
                        seen += &format!("{:?}", cursor.next());
                        cursor.seek(&[sought]);
                    }
                }
                seen
            };
            let merged = MergedReadTx { overlay, below: below.read().unwrap() };
            assert_eq!(read(&merged), read(&*whole.read().unwrap()), "case {case}");
        }
    }
}
