//! The log on disk: a separate RocksDB instance.
//!
//! Column family `log` maps the index (8 bytes, big endian) to the entry; `meta` contains the vote and some
//! positions. They are separate so that the keys of `log` only increase. Its files therefore never overlap,
//! move to the last level without being rewritten, and can be deleted as a whole once their entries are
//! purged.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};

use bytes::Bytes;
use rocksdb::{
    ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, DBRecoveryMode, Direction, ErrorKind,
    IteratorMode, LogLevel, Options, ReadOptions, WriteBatch, WriteOptions,
};

use super::recovery::{self, Survey};
use super::wal_size::WalSize;
use crate::error::{Error, Result};
use crate::record;
use crate::types::LogEntry;

/// The newest directory format that this version supports, and the one it writes. It is stored in the lock
/// file, because opening the files of a newer format might damage them.
const FORMAT: u64 = 1;

/// The values in column family `meta`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Meta {
    Identity,
    Vote,
    Committed,
    Purged,
    Installed,
}

impl Meta {
    fn key(self) -> &'static [u8] {
        match self {
            Self::Identity => b"identity",
            Self::Vote => b"vote",
            Self::Committed => b"committed",
            Self::Purged => b"purged",
            Self::Installed => b"installed",
        }
    }
}

/// A change to the log on disk.
#[derive(Debug)]
pub(crate) enum Change<'a> {
    Entry(&'a LogEntry),
    /// Deletes all entries from this index on.
    Truncate(u64),
    Meta(Meta, Vec<u8>),
}

/// The storage of the log. The only implementation besides those of tests is [`RocksDisk`].
pub(crate) trait Disk: Send + Sync {
    /// Applies all changes atomically and durably. Returns the number of bytes written.
    fn write(&self, changes: &[Change<'_>]) -> Result<u64>;

    /// Passes the entries from `from` on to `take`, in order, until it returns false or `to` is reached.
    fn read(&self, from: u64, to: u64, take: &mut dyn FnMut(LogEntry) -> bool) -> Result<()>;

    fn meta(&self, meta: Meta) -> Result<Option<Vec<u8>>>;

    /// Frees the space of entries below `before`, where that is cheap.
    fn reclaim(&self, before: u64) -> Result<()>;

    /// Closes the files. Later operations fail.
    fn close(&self);

    /// The directory of the files.
    fn path(&self) -> &Path;
}

pub(crate) struct RocksDisk {
    path: PathBuf,
    /// Write-locked only for closing.
    open: RwLock<Option<OpenDisk>>,
    wal_size: WalSize,
}

/// Refuses a log in which an acknowledged batch is damaged or missing. Opening it for writing would remove
/// that batch and all later ones.
fn check_damage(path: &Path) -> Result<()> {
    let Survey { last_change, suspicion: Some(suspicion) } = recovery::survey(path)? else { return Ok(()) };
    match DB::open_cf_descriptors_read_only(&db_options(), path, families(), false) {
        Ok(db) if db.latest_sequence_number() >= last_change => Ok(()),
        Ok(_) | Err(_) => Err(suspicion),
    }
}

fn families() -> impl Iterator<Item = ColumnFamilyDescriptor> {
    [("default", Options::default()), ("log", log_options()), ("meta", meta_options())]
        .into_iter()
        .map(|(name, options)| ColumnFamilyDescriptor::new(name, options))
}

/// Reads the format of the directory. A new directory gets the newest format.
fn format(lock: &mut File) -> io::Result<u64> {
    let mut text = String::new();
    lock.read_to_string(&mut text)?;
    if text.is_empty() {
        lock.write_all(format!("{FORMAT}\n").as_bytes())?;
        lock.sync_all()?;
        return Ok(FORMAT);
    }
    text.trim().parse().map_err(io::Error::other)
}

/// How many table files stay open.
const OPEN_FILES: i32 = 32;

struct OpenDisk {
    db: DB,
    /// Held while the files are open. RocksDB has a lock of its own, but this crate reads the files before
    /// RocksDB takes it.
    _lock: File,
}

impl RocksDisk {
    /// Opens the log in `dir/log`, after checking for damage.
    pub(crate) fn open(dir: &Path) -> Result<Self> {
        let path = dir.join("log");
        let io = |operation, error: io::Error| Error::Io {
            operation,
            path: path.clone(),
            message: error.to_string(),
        };
        fs::create_dir_all(&path).map_err(|error| io("creating the directory", error))?;
        // If the entry of `log` in its parent directory is lost, so is everything synced in it.
        let sync_names = || File::open(dir)?.sync_all();
        let lock = dir.join("log.lock");
        let mut lock = (File::options().read(true).write(true).create(true).truncate(false).open(lock))
            .map_err(|error| io("creating the lock file", error))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(Error::Locked { path: dir.to_owned() }),
            Err(TryLockError::Error(error)) => return Err(io("locking", error)),
        }
        let found = format(&mut lock).map_err(|error| io("reading the format", error))?;
        if found > FORMAT {
            return Err(Error::Format { path, found, supported: FORMAT });
        }
        sync_names().map_err(|error| io("syncing the names above", error))?;
        check_damage(&path)?;
        let db = DB::open_cf_descriptors(&db_options(), &path, families())
            .map_err(|error| convert("opening", &path, &error))?;
        let open = RwLock::new(Some(OpenDisk { db, _lock: lock }));
        Ok(Self { path, open, wal_size: WalSize::default() })
    }

    fn with<T>(&self, operation: &'static str, f: impl FnOnce(&DB) -> Result<T, Fault>) -> Result<T> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        let Some(OpenDisk { db, .. }) = &*open else {
            let message = "the log is closed".to_owned();
            return Err(Error::Io { operation, path: self.path.clone(), message });
        };
        f(db).map_err(|fault| match fault {
            Fault::RocksDb(error) => convert(operation, &self.path, &error),
            Fault::Record(reason) => self.damaged(reason),
        })
    }

    fn damaged(&self, reason: impl Into<String>) -> Error {
        Error::Damaged { path: self.path.clone(), reason: reason.into() }
    }
}

enum Fault {
    RocksDb(rocksdb::Error),
    Record(String),
}

impl From<rocksdb::Error> for Fault {
    fn from(error: rocksdb::Error) -> Self {
        Self::RocksDb(error)
    }
}

impl Disk for RocksDisk {
    fn write(&self, changes: &[Change<'_>]) -> Result<u64> {
        self.with("writing", |db| {
            let (log, meta) = (family(db, "log"), family(db, "meta"));
            let capacity = capacity(changes);
            let (mut batch, mut record) =
                (WriteBatch::with_capacity_bytes(capacity), Vec::with_capacity(capacity));
            for change in changes {
                match change {
                    Change::Entry(entry) => {
                        record.clear();
                        record::encode_entry(entry, &mut record);
                        batch.put_cf(log, entry.index.to_be_bytes(), &record);
                    }
                    Change::Truncate(from) => {
                        // The end of a range is exclusive, but no log reaches the greatest index.
                        batch.delete_range_cf(log, from.to_be_bytes(), u64::MAX.to_be_bytes());
                    }
                    Change::Meta(name, value) => batch.put_cf(meta, name.key(), value),
                }
            }
            let bytes = batch.size_in_bytes() as u64;
            db.write_opt(batch, &write_options())?;
            self.wal_size.written(&self.path, bytes);
            Ok(bytes)
        })
    }

    fn read(&self, from: u64, to: u64, take: &mut dyn FnMut(LogEntry) -> bool) -> Result<()> {
        self.with("reading", |db| {
            let mut options = ReadOptions::default();
            options.set_iterate_upper_bound(to.to_be_bytes().to_vec());
            options.fill_cache(false);
            let mode = IteratorMode::From(&from.to_be_bytes(), Direction::Forward);
            for item in db.iterator_cf_opt(family(db, "log"), options, mode) {
                let (key, value) = item?;
                let index = <[u8; 8]>::try_from(&*key)
                    .map(u64::from_be_bytes)
                    .map_err(|_| Fault::Record(format!("a key is {} bytes long", key.len())))?;
                let entry = record::decode_entry(index, Bytes::from(value))
                    .map_err(|error| Fault::Record(format!("cannot decode entry {index}: {error}")))?;
                if !take(entry) {
                    break;
                }
            }
            Ok(())
        })
    }

    fn meta(&self, meta: Meta) -> Result<Option<Vec<u8>>> {
        self.with("reading", |db| Ok(db.get_cf(family(db, "meta"), meta.key())?))
    }

    fn reclaim(&self, before: u64) -> Result<()> {
        // RocksDB includes the end of the range, so pass the last index to delete.
        let Some(last) = before.checked_sub(1) else { return Ok(()) };
        let range = (0u64.to_be_bytes(), last.to_be_bytes());
        self.with("purging", |db| Ok(db.delete_file_in_range_cf(family(db, "log"), range.0, range.1)?))
    }

    fn close(&self) {
        *self.open.write().unwrap_or_else(PoisonError::into_inner) = None;
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

/// A size for the buffers of a batch, so that they need not grow. It is rounded, because the allocator keeps
/// memory for each size that it has seen.
fn capacity(changes: &[Change<'_>]) -> usize {
    let bytes =
        changes.iter().map(|change| if let Change::Entry(entry) = change { entry.size() } else { 64 });
    bytes.sum::<usize>().next_power_of_two()
}

fn family<'a>(db: &'a DB, name: &str) -> &'a ColumnFamily {
    db.cf_handle(name).expect("all families are created when the log is opened")
}

/// For a damaged block, RocksDB's message contains the file and the offset.
fn convert(operation: &'static str, path: &Path, error: &rocksdb::Error) -> Error {
    let path = path.to_owned();
    match error.kind() {
        ErrorKind::Corruption => Error::Damaged { path, reason: error.to_string() },
        _ => Error::Io { operation, path, message: error.to_string() },
    }
}

fn write_options() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.set_sync(true);
    options.set_memtable_insert_hint_per_batch(true);
    options
}

fn db_options() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // A crash may leave an incomplete batch at the end, which this mode removes. After damage further up it
    // would silently remove more; `check_damage` has verified that there is none.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_paranoid_checks(true);
    // When an old file is overwritten, a sync need not update its size.
    options.set_recycle_log_file_num(3);
    // Otherwise the few keys of `meta` would keep all old files, which are read when the log is opened.
    options.set_max_total_wal_size(96 << 20);
    options.set_allow_concurrent_memtable_write(false);
    options.set_max_background_jobs(2);
    // Large entries fill hundreds of files, which are read again only for a member that lags.
    options.set_max_open_files(OPEN_FILES);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1 << 20);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options
}

fn log_options() -> Options {
    let mut options = Options::default();
    options.set_compression_type(DBCompressionType::None);
    options.set_write_buffer_size(4 << 20);
    options.set_max_write_buffer_number(16);
    options.set_num_levels(2);
    options.set_level_zero_file_num_compaction_trigger(2);
    // Files only move down, so they do not accumulate. A stall here would cost the member its leadership.
    options.set_level_zero_slowdown_writes_trigger(64);
    options.set_level_zero_stop_writes_trigger(128);
    options
}

fn meta_options() -> Options {
    let mut options = Options::default();
    options.set_compression_type(DBCompressionType::None);
    options.set_write_buffer_size(1 << 20);
    options
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{CommittedLeaderId, Payload};

    fn write(disk: &RocksDisk, indexes: std::ops::Range<u64>) {
        let entry =
            |index| LogEntry { leader: CommittedLeaderId::new(1), index, payload: Payload::default() };
        let entries: Vec<LogEntry> = indexes.map(entry).collect();
        disk.write(&entries.iter().map(Change::Entry).collect::<Vec<_>>()).unwrap();
    }

    fn indexes(disk: &RocksDisk) -> Vec<u64> {
        let mut found = Vec::new();
        let mut take = |entry: LogEntry| {
            found.push(entry.index);
            true
        };
        disk.read(0, u64::MAX, &mut take).unwrap();
        found
    }

    /// RocksDB includes the end of the range. An exclusive end would delete a file that ends with the first
    /// entry to keep, and leave a gap in the log.
    #[test]
    fn a_file_is_kept_if_its_last_entry_is_not_purged() {
        let dir = tempfile::tempdir().unwrap();
        let disk = RocksDisk::open(dir.path()).unwrap();
        write(&disk, 0..10);
        // RocksDB only drops files in the last level.
        let moved = disk.with("moving", |db| {
            let log = family(db, "log");
            db.flush_cf(log)?;
            db.compact_range_cf(log, None::<&[u8]>, None::<&[u8]>);
            Ok(())
        });
        moved.unwrap();
        write(&disk, 10..12);
        for spared in [0, 9] {
            disk.reclaim(spared).unwrap();
            assert_eq!(indexes(&disk), (0..12).collect::<Vec<_>>(), "before {spared}");
        }
        disk.reclaim(10).unwrap();
        assert_eq!(indexes(&disk), [10, 11]);
        disk.close();
        assert_eq!(indexes(&RocksDisk::open(dir.path()).unwrap()), [10, 11]);
    }
}
