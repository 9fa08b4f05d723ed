//! What the writer needs from the place of the data: a disk, or memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use backend::{Backend, MemBackend, WriteTx};
use mvcc::{Reader, Store};
use parking_lot::RwLock;

use crate::{Result, Status};

/// Old history is deleted in steps of this many changes.
pub(crate) const COMPACTION_STEP: u16 = 1000;

/// Why a request needs space. On a disk that fills, puts are refused first and compactions last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The request puts a key or grants a lease.
    Put,
    Delete,
    AutomaticCompaction,
    Compaction,
}

pub(crate) trait Storage {
    fn backend(&self) -> Arc<dyn Backend>;

    /// Makes room for a batch whose last request has this purpose, or refuses that request.
    fn admit(&mut self, _purpose: Purpose, _batch: &WriteTx) -> Result<()> {
        Ok(())
    }

    /// Deletes up to `limit` compacted changes and frees space. Returns the time until the next call is due.
    fn maintain(&mut self, store: &mut Store, limit: usize) -> Result<Option<Duration>>;

    /// Whether space is so short that history must go as soon as the settings allow it.
    fn is_short(&self) -> bool {
        false
    }

    fn report(&mut self, _status: &mut Status) {}

    fn close(&mut self) -> Result<()> {
        Ok(())
    }
}

impl Storage for Arc<MemBackend> {
    fn backend(&self) -> Arc<dyn Backend> {
        Self::clone(self)
    }

    fn maintain(&mut self, store: &mut Store, limit: usize) -> Result<Option<Duration>> {
        let has_more =
            store.interrupted_compaction().map_or(Ok(false), |compaction| compaction.run_chunk(limit))?;
        Ok(has_more.then_some(Duration::ZERO))
    }
}

/// The data as other threads read it. They hold a lock while they read, because the writer cannot close the files meanwhile.
#[derive(Debug, Default)]
pub(crate) struct ReadAccess {
    pub(crate) reader: RwLock<Option<Reader>>,
    /// For snapshots.
    pub(crate) backend: RwLock<Option<Arc<dyn Backend>>>,
    /// The directory of a database on disk.
    #[cfg(feature = "rocksdb")]
    pub(crate) dir: std::sync::OnceLock<std::path::PathBuf>,
    /// Tells snapshots to stop.
    pub(crate) is_closing: AtomicBool,
}

impl ReadAccess {
    pub(crate) fn open(&self, reader: Reader, backend: Arc<dyn Backend>) {
        *self.reader.write() = Some(reader);
        *self.backend.write() = Some(backend);
    }

    pub(crate) fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
        *self.reader.write() = None;
        *self.backend.write() = None;
    }
}
