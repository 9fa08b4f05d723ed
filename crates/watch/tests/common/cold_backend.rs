//! A backend that has only some records in memory, and notices reads of the others.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use backend::{Backend, Cursor, MemBackend, ReadTx, Result, Size, Table, WriteTx};
use bytes::Bytes;

#[derive(Debug)]
pub(crate) struct ColdBackend {
    pub(crate) tables: MemBackend,
    /// A record is on the disk if its revision is a multiple of this; 0 means that none is.
    pub(crate) cold_every: usize,
    /// The calls that could have waited for the disk.
    pub(crate) reads: Arc<AtomicUsize>,
    /// The scans among them.
    pub(crate) scans: AtomicUsize,
}

impl ColdBackend {
    fn disk(&self) -> &MemBackend {
        self.reads.fetch_add(1, Ordering::Relaxed);
        &self.tables
    }
}

impl Backend for ColdBackend {
    fn get_in_memory(&self, table: Table, key: &[u8]) -> Option<Bytes> {
        let revision = usize::try_from(mvcc::Revision::from_bytes(key)?.main()).ok()?;
        self.tables.get_in_memory(table, key).filter(|_| !revision.is_multiple_of(self.cold_every))
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.disk().get(table, key)
    }

    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        self.disk().multi_get(table, keys)
    }

    fn scan<'a>(&'a self, table: Table, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn Cursor + 'a>> {
        self.scans.fetch_add(1, Ordering::Relaxed);
        self.disk().scan(table, from, to)
    }

    fn last(&self, table: Table) -> Result<Option<(Bytes, Bytes)>> {
        self.disk().last(table)
    }

    fn read<'a>(&'a self) -> Result<Box<dyn ReadTx + 'a>> {
        self.disk().read()
    }

    fn commit(&self, tx: WriteTx) -> Result<()> {
        self.tables.commit(tx)
    }

    fn flush(&self) -> Result<()> {
        self.tables.flush()
    }

    fn persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.disk().persisted(table, key)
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

    fn install(&self, dir: &Path) -> Result<Arc<dyn Backend>> {
        self.tables.install(dir)
    }
}
