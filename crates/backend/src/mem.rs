//! The in-memory engine.
//!
//! Each key has its newest value and, while older snapshots exist, the values that they can see. Commits are
//! numbered; a snapshot is the number of the last commit that it sees. A scan releases the lock after every
//! few records, so a slow reader does not block the writer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::fs;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use parking_lot::RwLock;

use crate::{Backend, Cursor, Error, Operation, ReadTx, Record, Result, Size, Table, WriteTx};

/// The number of records that a scan reads at a time.
const SCAN_RECORDS: usize = 64;
/// The name of a checkpoint's only file.
const CHECKPOINT: &str = "records";

/// Stores everything in memory: for tests, for simulation, and for data that need not survive a restart.
///
/// [`new`](Self::new) creates a backend whose commits count as durable. [`forgetful`](Self::forgetful)
/// creates one that simulates a disk with a write cache: [`crash`](Self::crash) returns the state after a
/// power failure, which has only the flushed commits.
#[derive(Default)]
pub struct MemBackend {
    keyspace_counter: AtomicU64,
    state: RwLock<State>,
}

#[derive(Default)]
struct State {
    tables: [BTreeMap<Bytes, Versions>; Table::ALL.len()],
    /// The number of the last commit.
    commits: u64,
    /// The number of snapshots at each commit.
    snapshots: BTreeMap<u64, usize>,
    /// Keys with old values or tombstones, which are cleaned up when the last snapshot is dropped.
    untidy: BTreeSet<(Table, Bytes)>,
    disk: Option<Disk>,
}

/// The simulated disk of a forgetful backend.
#[derive(Default)]
struct Disk {
    tables: [BTreeMap<Bytes, Bytes>; Table::ALL.len()],
    unflushed: Vec<WriteTx>,
}

/// The values of a key; `None` where it does not exist.
struct Versions {
    newest: (u64, Option<Bytes>),
    /// Older values that a snapshot may still see, in ascending order of commits.
    older: Vec<(u64, Option<Bytes>)>,
}

impl Versions {
    fn at(&self, commit: u64) -> Option<&Bytes> {
        if self.newest.0 <= commit {
            return self.newest.1.as_ref();
        }
        self.older.iter().rev().find(|(since, _)| *since <= commit).and_then(|(_, value)| value.as_ref())
    }
}

impl State {
    fn set(&mut self, table: Table, key: &[u8], value: Option<Bytes>) {
        let keep = !self.snapshots.is_empty();
        let records = &mut self.tables[table.at()];
        match records.get_mut(key) {
            Some(versions) if keep => {
                let old = std::mem::replace(&mut versions.newest, (self.commits, value));
                if old.0 < self.commits {
                    versions.older.push(old);
                }
                self.untidy.insert((table, Bytes::copy_from_slice(key)));
            }
            Some(versions) if value.is_some() => versions.newest = (self.commits, value),
            Some(_) => drop(records.remove(key)),
            None if value.is_some() => {
                let versions = Versions { newest: (self.commits, value), older: Vec::new() };
                records.insert(Bytes::copy_from_slice(key), versions);
            }
            None => {}
        }
    }

    fn apply(&mut self, tx: &WriteTx) {
        self.commits += 1;
        for operation in tx.operations() {
            match operation {
                Operation::Put { table, key, value } => self.set(table, key, Some(value.to_bytes())),
                Operation::Delete { table, key } => self.set(table, key, None),
                Operation::DeleteRange { table, from, to } if from < to => {
                    let bounds = (Bound::Included(from), Bound::Excluded(to));
                    let keys = self.tables[table.at()].range::<[u8], _>(bounds);
                    let keys: Vec<Bytes> = keys.map(|(key, _)| key.clone()).collect();
                    keys.iter().for_each(|key| self.set(table, key, None));
                }
                Operation::DeleteRange { .. } => {}
            }
        }
    }

    fn release(&mut self, snapshot: u64) {
        let readers = self.snapshots.get_mut(&snapshot).expect("a snapshot is released once");
        *readers -= 1;
        if *readers == 0 {
            self.snapshots.remove(&snapshot);
        }
        if self.snapshots.is_empty() {
            for (table, key) in std::mem::take(&mut self.untidy) {
                let records = &mut self.tables[table.at()];
                let Some(versions) = records.get_mut(&key) else { continue };
                versions.older = Vec::new();
                if versions.newest.1.is_none() {
                    records.remove(&key);
                }
            }
        }
    }
}

impl Disk {
    fn flush(&mut self) {
        for tx in std::mem::take(&mut self.unflushed) {
            for operation in tx.operations() {
                match operation {
                    Operation::Put { table, key, value } => {
                        self.tables[table.at()].insert(Bytes::copy_from_slice(key), value.to_bytes());
                    }
                    Operation::Delete { table, key } => drop(self.tables[table.at()].remove(key)),
                    Operation::DeleteRange { table, from, to } => {
                        self.tables[table.at()].retain(|key, _| &key[..] < from || &key[..] >= to);
                    }
                }
            }
        }
    }
}

impl MemBackend {
    /// Creates an empty backend whose commits count as durable.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty backend that loses unflushed commits in a [crash](Self::crash).
    #[must_use]
    pub fn forgetful() -> Self {
        Self {
            state: RwLock::new(State { disk: Some(Disk::default()), ..State::default() }),
            ..Self::default()
        }
    }

    /// Returns the state after a power failure at this moment: a forgetful backend with the flushed commits.
    /// For a backend that is not forgetful it is empty.
    #[must_use]
    pub fn crash(&self) -> Self {
        let crashed = Self::forgetful();
        if let Some(disk) = &self.state.read().disk {
            let mut state = crashed.state.write();
            for (at, records) in disk.tables.iter().enumerate() {
                state.tables[at] = records
                    .iter()
                    .map(|(k, v)| (k.clone(), Versions { newest: (0, Some(v.clone())), older: Vec::new() }))
                    .collect();
            }
            state.disk = Some(Disk { tables: disk.tables.clone(), unflushed: Vec::new() });
        }
        crashed
    }

    fn snapshot(&self) -> Snapshot<'_> {
        let mut state = self.state.write();
        let commit = state.commits;
        *state.snapshots.entry(commit).or_default() += 1;
        drop(state);
        Snapshot { backend: self, commit }
    }
}

impl Backend for MemBackend {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        let state = self.state.read();
        Ok(state.tables[table.at()].get(key).and_then(|versions| versions.newest.1.clone()))
    }

    fn get_in_memory(&self, table: Table, key: &[u8]) -> Option<Bytes> {
        self.get(table, key).ok()?
    }

    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        let state = self.state.read();
        let records = &state.tables[table.at()];
        Ok(keys.iter().map(|key| records.get(*key).and_then(|versions| versions.newest.1.clone())).collect())
    }

    fn scan<'a>(&'a self, table: Table, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn Cursor + 'a>> {
        Ok(Box::new(MemCursor::new(Held::Own(self.snapshot()), table, from, to)))
    }

    fn last(&self, table: Table) -> Result<Option<(Bytes, Bytes)>> {
        let state = self.state.read();
        let mut newest = state.tables[table.at()].iter().rev();
        Ok(newest.find_map(|(key, versions)| Some((key.clone(), versions.newest.1.clone()?))))
    }

    fn read<'a>(&'a self) -> Result<Box<dyn ReadTx + 'a>> {
        Ok(Box::new(self.snapshot()))
    }

    fn commit(&self, tx: WriteTx) -> Result<()> {
        let mut state = self.state.write();
        state.apply(&tx);
        if let Some(disk) = &mut state.disk {
            disk.unflushed.push(tx);
        }
        Ok(())
    }

    fn flush(&self) -> Result<()> {
        if let Some(disk) = &mut self.state.write().disk {
            disk.flush();
        }
        Ok(())
    }

    fn persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        match &self.state.read().disk {
            Some(disk) => Ok(disk.tables[table.at()].get(key).cloned()),
            None => self.get(table, key),
        }
    }

    fn size(&self) -> Result<Size> {
        let state = self.state.read();
        let sizes = state.tables.iter().flatten();
        let live = sizes.map(|(key, versions)| versions.newest.1.as_ref().map_or(0, |v| key.len() + v.len()));
        let live = live.sum::<usize>() as u64;
        let unflushed =
            state.disk.as_ref().map_or(0, |disk| disk.unflushed.iter().map(WriteTx::len_bytes).sum());
        Ok(Size { total_bytes: live, live_bytes: live, unflushed_bytes: unflushed as u64 })
    }

    fn compact(&self, _: Table) -> Result<()> {
        Ok(())
    }

    fn keyspace_counter(&self) -> Option<&AtomicU64> {
        Some(&self.keyspace_counter)
    }

    fn checkpoint(&self, dir: &Path) -> Result<()> {
        let mut bytes = Vec::new();
        for table in Table::ALL {
            let mut records = self.scan(table, &[], None)?;
            while let Some((key, value)) = records.next()? {
                write_record(table, key, value, &mut bytes);
            }
        }
        let write = || {
            // This removes only an empty directory.
            fs::remove_dir(dir).ok();
            fs::create_dir(dir)?;
            fs::write(dir.join(CHECKPOINT), bytes)
        };
        write().map_err(|error| file_failure("write a checkpoint to", dir, &error))
    }

    fn install(&self, dir: &Path) -> Result<Arc<dyn Backend>> {
        let path = dir.join(CHECKPOINT);
        let bytes = fs::read(&path).map_err(|error| file_failure("read", &path, &error))?;
        let corrupt = || Error::Corrupt { path: path.clone(), detail: "a record is cut off".to_owned() };
        let installed = if self.state.read().disk.is_some() { Self::forgetful() } else { Self::new() };
        let mut tx = installed.begin();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let (table, key, value) = read_record(&mut rest).ok_or_else(corrupt)?;
            tx.put(table, key, value);
        }
        installed.commit(tx)?;
        installed.flush()?;
        Ok(Arc::new(installed))
    }
}

/// Appends a record to a checkpoint.
pub(crate) fn write_record(table: Table, key: &[u8], value: &[u8], checkpoint: &mut Vec<u8>) {
    checkpoint.push(u8::try_from(table.at()).expect("there are few tables"));
    for part in [key, value] {
        checkpoint.extend_from_slice(&(part.len() as u64).to_be_bytes());
        checkpoint.extend_from_slice(part);
    }
}

/// Reads the next record of a checkpoint.
pub(crate) fn read_record<'a>(rest: &mut &'a [u8]) -> Option<(Table, &'a [u8], &'a [u8])> {
    let (table, behind) = rest.split_first()?;
    *rest = behind;
    let mut part = || {
        let (length, behind) = rest.split_first_chunk::<8>()?;
        let (part, behind) = behind.split_at_checked(usize::try_from(u64::from_be_bytes(*length)).ok()?)?;
        *rest = behind;
        Some(part)
    };
    Some((*Table::ALL.get(usize::from(*table))?, part()?, part()?))
}

fn file_failure(operation: &'static str, path: &Path, error: &std::io::Error) -> Error {
    Error::Engine { operation, path: path.to_owned(), detail: error.to_string() }
}

impl fmt::Debug for MemBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state.read();
        f.debug_struct("MemBackend")
            .field("commits", &state.commits)
            .field("records", &state.tables.iter().map(BTreeMap::len).sum::<usize>())
            .finish_non_exhaustive()
    }
}

/// A snapshot of all tables at one commit. The values it sees are kept until it is dropped.
struct Snapshot<'a> {
    backend: &'a MemBackend,
    commit: u64,
}

impl Drop for Snapshot<'_> {
    fn drop(&mut self) {
        self.backend.state.write().release(self.commit);
    }
}

impl ReadTx for Snapshot<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        let state = self.backend.state.read();
        Ok(state.tables[table.at()].get(key).and_then(|versions| versions.at(self.commit).cloned()))
    }

    fn scan<'a>(&'a self, table: Table, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn Cursor + 'a>> {
        Ok(Box::new(MemCursor::new(Held::Borrowed(self), table, from, to)))
    }
}

enum Held<'a> {
    Own(Snapshot<'a>),
    Borrowed(&'a Snapshot<'a>),
}

struct MemCursor<'a> {
    snapshot: Held<'a>,
    table: Table,
    /// Where to continue when `ahead` is empty; `None` at the end.
    from: Option<Bound<Bytes>>,
    to: Option<Bytes>,
    ahead: VecDeque<(Bytes, Bytes)>,
    lent: (Bytes, Bytes),
}

impl<'a> MemCursor<'a> {
    fn new(snapshot: Held<'a>, table: Table, from: &[u8], to: Option<&[u8]>) -> Self {
        let from = Some(Bound::Included(Bytes::copy_from_slice(from)));
        let to = to.map(Bytes::copy_from_slice);
        Self { snapshot, table, from, to, ahead: VecDeque::new(), lent: Default::default() }
    }

    fn fill(&mut self) {
        let Some(from) = self.from.take() else { return };
        let snapshot = match &self.snapshot {
            Held::Own(snapshot) => snapshot,
            Held::Borrowed(snapshot) => snapshot,
        };
        let (Bound::Included(first) | Bound::Excluded(first)) = &from else { return };
        if self.to.as_ref().is_some_and(|to| first >= to) {
            return;
        }
        let state = snapshot.backend.state.read();
        let to = self.to.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let records = state.tables[self.table.at()].range((from, to));
        let seen = records.filter_map(|(k, v)| Some((k.clone(), v.at(snapshot.commit)?.clone())));
        self.ahead.extend(seen.take(SCAN_RECORDS));
        if self.ahead.len() == SCAN_RECORDS {
            self.from = self.ahead.back().map(|(key, _)| Bound::Excluded(key.clone()));
        }
    }
}

impl Cursor for MemCursor<'_> {
    fn next(&mut self) -> Result<Option<Record<'_>>> {
        if self.ahead.is_empty() {
            self.fill();
        }
        let Some(record) = self.ahead.pop_front() else { return Ok(None) };
        self.lent = record;
        Ok(Some((&self.lent.0, &self.lent.1)))
    }

    fn seek(&mut self, key: &[u8]) {
        while self.ahead.front().is_some_and(|(ahead, _)| &ahead[..] < key) {
            self.ahead.pop_front();
        }
        let Some(Bound::Included(next) | Bound::Excluded(next)) = &self.from else { return };
        if self.ahead.is_empty() && &next[..] < key {
            self.from = Some(Bound::Included(Bytes::copy_from_slice(key)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_the_suite() {
        crate::testing::suite(|| Arc::new(MemBackend::new()));
        crate::testing::suite(|| Arc::new(MemBackend::forgetful()));
        let dir = tempfile::tempdir().unwrap();
        crate::testing::replacement(|| Arc::new(MemBackend::new()), &dir.path().join("new"));
        crate::testing::replacement(|| Arc::new(MemBackend::forgetful()), &dir.path().join("forgetful"));
    }

    #[test]
    fn only_flushed_commits_survive_a_crash() {
        let backend = MemBackend::forgetful();
        let mut tx = backend.begin();
        tx.put(Table::Rev, b"a", b"1");
        tx.put(Table::Meta, b"applied", b"1");
        backend.commit(tx).unwrap();
        backend.flush().unwrap();
        let mut tx = backend.begin();
        tx.delete(Table::Rev, b"a");
        tx.put(Table::Meta, b"applied", b"2");
        backend.commit(tx).unwrap();

        let crashed = backend.crash();
        assert_eq!(crashed.get(Table::Rev, b"a").unwrap().unwrap(), "1");
        assert_eq!(crashed.get(Table::Meta, b"applied").unwrap().unwrap(), "1");
        assert_eq!(backend.get(Table::Rev, b"a").unwrap(), None, "the original backend is unchanged");
    }

    #[test]
    fn old_values_are_removed_with_the_last_snapshot() {
        let backend = MemBackend::new();
        let put = |value: &[u8]| {
            let mut tx = backend.begin();
            tx.put(Table::Rev, b"a", value);
            tx.put(Table::Rev, b"b", value);
            backend.commit(tx).unwrap();
        };
        put(b"1");
        let before = backend.read().unwrap();
        put(b"2");
        let mut tx = backend.begin();
        tx.delete(Table::Rev, b"b");
        backend.commit(tx).unwrap();
        assert_eq!(before.get(Table::Rev, b"b").unwrap().unwrap(), "1");
        drop(before);
        let state = backend.state.read();
        assert_eq!(state.tables[Table::Rev.at()].len(), 1);
        assert!(state.tables[Table::Rev.at()].values().all(|versions| versions.older.is_empty()));
        assert!(state.untidy.is_empty() && state.snapshots.is_empty());
    }
}
