//! The disks of a machine. They forget what was not synced.

use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Cursor, Error, MemBackend, Operation, ReadTx, Result, Size, Table, WriteTx};
use bytes::{Buf as _, Bytes};
use raftlog::{LogId, MemoryLog};

use crate::world::{Shared, World};

/// Handles to the disks of a machine.
#[derive(Clone, Debug)]
pub(crate) struct Disks {
    pub(crate) log: MemoryLog,
    pub(crate) state: StateDisk,
}

impl Disks {
    /// Other disks, with what a crash at this moment would leave.
    pub(crate) fn after_crash(&self) -> Self {
        let crashed = self.state.drive.get().installed.crash();
        Self {
            log: self.log.copy(),
            state: StateDisk {
                is_in_history: self.state.is_in_history,
                ..StateDisk::with(self.state.world, self.state.cluster, crashed)
            },
        }
    }
}

/// The backend of a member. It shows each commit to the [`History`](crate::history::History).
#[derive(Clone)]
pub(crate) struct StateDisk {
    world: &'static World,
    cluster: usize,
    tables: Arc<MemBackend>,
    drive: Arc<Shared<Drive>>,
    is_in_history: bool,
}

struct Drive {
    /// The tables that a start would open. A snapshot replaces them.
    installed: Arc<MemBackend>,
    fails_next_flush: bool,
}

impl StateDisk {
    pub(crate) fn new(world: &'static World, cluster: usize) -> Self {
        Self::with(world, cluster, MemBackend::forgetful())
    }

    fn with(world: &'static World, cluster: usize, tables: MemBackend) -> Self {
        let tables = Arc::new(tables);
        let drive = Drive { installed: Arc::clone(&tables), fails_next_flush: false };
        Self { world, cluster, tables, drive: Arc::new(Shared::new(drive)), is_in_history: true }
    }

    /// Puts a restored state on an empty disk.
    pub(crate) fn fill_from(&self, restored: &dyn Backend) {
        copy(restored, &self.tables).expect("the state can be read");
    }

    /// Marks the state as that of an old life of the cluster, which may apply other entries.
    pub(crate) fn leave_history(&mut self) {
        self.is_in_history = false;
    }

    /// The number of stored changes of keys.
    pub(crate) fn changes(&self) -> usize {
        let tables = Arc::clone(&self.drive.get().installed);
        let mut records = tables.scan(Table::Rev, &[], None).expect("the state is in memory");
        std::iter::from_fn(|| records.next().ok()?.map(drop)).count()
    }

    pub(crate) fn applied(&self) -> Option<LogId> {
        applied(&self.drive.get().installed)
    }

    pub(crate) fn fail_next_flush(&self) {
        self.drive.get().fails_next_flush = true;
    }
}

/// The position of a state in the log.
fn applied(tables: &MemBackend) -> Option<LogId> {
    let mut stored = tables.get(Table::Meta, b"applied").expect("the state is in memory")?;
    Some(LogId { term: stored.get_u64(), index: stored.get_u64() })
}

/// Copies all records durably.
fn copy(from: &dyn Backend, to: &MemBackend) -> Result<()> {
    let mut tx = to.begin();
    for table in Table::ALL {
        let mut records = from.scan(table, &[], None)?;
        while let Some((key, value)) = records.next()? {
            tx.put(table, key, value);
        }
    }
    to.commit(tx)?;
    to.flush()
}

impl std::fmt::Debug for StateDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.tables.fmt(f)
    }
}

impl Backend for StateDisk {
    fn commit(&self, tx: WriteTx) -> Result<()> {
        // The first member of a standby imports a snapshot, which has only parts of old revisions.
        let is_position =
            |operation| matches!(operation, Operation::Put { table: Table::Meta, key: b"applied", .. });
        if self.tables.get(Table::Meta, b"applied")?.is_none() && !tx.operations().any(is_position) {
            return self.tables.commit(tx);
        }
        if self.is_in_history {
            self.world.history.get().committed(&tx, &self.tables, self.cluster);
        }
        self.tables.commit(tx)?;
        if let Some(applied) = applied(&self.tables).filter(|_| self.is_in_history) {
            self.world.rules.get().applies(applied);
            let mut foremost = self.world.foremost.get();
            if applied.index > foremost.0 {
                *foremost = (applied.index, Arc::clone(&self.tables));
            }
        }
        // RocksDB also flushes by itself.
        if self.world.chance(1) { self.tables.flush() } else { Ok(()) }
    }

    fn flush(&self) -> Result<()> {
        if std::mem::take(&mut self.drive.get().fails_next_flush) {
            let detail = "simulated input/output error".to_owned();
            return Err(Error::Engine { operation: "flush", path: "state".into(), detail });
        }
        self.tables.flush()
    }

    fn install(&self, dir: &Path) -> Result<Arc<dyn Backend>> {
        let tables = Arc::new(MemBackend::forgetful());
        copy(&*self.tables.install(dir)?, &tables)?;
        self.drive.get().installed = Arc::clone(&tables);
        Ok(Arc::new(Self { tables, ..self.clone() }))
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.tables.get(table, key)
    }

    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        self.tables.multi_get(table, keys)
    }

    fn scan<'a>(&'a self, table: Table, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn Cursor + 'a>> {
        self.tables.scan(table, from, to)
    }

    fn last(&self, table: Table) -> Result<Option<(Bytes, Bytes)>> {
        self.tables.last(table)
    }

    fn read<'a>(&'a self) -> Result<Box<dyn ReadTx + 'a>> {
        self.tables.read()
    }

    fn persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.tables.persisted(table, key)
    }

    fn size(&self) -> Result<Size> {
        self.tables.size()
    }

    fn compact(&self, table: Table) -> Result<()> {
        self.tables.compact(table)
    }

    fn checkpoint(&self, dir: &Path) -> Result<()> {
        self.tables.checkpoint(dir)
    }
}
