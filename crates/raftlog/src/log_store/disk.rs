//! The log on disk: a separate RocksDB instance.
//!
//! Column family `log` maps the index (8 bytes, big endian) to the entry; `meta` contains the vote and some
//! positions. They are separate so that the keys of `log` only increase. Its files therefore never overlap,
//! move to the last level without being rewritten, and can be deleted as a whole once their entries are
//! purged.

use std::fs::{File, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use parking_lot::RwLock;
use rocksdb::inspect;
use rocksdb::{
    ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, DBRecoveryMode, Direction, ErrorKind,
    IteratorMode, LogLevel, Options, ReadOptions, WriteBatch, WriteOptions, properties,
};

use super::mark::Mark;
use super::recovery::{self, Flushed, Imitations};
use super::synced::Synced;
use super::wal_size::WalSize;
use crate::application::LogId;
use crate::error::{Error, Result};
use crate::types::{LogEntry, record};

/// The newest directory format that this version supports, and the one it writes. It is stored in the lock
/// file, because opening the files of a newer format might damage them.
const FORMAT: u64 = 1;

/// The values in column family `meta`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Meta {
    Identity,
    Vote,
    Committed,
    Purged,
    Installed,
    Roster,
}

impl Meta {
    fn key(self) -> &'static [u8] {
        match self {
            Self::Identity => b"identity",
            Self::Vote => b"vote",
            Self::Committed => b"committed",
            Self::Purged => b"purged",
            Self::Installed => b"installed",
            Self::Roster => b"roster",
        }
    }
}

/// A change to the log on disk.
#[derive(Debug)]
pub(crate) enum DiskChange<'a> {
    Entry(&'a LogEntry),
    /// Deletes all entries from this index on.
    Truncate(u64),
    Meta(Meta, Vec<u8>),
}

/// The storage of the log. A real member uses [`RocksDisk`].
pub(crate) trait Disk: Send + Sync {
    /// Applies all changes atomically and durably. Returns the number of bytes written. Only one thread writes.
    fn write(&self, changes: &[DiskChange<'_>]) -> Result<u64>;

    /// Passes the entries from `from` on to `take`, in order, until it returns false or `to` is reached.
    fn read(&self, from: u64, to: u64, take: &mut dyn FnMut(LogEntry) -> bool) -> Result<()>;

    fn meta(&self, meta: Meta) -> Result<Option<Vec<u8>>>;

    /// The last entry, if the entries are known to have no damage and no gap.
    fn checked_last(&self) -> Result<Option<LogId>> {
        Ok(None)
    }

    /// Frees the space of entries below `before`, where that is cheap.
    fn reclaim(&self, before: u64) -> Result<()>;

    /// Like [`reclaim`](Self::reclaim), but takes the time to free the newest files, too.
    fn shrink(&self, before: u64) -> Result<()> {
        self.reclaim(before)
    }

    /// The last index and the size of each file that purging can free, in any order.
    fn tables(&self) -> Result<Vec<(u64, usize)>> {
        Ok(Vec::new())
    }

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
    /// Whether [`check_log`](crate::check_log) has just read all entries.
    pub(crate) is_checked: bool,
}

/// Opens the log in `dir/log` for reading; `None` if there is no log yet. Refuses a log in which an
/// acknowledged batch is damaged or missing. Opening it for writing would remove that batch and all later
/// ones.
fn inspect(dir: &Path) -> Result<Option<(DB, Imitations)>> {
    let path = dir.join("log");
    let damaged = |reason| Error::Damaged { path: path.clone(), reason };
    let refusal = |inspect::Fault { path: file, reason, is_damage, .. }| match is_damage {
        true if file == path => damaged(reason),
        true => damaged(format!("{}: {reason}", file.display())),
        false => Error::Io { operation: "opening", path: file, message: reason },
    };
    let has_log = inspect::has_database(&path, &["log", "meta"]).map_err(refusal)?;
    let synced = Synced::read(&path).map_err(failed("reading", dir))?;
    if !has_log {
        return if synced == 0 { Ok(None) } else { Err(damaged("its files are missing".to_owned())) };
    }
    let open = |wal_dir: &Path| {
        let mut options = db_options(&path);
        options.set_wal_dir(wal_dir);
        inspect::open_read_only(&options, &path, families()).map_err(refusal)
    };
    // The parent directory has no write-ahead logs, so this shows the table files alone.
    let tables = open(dir)?;
    let mark = Mark::of(&tables).map_err(|error| convert("opening", &path, &error))?;
    let first_file = tables.property_int_value(properties::MIN_LOG_NUMBER_TO_KEEP);
    let first_file = first_file.map_err(|error| convert("opening", &path, &error))?.unwrap_or(0);
    let flushed = Flushed { change: tables.latest_sequence_number(), first_file };
    let (last, imitations) = recovery::survey(&path, flushed, synced, mark)?;
    let db = imitations.hide(&path, open).map_err(failed("copying the write-ahead log", dir))??;
    match db.latest_sequence_number() {
        found if found < last => Err(damaged(format!("only {found} of {last} changes can be recovered"))),
        _ => Ok(Some((db, imitations))),
    }
}

fn families() -> impl Iterator<Item = ColumnFamilyDescriptor> {
    families_within(usize::MAX)
}

fn families_within(buffered_bytes_max: usize) -> impl Iterator<Item = ColumnFamilyDescriptor> {
    [("default", meta_options()), ("log", log_options(buffered_bytes_max)), ("meta", meta_options())]
        .into_iter()
        .map(|(name, options)| ColumnFamilyDescriptor::new(name, options))
}

/// Converts an error of an operation on the log in `dir`.
fn failed(operation: &'static str, dir: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = dir.join("log");
    move |error| Error::Io { operation, path, message: error.to_string() }
}

/// Locks the log in `dir` by its open lock file, and refuses a newer format. Returns whether the file has a
/// format.
///
/// NFS grants an exclusive lock only on a file that is open for writing. A shared lock also excludes every writer.
fn lock(dir: &Path, file: &mut File, is_writable: bool) -> Result<bool> {
    match if is_writable { file.try_lock() } else { file.try_lock_shared() } {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(Error::Locked { path: dir.to_owned() }),
        Err(TryLockError::Error(error)) => return Err(failed("locking", dir)(error)),
    }
    let mut text = Vec::new();
    file.read_to_end(&mut text).map_err(failed("reading the format", dir))?;
    match String::from_utf8_lossy(&text).trim().parse() {
        Ok(found) if found > FORMAT => Err(Error::Format { path: dir.join("log"), found, supported: FORMAT }),
        Ok(_) => Ok(true),
        Err(_) if text.is_empty() => Ok(false),
        Err(_) => Err(Error::Corrupt {
            path: dir.join(LOCK),
            offset: 0,
            reason: "the file has no number".to_owned(),
        }),
    }
}

/// The lock file, beside the directory of the log.
const LOCK: &str = "log.lock";

/// How many table files stay open.
const OPEN_FILES: i32 = 32;

struct OpenDisk {
    db: DB,
    mark: Mark,
    /// `None` if the log is only read.
    synced: Option<Synced>,
    /// Held while the files are open. RocksDB has a lock of its own, but this crate reads the files before
    /// RocksDB takes it.
    _lock: Option<File>,
}

impl RocksDisk {
    /// Opens the log in `dir/log`, after checking for damage.
    pub(crate) fn open(dir: &Path) -> Result<Self> {
        Self::open_within(dir, usize::MAX)
    }

    /// Writes wait while the buffers that are not flushed yet hold about `buffered_bytes_max`.
    pub(crate) fn open_within(dir: &Path, buffered_bytes_max: usize) -> Result<Self> {
        let path = dir.join("log");
        durable::create_dirs(&path, 0o700).map_err(failed("creating the directory", dir))?;
        // The entries have plain values, and `dir` may be open to all users, as a mount point is.
        durable::make_private(&path);
        let file = File::options().read(true).write(true).create(true).truncate(false).open(dir.join(LOCK));
        let mut file = file.map_err(failed("creating the lock file", dir))?;
        let has_format = lock(dir, &mut file, true)?;
        if let Some((_, imitations)) = inspect(dir)? {
            imitations.remove().map_err(failed("opening", dir))?;
        }
        if !has_format {
            let written = file.write_all(format!("{FORMAT}\n").as_bytes()).and_then(|()| file.sync_all());
            written.map_err(failed("writing the format", dir))?;
        }
        // If the entry of `log` in its parent directory is lost, so is everything synced in it.
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed("syncing the names above", dir))?;
        // RocksDB syncs the name of this file with its own.
        let synced = Synced::open(&path).map_err(failed("opening", dir))?;
        let db = DB::open_cf_descriptors(&db_options(&path), &path, families_within(buffered_bytes_max))
            .map_err(|error| convert("opening", &path, &error))?;
        // The recovery has moved all changes to table files.
        synced.record(db.latest_sequence_number()).map_err(failed("opening", dir))?;
        Self::new(dir, db, Some(synced), Some(file))
    }

    /// Like [`open`](Self::open), but changes no file. The result is `None` if there is no log yet.
    pub(crate) fn open_read_only(dir: &Path) -> Result<Option<Self>> {
        // Two readers would use the same temporary copies, so a reader that may write excludes the others.
        let writable = File::options().read(true).write(true).open(dir.join(LOCK));
        let is_writable = writable.is_ok();
        let mut file = match writable.or_else(|_| File::open(dir.join(LOCK))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            file => Some(file.map_err(failed("opening the lock file", dir))?),
        };
        file.as_mut().map(|file| lock(dir, file, is_writable)).transpose()?;
        inspect(dir)?.map(|(db, _)| Self::new(dir, db, None, file)).transpose()
    }

    fn new(dir: &Path, db: DB, synced: Option<Synced>, lock: Option<File>) -> Result<Self> {
        let path = dir.join("log");
        let mark = Mark::of(&db).map_err(|error| convert("opening", &path, &error))?;
        let open = OpenDisk { db, mark, synced, _lock: lock };
        Ok(Self { path, open: RwLock::new(Some(open)), wal_size: WalSize::default(), is_checked: false })
    }

    fn with<T>(&self, operation: &'static str, f: impl FnOnce(&OpenDisk) -> Result<T, Fault>) -> Result<T> {
        let open = self.open.read();
        let Some(open) = &*open else {
            let message = "the log is closed".to_owned();
            return Err(Error::Io { operation, path: self.path.clone(), message });
        };
        f(open).map_err(|fault| match fault {
            Fault::RocksDb(error) => convert(operation, &self.path, &error),
            Fault::Record(reason) => self.damaged(reason),
            Fault::Io(error) => Error::Io { operation, path: self.path.clone(), message: error.to_string() },
        })
    }

    fn damaged(&self, reason: impl Into<String>) -> Error {
        Error::Damaged { path: self.path.clone(), reason: reason.into() }
    }
}

enum Fault {
    RocksDb(rocksdb::Error),
    Record(String),
    Io(io::Error),
}

impl From<rocksdb::Error> for Fault {
    fn from(error: rocksdb::Error) -> Self {
        Self::RocksDb(error)
    }
}

impl Disk for RocksDisk {
    fn write(&self, changes: &[DiskChange<'_>]) -> Result<u64> {
        self.with("writing", |OpenDisk { db, mark, synced, .. }| {
            let log = family(db, "log");
            let meta = family(db, "meta");
            let capacity = capacity(changes);
            let mut batch = WriteBatch::with_capacity_bytes(capacity);
            let mut record = Vec::with_capacity(capacity);
            mark.begin(db, &mut batch);
            for change in changes {
                match change {
                    DiskChange::Entry(entry) => {
                        record.clear();
                        record::encode_entry(entry, &mut record);
                        batch.put_cf(log, entry.index.to_be_bytes(), &record);
                    }
                    DiskChange::Truncate(from) => {
                        // The end of a range is exclusive, but no log reaches the greatest index.
                        batch.delete_range_cf(log, from.to_be_bytes(), u64::MAX.to_be_bytes());
                    }
                    DiskChange::Meta(name, value) => batch.put_cf(meta, name.key(), value),
                }
            }
            let bytes = batch.size_in_bytes() as u64;
            db.write_opt(batch, &write_options())?;
            if let Some(synced) = synced {
                synced.record(db.latest_sequence_number()).map_err(Fault::Io)?;
            }
            self.wal_size.written(&self.path, bytes);
            Ok(bytes)
        })
    }

    fn read(&self, from: u64, to: u64, take: &mut dyn FnMut(LogEntry) -> bool) -> Result<()> {
        self.with("reading", |OpenDisk { db, .. }| {
            let mut options = ReadOptions::default();
            options.set_iterate_upper_bound(to.to_be_bytes().to_vec());
            options.fill_cache(false);
            let mode = IteratorMode::From(&from.to_be_bytes(), Direction::Forward);
            for item in db.iterator_cf_opt(family(db, "log"), options, mode) {
                let (key, value) = item?;
                if !take(decode(&key, value)?) {
                    break;
                }
            }
            Ok(())
        })
    }

    fn meta(&self, meta: Meta) -> Result<Option<Vec<u8>>> {
        self.with("reading", |OpenDisk { db, .. }| Ok(db.get_cf(family(db, "meta"), meta.key())?))
    }

    fn checked_last(&self) -> Result<Option<LogId>> {
        if !self.is_checked {
            return Ok(None);
        }
        self.with("reading", |OpenDisk { db, .. }| {
            let last = db.iterator_cf(family(db, "log"), IteratorMode::End).next().transpose()?;
            last.map(|(key, value)| Ok(decode(&key, value)?.position())).transpose()
        })
    }

    fn reclaim(&self, before: u64) -> Result<()> {
        // RocksDB includes the end of the range, so pass the last index to delete.
        let Some(last) = before.checked_sub(1) else { return Ok(()) };
        let range = (0u64.to_be_bytes(), last.to_be_bytes());
        self.with("purging", |OpenDisk { db, .. }| {
            Ok(db.delete_file_in_range_cf(family(db, "log"), range.0, range.1)?)
        })
    }

    fn shrink(&self, before: u64) -> Result<()> {
        let Some(last) = before.checked_sub(1) else { return Ok(()) };
        // RocksDB only drops files in the last level.
        self.with("purging", |OpenDisk { db, .. }| {
            db.compact_range_cf(family(db, "log"), None::<&[u8]>, Some(last.to_be_bytes()));
            Ok(())
        })?;
        self.reclaim(before)
    }

    fn tables(&self) -> Result<Vec<(u64, usize)>> {
        self.with("reading", |OpenDisk { db, .. }| {
            let files = db.live_files()?.into_iter().filter(|file| file.column_family_name == "log");
            Ok(files
                .filter_map(|file| Some((u64::from_be_bytes(file.end_key?.try_into().ok()?), file.size)))
                .collect())
        })
    }

    fn close(&self) {
        let open = self.open.write().take();
        if let Some(Err(error)) = open.as_ref().and_then(|open| open.synced.as_ref()).map(Synced::sync) {
            tracing::warn!(%error, "cannot sync the number of the last change of the log");
        }
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

fn decode(key: &[u8], value: Box<[u8]>) -> Result<LogEntry, Fault> {
    let index = <[u8; 8]>::try_from(key)
        .map(u64::from_be_bytes)
        .map_err(|_| Fault::Record(format!("a key is {} bytes long", key.len())))?;
    record::decode_entry(index, Bytes::from(value))
        .map_err(|error| Fault::Record(format!("cannot decode entry {index}: {error}")))
}

/// A size for the buffers of a batch, so that they need not grow. It is rounded, because the allocator keeps
/// memory for each size that it has seen.
fn capacity(changes: &[DiskChange<'_>]) -> usize {
    let bytes =
        changes.iter().map(|change| if let DiskChange::Entry(entry) = change { entry.size() } else { 64 });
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
    options
}

fn db_options(path: &Path) -> Options {
    let options = Options::default().get_options_from_string(rocksdb::paced_writes(path));
    let mut options = options.expect("RocksDB knows these options");
    rocksdb::wait_for_descriptors(&mut options, durable::descriptors::TIMEOUT);
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // A crash may leave an incomplete batch at the end, which this mode removes. After damage further up it
    // would silently remove more; `inspect` has verified that there is none.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_paranoid_checks(true);
    // When an old file is overwritten, a sync need not update its size.
    options.set_recycle_log_file_num(3);
    // Both families are flushed together. So the table files have all changes up to one number, which lets
    // `inspect` notice a missing write-ahead log, and the few keys of `meta` keep no old write-ahead log.
    options.set_atomic_flush(true);
    options.set_manifest_preallocation_size(256 << 10);
    // The list of files grows with each flush and each purge, until RocksDB rewrites it.
    options.set_max_manifest_file_size(256 << 10);
    options.set_allow_concurrent_memtable_write(false);
    options.set_max_background_jobs(2);
    // By default, RocksDB starts 16 threads for each family.
    options.set_max_file_opening_threads(1);
    // Large entries fill hundreds of files, which are read again only for a member that lags.
    options.set_max_open_files(OPEN_FILES);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1 << 20);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options
}

fn log_options(buffered_bytes_max: usize) -> Options {
    let mut options = meta_options();
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_write_buffer_size(4 << 20);
    options.set_max_write_buffer_number(
        i32::try_from(buffered_bytes_max >> 22).unwrap_or(i32::MAX).clamp(3, 16),
    );
    options.set_num_levels(2);
    options.set_level_zero_file_num_compaction_trigger(2);
    options
}

/// RocksDB allocates a write-ahead log of the size of the largest write buffer, so the unused default family
/// has these options, too.
fn meta_options() -> Options {
    let mut options = Options::default();
    options.set_compression_type(DBCompressionType::None);
    options.set_write_buffer_size(1 << 20);
    // Files do not accumulate for long. A stall here would cost the member its leadership.
    options.set_max_write_buffer_number(16);
    options.set_level_zero_slowdown_writes_trigger(64);
    options.set_level_zero_stop_writes_trigger(128);
    options
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{CommittedLeaderId, Payload};

    fn write(disk: &RocksDisk, indexes: std::ops::Range<u64>) {
        let entry = |index| LogEntry {
            leader: CommittedLeaderId::new(1),
            index,
            payload: Payload::default(),
            is_outline: false,
        };
        let entries: Vec<LogEntry> = indexes.map(entry).collect();
        disk.write(&entries.iter().map(DiskChange::Entry).collect::<Vec<_>>()).unwrap();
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
        let moved = disk.with("moving", |OpenDisk { db, .. }| {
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
