//! The keys of a standby that a gap deletes or overwrites, and a view of the state with only those keys.

use std::collections::BTreeSet;
use std::collections::btree_set::Iter;

use backend::{Cursor, ReadTx, Record, Result, Table};
use bytes::Bytes;
use mvcc::Revision;

/// The keys that a gap deletes or overwrites.
#[derive(Debug, Default)]
pub struct OutdatedKeys {
    /// The last change of each key.
    pub(super) changes: BTreeSet<Revision>,
    /// Whether the source has no later version of some key. It has then deleted that key, or has never had this version.
    pub has_losses: bool,
}

impl OutdatedKeys {
    /// The number of keys.
    #[must_use]
    pub fn count(&self) -> usize {
        self.changes.len()
    }

    /// The state before the gap, as far as a snapshot reads it, without other keys and without history.
    pub fn select<'a>(&'a self, state: &'a dyn ReadTx) -> impl ReadTx + 'a {
        Selection { state, changes: &self.changes }
    }
}

struct Selection<'a> {
    state: &'a dyn ReadTx,
    changes: &'a BTreeSet<Revision>,
}

impl ReadTx for Selection<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.state.get(table, key)
    }

    fn scan<'a>(&'a self, table: Table, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn Cursor + 'a>> {
        let records = self.state.scan(table, from, to)?;
        Ok(match table {
            Table::Rev => Box::new(SelectedRecords { records, changes: self.changes.iter() }),
            // The index would size the snapshot for all keys. Without it, the snapshot measures the selected records.
            Table::Index => Box::new(SelectedRecords { records, changes: Iter::default() }),
            _ => records,
        })
    }
}

/// A compaction keeps the last change of each key, so each seek finds its record.
struct SelectedRecords<'a> {
    records: Box<dyn Cursor + 'a>,
    changes: Iter<'a, Revision>,
}

impl Cursor for SelectedRecords<'_> {
    fn next(&mut self) -> Result<Option<Record<'_>>> {
        let Some(change) = self.changes.next() else { return Ok(None) };
        self.records.seek(&change.to_bytes());
        self.records.next()
    }

    fn seek(&mut self, key: &[u8]) {
        while self.changes.clone().next().is_some_and(|change| change.to_bytes().as_slice() < key) {
            self.changes.next();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backend::{Backend as _, MemBackend};
    use mvcc::{LeaseId, Store};

    use super::*;

    #[test]
    fn a_snapshot_of_some_keys_has_no_room_for_the_others() {
        let backend = Arc::new(MemBackend::new());
        let mut store = Store::open(backend.clone()).unwrap();
        let mut txn = store.write();
        for number in 0..100 {
            txn.put(format!("key{number}").into(), vec![7; 10_000].into(), LeaseId::NONE).unwrap();
        }
        txn.commit().unwrap();
        let changes = BTreeSet::from([Revision::new(2, 3), Revision::new(2, 70)]);
        let keys = OutdatedKeys { changes, has_losses: false };
        let state = backend.read().unwrap();
        let mut file = Vec::new();
        crate::write_snapshot_with_hash(&keys.select(&*state), |_| Ok(&mut file)).unwrap();
        assert!((20_000..50_000).contains(&file.len()), "{}", file.len());
    }
}
