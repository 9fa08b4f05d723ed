//! Opens a keyspace and creates its readers and its writer.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use api::LeaseId;
use backend::Backend;

use crate::compaction::{Compaction, Progress};
use crate::hash::CompactionHashes;
use crate::meta::{Saved, State};
use crate::pins::Pins;
use crate::recent_deletes::RecentDeletes;
use crate::restore::LoadedIndex;
use crate::sync::{ArcSwap, AtomicBool, AtomicI64, AtomicU64, Mutex};
use crate::tree::{KeyBuffer, Tree};
use crate::value_cache::ValueCache;
use crate::view::{Shared, View};
use crate::{Error, Reader, Result, WriteTxn, restore};

/// The number of changes that [`Store::compact`] deletes in one batch.
const COMPACTION_CHUNK: usize = 1000;

/// A keyspace, and the only way to change it. Open only one per backend: once a store has committed a change,
/// the commits of all other open stores fail with [`Error::SecondStore`].
#[derive(Debug)]
pub struct Store {
    pub(crate) shared: Arc<Shared>,
    /// The shared state that readers load; [`replace`](Store::replace) swaps it.
    current: Arc<ArcSwap<Shared>>,
    pub(crate) tree: Tree,
    pub(crate) state: State,
    /// The value of [`Backend::keyspace_counter`] to which `tree` and `state` belong. The counter is odd during a commit.
    counter: u64,
}

impl Store {
    /// Opens the keyspace in a backend, which may be empty. It builds the index from the newest entry of each
    /// key and does not read the history.
    ///
    /// # Errors
    /// The backend failed or is corrupt.
    pub fn open(backend: Arc<dyn Backend>) -> Result<Self> {
        Self::open_with_cache(backend, 0)
    }

    /// Opens the keyspace in a directory, or creates it. For other than the default [options](backend::Options), pass a
    /// [`DiskBackend`](backend::DiskBackend) to [`open`](Self::open).
    ///
    /// # Errors
    /// The directory is in use, is corrupt, or cannot be read or written.
    #[cfg(feature = "rocksdb")]
    pub fn open_dir(dir: impl AsRef<std::path::Path>) -> Result<Self> {
        Self::open(Arc::new(backend::DiskBackend::open(dir, backend::Options::default())?))
    }

    /// Like [`open`](Self::open), and keeps current values in up to `cache_bytes` of memory once they are read or updated.
    /// Lists are then several times as fast.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_with_cache(backend: Arc<dyn Backend>, cache_bytes: usize) -> Result<Self> {
        Self::open_within(backend, cache_bytes, usize::MAX)
    }

    /// Like [`open_with_cache`](Self::open_with_cache), if the index fits into `index_bytes_max`.
    ///
    /// # Errors
    /// As [`open`](Self::open), or [`Error::OutOfMemory`].
    pub fn open_within(
        backend: Arc<dyn Backend>,
        cache_bytes: usize,
        index_bytes_max: usize,
    ) -> Result<Self> {
        let counter = backend.keyspace_counter().map_or(0, |counter| counter.load(Ordering::Acquire) & !1);
        let saved = Saved::load(&*backend)?;
        let state = restore::state(&*backend)?;
        let LoadedIndex { tree, last_delete } = restore::index(&*backend, state, index_bytes_max)?;
        let shared = Arc::new(Shared {
            backend,
            view: ArcSwap::from_pointee(View { tree: tree.clone(), revision: state.revision }),
            compact_revision: AtomicI64::new(state.scheduled),
            deleting_revision: AtomicI64::new(state.scheduled),
            written: AtomicU64::new(state.written),
            deleted: AtomicU64::new(saved.deleted),
            failed: AtomicBool::new(false),
            replaced: AtomicBool::new(false),
            values: ValueCache::new(cache_bytes),
            pins: Mutex::new(Pins::default()),
            counts: Mutex::default(),
            deletes: Mutex::new(RecentDeletes::new(last_delete)),
            progress: Mutex::new(Progress::resume(saved, state.scheduled)),
            hashes: Mutex::new(CompactionHashes::default()),
            hashing: Mutex::default(),
        });
        let current = Arc::new(ArcSwap::new(Arc::clone(&shared)));
        Ok(Self { shared, current, tree, state, counter })
    }

    /// Commits a batch, unless another store has changed the keyspace. Both would use the same revisions.
    pub(crate) fn commit(&mut self, tx: backend::WriteTx) -> Result<()> {
        let Shared { backend, failed, .. } = &*self.shared;
        let counter = backend.keyspace_counter();
        if let Some(counter) = counter {
            let begun =
                counter.compare_exchange(self.counter, self.counter + 1, Ordering::AcqRel, Ordering::Acquire);
            begun.map_err(|_| Error::SecondStore)?;
        }
        let committed = backend.commit(tx).inspect_err(|_| failed.store(true, Ordering::Release));
        self.counter += 2;
        if let Some(counter) = counter {
            counter.store(self.counter, Ordering::Release);
        }
        Ok(committed?)
    }

    /// Switches to `next`, a later state of the same history, for example after the installation of another
    /// member's snapshot. Opening `next` may take long; switching does not. Readers use it from their next
    /// call, a [`RangeStream`](crate::RangeStream) from its next chunk. A [`ReadTxn`](crate::ReadTxn) keeps
    /// the old keyspace, whose backend is dropped with the last of them; running a [`Compaction`] of it does
    /// nothing. Readers created by `next` itself do not follow later replacements.
    pub fn replace(&mut self, next: Self) {
        self.current.store(Arc::clone(&next.shared));
        let old = std::mem::replace(&mut self.shared, next.shared);
        old.replaced.store(true, Ordering::Release);
        self.tree = next.tree;
        self.state = next.state;
        self.counter = next.counter;
    }

    /// Returns a reader of the committed state.
    #[must_use]
    pub fn reader(&self) -> Reader {
        Reader { current: Arc::clone(&self.current) }
    }

    /// Begins a transaction.
    pub fn write(&mut self) -> WriteTxn<'_> {
        WriteTxn::new(self)
    }

    /// Makes all commits so far [durable](crate#atomicity-and-durability).
    ///
    /// # Errors
    /// The backend failed.
    pub fn flush(&self) -> Result<()> {
        Ok(self.shared.backend.flush()?)
    }

    /// Deletes the history before a revision, and returns when that is done. To keep writing meanwhile, use
    /// [`WriteTxn::compact`] and run its [`Compaction`] on another thread.
    ///
    /// # Errors
    /// As [`WriteTxn::compact`] and [`WriteTxn::commit`].
    pub fn compact(&mut self, revision: i64) -> Result<()> {
        let mut txn = self.write();
        let compaction = txn.compact(revision)?;
        txn.commit()?;
        while compaction.run_chunk(COMPACTION_CHUNK)? {}
        Ok(())
    }

    /// The last scheduled compaction, if it has not finished. After opening, that is one which a crash or a
    /// shutdown interrupted; the caller should run it.
    #[must_use]
    pub fn interrupted_compaction(&self) -> Option<Compaction> {
        let revision = self.state.scheduled;
        let interrupted = self.shared.progress.lock().saved.finished < revision;
        interrupted.then(|| Compaction { shared: Arc::clone(&self.shared), revision, hash: false })
    }

    /// Visits every live key that has a lease, in ascending order.
    pub fn for_each_leased(&self, mut visit: impl FnMut(&[u8], LeaseId)) {
        self.leased().for_each(|(lease, key)| visit(&key, lease));
    }

    /// The live keys that have a lease, in ascending order.
    pub fn leased(&self) -> impl Iterator<Item = (LeaseId, Vec<u8>)> {
        let mut buffer = KeyBuffer::default();
        self.tree.leased().map(move |item| (item.meta().lease, item.key(&mut buffer).to_vec()))
    }
}
