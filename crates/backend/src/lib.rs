//! Transactional storage for all replicated state of an etcd member.
//!
//! Several components keep replicated state: keys, leases, users, members. Applying a log entry can change
//! several of them, and these changes must become durable atomically, together with the index of the applied
//! entry. So one [`Backend`] stores all their [tables](Table). One [`WriteTx`] is passed through the
//! components and is [committed](Backend::commit) at the end.
//!
//! # Durability
//!
//! A commit is atomic, and visible on return. It is certain to survive a crash only after
//! [`flush`](Backend::flush) has returned, or after the engine has flushed by itself. There is no write-ahead
//! log, because the replicated log already serves as one: after a crash its owner replays the entries after
//! the position stored in [`Table::Meta`]. After a crash the backend has a prefix of all commits, the same
//! one in all tables. [`persisted`](Backend::persisted) reads the state that a crash would leave.
//!
//! ```
//! use etcd_rs_backend::{Backend, MemBackend, Table};
//!
//! # fn main() -> etcd_rs_backend::Result<()> {
//! let backend = MemBackend::new();
//! let mut tx = backend.begin();
//! tx.put(Table::Lease, b"7", b"ttl 10");
//! tx.put(Table::Meta, b"applied", b"41");
//! backend.commit(tx)?;
//!
//! let mut leases = backend.scan(Table::Lease, b"", None)?;
//! assert_eq!(leases.next()?, Some((b"7".as_slice(), b"ttl 10".as_slice())));
//! assert_eq!(leases.next()?, None);
//! # Ok(())
//! # }
//! ```
//!
//! # Engines
//!
//! [`MemBackend`] stores everything in memory, and can simulate the loss of unflushed data in a power
//! failure. `DiskBackend`, behind the default feature `rocksdb`, is the engine of a real member. Both pass
//! [`testing::suite`].

mod error;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod mem;
#[cfg(feature = "rocksdb")]
mod rocks;
mod table;
pub mod testing;
mod write_tx;

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;

pub use error::{Error, Result};
pub use mem::MemBackend;
#[cfg(feature = "rocksdb")]
pub use rocks::{DiskBackend, Options, open_files_max, size_thread_pools};
pub use table::Table;
pub use write_tx::{Operation, Value, WriteTx};

/// Ordered tables of keys and values, with atomic batches across all tables. The [crate documentation](crate)
/// describes durability.
pub trait Backend: fmt::Debug + Send + Sync + 'static {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// The engine failed, or the record is corrupt. The same holds for all other reads.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>>;

    /// Returns the values of several keys, in the same order. It is fastest if the keys ascend.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>>;

    /// Like [`get`](Self::get), but never waits for the disk. `None` means that only `get` can tell, and is the default.
    /// The page cache counts as memory, so a call may cost a system call and the decompression of a block.
    fn get_in_memory(&self, _table: Table, _key: &[u8]) -> Option<Bytes> {
        None
    }

    /// Like [`get`](Self::get) for each key. The engine may use several threads if it has to wait for the disk.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    fn get_in_parallel(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        keys.iter().map(|key| self.get(table, key)).collect()
    }

    /// Iterates over the records in `from..to` in key order, as they are at the time of this call. Without
    /// `to` there is no upper bound.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    fn scan<'a>(&'a self, table: Table, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn Cursor + 'a>>;

    /// Returns the record with the greatest key.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    fn last(&self, table: Table) -> Result<Option<(Bytes, Bytes)>>;

    /// Ascending keys that divide a large table into at most this many parts of similar size, for scans on several
    /// threads. The default has none.
    ///
    /// # Errors
    /// The engine failed.
    fn dividers(&self, _table: Table, _parts: usize) -> Result<Vec<Vec<u8>>> {
        Ok(Vec::new())
    }

    /// Returns a snapshot of all tables at the time of this call.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    fn read<'a>(&'a self) -> Result<Box<dyn ReadTx + 'a>>;

    /// Creates an empty batch.
    fn begin(&self) -> WriteTx {
        WriteTx::new()
    }

    /// Makes the batch visible atomically. Several threads may commit batches.
    ///
    /// # Errors
    /// The engine failed. What it wrote is then unknown, so the backend rejects all further writes until it
    /// is opened again.
    fn commit(&self, tx: WriteTx) -> Result<()>;

    /// Like [`commit`](Self::commit), for a large batch of an import. The engine may write its files directly, which is
    /// faster but not atomic: readers and a crash may find only some tables changed.
    ///
    /// # Errors
    /// As [`commit`](Self::commit).
    fn load(&self, tx: WriteTx) -> Result<()> {
        self.commit(tx)
    }

    /// Makes all commits before this call durable, in all tables together.
    ///
    /// # Errors
    /// As [`commit`](Self::commit).
    fn flush(&self) -> Result<()>;

    /// Returns the value that a key would have after a crash at this moment.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    fn persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>>;

    /// Returns an estimate of the backend's size. This is cheap.
    ///
    /// # Errors
    /// The engine failed.
    fn size(&self) -> Result<Size>;

    /// The disk space of the files that flushes and compactions are writing at the moment.
    /// [`size`](Self::size) does not count them yet. This reads the directory.
    ///
    /// # Errors
    /// The engine failed.
    fn unfinished_bytes(&self) -> Result<u64> {
        Ok(0)
    }

    /// What [`Size::total_bytes`] would be if the values in [`Table::Rev`] were not compressed. This may read from each
    /// file of that table.
    ///
    /// # Errors
    /// The engine failed.
    fn uncompressed_bytes(&self) -> Result<u64> {
        Ok(self.size()?.total_bytes)
    }

    /// Announces deletes all over [`Table::Rev`], so that the engine can keep them apart from new records. It may
    /// flush. The default does nothing.
    ///
    /// # Errors
    /// As [`commit`](Self::commit).
    fn begin_deletes(&self) -> Result<()> {
        Ok(())
    }

    /// Call this between two commits of the [announced](Self::begin_deletes) deletes. It may block for seconds, while other
    /// threads commit.
    ///
    /// # Errors
    /// As [`commit`](Self::commit).
    fn continue_deletes(&self) -> Result<()> {
        Ok(())
    }

    /// Reports that the [announced](Self::begin_deletes) deletes are committed.
    ///
    /// # Errors
    /// As [`commit`](Self::commit).
    fn end_deletes(&self) -> Result<()> {
        Ok(())
    }

    /// Frees the space of this table's deleted records. It works in steps and does not block reads and
    /// writes.
    ///
    /// # Errors
    /// The engine failed.
    fn compact(&self, table: Table) -> Result<()>;

    /// Pauses or resumes the background work that frees the space of deleted records. This work needs
    /// [free space](Size::workspace_bytes), and fails on a full disk. [`compact`](Self::compact) works in any
    /// case. The default does nothing.
    ///
    /// # Errors
    /// The engine failed.
    fn pause_compactions(&self, _paused: bool) -> Result<()> {
        Ok(())
    }

    /// Writes a copy of all commits so far to `dir`, which must be empty or missing. Files are hard-linked instead
    /// of copied where the file system allows it.
    ///
    /// # Errors
    /// The engine failed.
    fn checkpoint(&self, dir: &Path) -> Result<()>;

    /// Atomically and durably replaces all data by the [checkpoint](Self::checkpoint) in `dir`, which may
    /// come from another backend with the same engine. A crash leaves either the old or the new data. Returns
    /// the backend with the new data.
    ///
    /// The old backend keeps serving its data to existing users, but later writes to it are lost. To replace
    /// the data again, call this on the returned backend. The files in `dir` are not changed.
    ///
    /// # Errors
    /// The checkpoint is incomplete or unreadable, or this backend's data has already been replaced; the data
    /// is then unchanged. Or the engine failed.
    fn install(&self, dir: &Path) -> Result<Arc<dyn Backend>>;

    /// A counter in memory, with which the keyspace detects a second writer. An engine only keeps it, and a wrapper
    /// returns its engine's counter.
    fn keyspace_counter(&self) -> Option<&AtomicU64> {
        None
    }
}

/// A snapshot of all tables.
pub trait ReadTx {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// As [`Backend::get`].
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>>;

    /// Returns the values of several keys, in the same order. It is meant for reading much data once, so an
    /// engine need not cache it.
    ///
    /// # Errors
    /// As [`Backend::get`].
    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        keys.iter().map(|key| self.get(table, key)).collect()
    }

    /// Iterates over the records in `from..to` in key order. Without `to` there is no upper bound.
    ///
    /// # Errors
    /// As [`Backend::get`].
    fn scan<'a>(&'a self, table: Table, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn Cursor + 'a>>;
}

/// A key and its value, borrowed from a [`Cursor`].
pub type Record<'a> = (&'a [u8], &'a [u8]);

/// Iterates over records in key order without copying them.
pub trait Cursor {
    /// Returns the next record, which is valid until the next call.
    ///
    /// # Errors
    /// As [`Backend::get`].
    fn next(&mut self) -> Result<Option<Record<'_>>>;

    /// Skips to the first record whose key is at least `key`. It only moves forward, within the scan's
    /// bounds.
    fn seek(&mut self, key: &[u8]);
}

/// The size of a backend in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The space used on disk, or in memory for an in-memory backend.
    pub total_bytes: u64,
    /// The space that would remain after removing deleted and overwritten records.
    pub live_bytes: u64,
    /// The size of committed data that is only in memory.
    pub unflushed_bytes: u64,
}

impl Size {
    /// The free disk space that one step of a compaction may need. A step writes its new files before it
    /// deletes the old ones.
    #[must_use]
    pub fn workspace_bytes(&self) -> u64 {
        self.total_bytes.min(WORKSPACE_BYTES_MAX)
    }
}

/// The size of the files that one step of a compaction reads at most.
const WORKSPACE_BYTES_MAX: u64 = 512 << 20;
