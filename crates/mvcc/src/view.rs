//! The state shared by readers, the writer and compaction.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use backend::Backend;

use crate::compaction::Progress;
use crate::counts::Counts;
use crate::hash::CompactionHashes;
use crate::pins::Pins;
use crate::tree::Tree;
use crate::{Error, Result};

/// The keyspace as of one commit.
#[derive(Clone, Debug)]
pub(crate) struct View {
    pub(crate) tree: Tree,
    pub(crate) revision: i64,
}

/// The state of a keyspace that several threads use.
///
/// Lock order: `progress` before `hashes`. No other two locks are held together.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) backend: Arc<dyn Backend>,
    /// The last commit. The writer stores it, readers load it.
    pub(crate) view: ArcSwap<View>,
    /// The last scheduled compaction that is committed, −1 for none. It is stored after the view of its
    /// commit and before any record is deleted for it. So a reader that misses a record and then loads this
    /// value can tell whether the record was compacted.
    pub(crate) compact_revision: AtomicI64,
    /// Total size of all records ever written, maintained by the writer.
    pub(crate) written: AtomicU64,
    /// Total size of all records ever deleted, maintained by compaction.
    pub(crate) deleted: AtomicU64,
    /// Whether a write has failed.
    pub(crate) failed: AtomicBool,
    /// Whether another keyspace has replaced this one; only older reads still use it.
    pub(crate) replaced: AtomicBool,
    /// Old roots of the index, for reads in pages.
    pub(crate) pins: Mutex<Pins>,
    /// The sizes of ranges at old revisions, for reads in pages.
    pub(crate) counts: Mutex<Counts>,
    /// The progress of compaction. The lock is held while a chunk is compacted.
    pub(crate) progress: Mutex<Progress>,
    /// The hashes taken by the last compactions.
    pub(crate) hashes: Mutex<CompactionHashes>,
    /// Held while an old revision is hashed, which takes memory in proportion to the history; so only one
    /// such hash runs at a time.
    pub(crate) hashing: Mutex<()>,
}

/// Ignores poisoning: each value under these locks is replaced as a whole, so a panic leaves none
/// half-updated.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    pub(crate) fn compact_revision(&self) -> i64 {
        self.compact_revision.load(Ordering::Acquire)
    }

    /// # Errors
    /// The revision has been compacted.
    pub(crate) fn check_compacted(&self, revision: i64) -> Result<()> {
        if revision < self.compact_revision() { Err(Error::Compacted) } else { Ok(()) }
    }

    pub(crate) fn check_failed(&self) -> Result<()> {
        if self.failed.load(Ordering::Acquire) { Err(Error::Failed) } else { Ok(()) }
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        // Load `deleted` first: a record is written before it is deleted, so the difference cannot be
        // negative.
        let deleted = self.deleted.load(Ordering::Acquire);
        self.written.load(Ordering::Acquire).saturating_sub(deleted)
    }
}
