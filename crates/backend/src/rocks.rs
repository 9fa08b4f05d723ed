//! The RocksDB engine, with one column family per table.
//!
//! It uses no write-ahead log, because the replicated log serves as one. Instead `atomic_flush` writes the
//! memtables of all column families to disk together, so that after a crash the data is a prefix of the
//! commits. This requires three rules, all kept in this module: every write disables the write-ahead log;
//! every flush names every column family; and the position in the replicated log is read with the persisted
//! read tier, which ignores memtables.

mod generation;
mod load;
mod options;
mod parallel_reads;
mod small_files;
mod small_steps;
mod tombstones;
mod without_links;

use std::borrow::Borrow;
use std::ffi::CStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fmt, fs, io};

use bytes::Bytes;
use durable::descriptors;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::inspect::{self, Fault};
use rocksdb::{
    BottommostLevelCompaction, ColumnFamily, CompactOptions, DB, DBPinnableSlice, DBRawIterator,
    FlushOptions, LiveFile, ReadOptions, ReadTier, SnapshotWithThreadMode, WriteBatch, WriteOptions,
    properties,
};

use crate::error::BACKGROUND_ERRORS;
use crate::{Backend, Cursor, Error, Operation, ReadTx, Record, Result, Size, Table, WriteTx};

use generation::{Generation, Step};
pub use options::{Options, open_files_max, size_thread_pools};
use tombstones::Tombstones;

/// A read of this many keys or more is treated as a [list](DiskBackend::list), whose blocks would evict more useful ones.
const LISTED_KEYS: usize = 64;
/// A list looks at the free room of the cache after this many keys.
const CACHED_KEYS: usize = 256;
/// A block has at least two records of this size.
const SMALL_BYTES: usize = 2 << 10;
/// A smaller part of a table is not worth a thread.
const PART_BYTES_MIN: usize = 256 << 10;
/// The overhead of a change in RocksDB's batch, in addition to key and value.
const BATCH_OVERHEAD_BYTES: usize = 16;

/// Stores everything in a directory, with RocksDB.
///
/// Dropping it flushes. A directory can be open only once; a second open fails. After
/// [`install`](Backend::install) the replaced files are deleted when the last user drops the old backend.
pub struct DiskBackend {
    db: DB,
    /// Declared after `db`, so that it is dropped after the database is closed.
    generation: Generation,
    path: PathBuf,
    options: Options,
    write: WriteOptions,
    /// Set by the first failed write; what is on disk is unknown from then on.
    failed: AtomicBool,
    /// Whether background compactions are paused.
    paused: AtomicBool,
    tombstones: Tombstones,
    keyspace_counter: AtomicU64,
}

impl DiskBackend {
    /// Opens a directory, which is created if it does not exist.
    ///
    /// # Errors
    /// The directory is in use, is corrupt, or cannot be read or written.
    pub fn open(path: impl AsRef<Path>, options: Options) -> Result<Self> {
        Self::open_with(path.as_ref(), options, false, database)
    }

    /// Like [`open`](Self::open), with [paused](Backend::pause_compactions) compactions.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_paused(path: impl AsRef<Path>, options: Options) -> Result<Self> {
        Self::open_with(path.as_ref(), options, true, database)
    }

    fn open_with(
        path: &Path,
        options: Options,
        paused: bool,
        database: fn(&Path, Options, bool) -> Result<DB>,
    ) -> Result<Self> {
        let generation = Generation::current(path)?;
        if !has_database(&generation.dir())? {
            generation.check_new()?;
        }
        let db = database(&generation.dir(), options, paused)?;
        // The database is locked by this process, so no other process uses another generation.
        generation.clear_others()?;
        Ok(Self { paused: paused.into(), ..Self::new(db, generation, options) })
    }

    /// Opens a directory for reading, without changing or locking a file. The result is `None` if the
    /// directory was never used. No process may write to the directory meanwhile.
    ///
    /// # Errors
    /// A file is missing, corrupt or unreadable.
    pub fn open_read_only(path: impl AsRef<Path>, options: Options) -> Result<Option<Self>> {
        let generation = Generation::find(path.as_ref())?;
        if !has_database(&generation.dir())? {
            return generation.check_new().map(|()| None);
        }
        let db = inspect::open_read_only(
            &options.database(&generation.dir(), open_files_max()),
            &generation.dir(),
            options.tables(false),
        );
        Ok(Some(Self::new(db.map_err(refusal)?, generation, options)))
    }

    /// Deletes what an interrupted [`install`](Backend::install) has left. Opening does this, too, but must write
    /// first, which fails if the remains fill the disk. No process may use the directory meanwhile, and
    /// [`open_read_only`](Self::open_read_only) must have accepted it.
    ///
    /// # Errors
    /// The directory is corrupt, or its files cannot be deleted.
    pub fn clear_remains(path: impl AsRef<Path>) -> Result<()> {
        let generation = Generation::find(path.as_ref())?;
        if has_database(&generation.dir())? { generation.clear_others() } else { Ok(()) }
    }

    /// Whether the directory has table files, even if the database does not list them.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn has_table_files(&self) -> Result<bool> {
        Ok(inspect::largest_file(&self.path, "sst").map_err(|error| self.listing(&error))?.is_some())
    }

    /// Like [`commit`](Backend::commit), but also takes a batch that the caller needs after a failure.
    #[doc(hidden)]
    pub fn commit_borrowed(&self, changes: impl Borrow<WriteTx>) -> Result<()> {
        let tx = changes.borrow();
        self.check()?;
        if tx.is_empty() {
            return Ok(());
        }
        let families = Table::ALL.map(|table| self.family(table));
        let capacity = tx.len_bytes() + tx.len() * BATCH_OVERHEAD_BYTES;
        self.tombstones.count_commit(tx.len_bytes());
        let mut batch = WriteBatch::with_capacity_bytes(capacity);
        for operation in tx.operations() {
            match operation {
                Operation::Put { table, key, value } => {
                    batch.put_cf(families[table.at()], key, value.as_slice());
                }
                Operation::Delete { table, key } => batch.delete_cf(families[table.at()], key),
                // RocksDB rejects a range that ends before it begins.
                Operation::DeleteRange { table, from, to } if from < to => {
                    batch.delete_range_cf(families[table.at()], from, to);
                }
                Operation::DeleteRange { .. } => {}
            }
        }
        drop(changes);
        self.db.write_opt(batch, &self.write).map_err(|error| self.writing("write to", error))
    }

    fn new(db: DB, generation: Generation, options: Options) -> Self {
        let mut write = WriteOptions::default();
        write.disable_wal(true);
        let path = generation.dir();
        Self {
            db,
            generation,
            path,
            options,
            write,
            failed: false.into(),
            paused: false.into(),
            tombstones: Tombstones::default(),
            keyspace_counter: 0.into(),
        }
    }

    fn install_stepwise(&self, dir: &Path, at: &mut dyn FnMut(Step)) -> Result<Self> {
        self.check()?;
        if self.generation.is_retired() {
            let path = self.path.clone();
            let detail = "its data has already been replaced".to_owned();
            return Err(Error::Engine { operation: "replace", path, detail });
        }
        let incoming = descriptors::retry(|| self.generation.next(dir, at))?;
        if !descriptors::retry(|| has_database(&incoming.dir()))? {
            return Err(Error::Corrupt { path: dir.to_owned(), detail: "it has no database".to_owned() });
        }
        // The disk holds both generations now, so compactions have less room than before.
        let paused = self.paused.load(Ordering::Relaxed);
        // Open the database first, to check that it is complete.
        let db = database(&incoming.dir(), self.options, paused)?;
        at(Step::Opened);
        let generation = incoming.switch(at).inspect_err(|_| self.failed.store(true, Ordering::Release))?;
        self.generation.retire();
        Ok(Self { paused: paused.into(), ..Self::new(db, generation, self.options) })
    }

    fn family(&self, table: Table) -> &ColumnFamily {
        self.db.cf_handle(table.name()).expect("the database was opened with every table")
    }

    fn check(&self) -> Result<()> {
        if self.failed.load(Ordering::Acquire) {
            return Err(Error::Failed { path: self.path.clone() });
        }
        Ok(())
    }

    fn reading(&self, error: rocksdb::Error) -> Error {
        failure(error, "read", &self.path)
    }

    fn listing(&self, error: &io::Error) -> Error {
        Error::Engine { operation: "read", path: self.path.clone(), detail: error.to_string() }
    }

    fn writing(&self, operation: &'static str, error: rocksdb::Error) -> Error {
        self.failed.store(true, Ordering::Release);
        failure(error, operation, &self.path)
    }

    /// Flushes and compactions run in the background, so their errors must be queried.
    fn check_background(&self, operation: &'static str) -> Result<()> {
        let errors = self.db.property_int_value(properties::BACKGROUND_ERRORS);
        match errors.map_err(|error| self.reading(error))? {
            None | Some(0) => Ok(()),
            Some(errors) => {
                self.failed.store(true, Ordering::Release);
                // A write returns the cause, unless a compaction has only lacked space.
                let written = self.db.write_opt(WriteBatch::default(), &self.write);
                written.map_err(|error| failure(error, operation, &self.path))?;
                let detail = format!("{errors} {BACKGROUND_ERRORS}, see the engine's LOG there");
                Err(Error::Engine { operation, path: self.path.clone(), detail })
            }
        }
    }

    fn property(&self, table: Table, name: &CStr) -> Result<u64> {
        let value = self.db.property_int_value_cf(self.family(table), name);
        Ok(value.map_err(|error| self.reading(error))?.unwrap_or(0))
    }

    /// Sums properties over the files of [`Table::Rev`].
    fn record_sums<const N: usize>(&self, names: [&str; N]) -> Result<[u64; N]> {
        let sums =
            self.db.property_value_cf(self.family(Table::Rev), properties::AGGREGATED_TABLE_PROPERTIES);
        let sums = sums.map_err(|error| self.reading(error))?.unwrap_or_default();
        let sum =
            |name| sums.split("; ").find_map(|sum| sum.strip_prefix(name)?.parse().ok()).unwrap_or(0_u64);
        Ok(names.map(sum))
    }

    fn values(&self, table: Table, keys: &[&[u8]], options: &ReadOptions) -> Result<Vec<Option<Bytes>>> {
        let family = self.family(table);
        let sorted = keys.is_sorted();
        let values = self.db.batched_multi_get_cf_opt(family, keys.iter().copied(), sorted, options);
        values.into_iter().map(|value| owned(value).map_err(|error| self.reading(error))).collect()
    }

    /// Small records share their blocks, and each of them would unpack its block again. So a list caches those blocks while
    /// the cache is half empty. It evicts nothing.
    fn list(&self, table: Table, keys: &[&[u8]], mut options: ReadOptions) -> Result<Vec<Option<Bytes>>> {
        let (first, rest) = keys.split_at(keys.len().min(LISTED_KEYS));
        options.fill_cache(false);
        let mut values = self.values(table, first, &options)?;
        let are_small =
            values.iter().flatten().filter(|value| value.len() < SMALL_BYTES).count() > first.len() / 2;
        for keys in rest.chunks(CACHED_KEYS) {
            let used = || self.property(table, properties::BLOCK_CACHE_USAGE.as_c_str());
            options.fill_cache(are_small && used()? < self.options.cache_bytes as u64 / 2);
            values.extend(self.values(table, keys, &options)?);
        }
        Ok(values)
    }

    fn compact_between(&self, table: Table, from: &[u8], to: &[u8]) -> Result<()> {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.db.compact_range_cf_opt(self.family(table), Some(from), Some(to), &options);
        self.check_background("compact")
    }
}

impl Backend for DiskBackend {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        owned(self.db.get_pinned_cf(self.family(table), key)).map_err(|error| self.reading(error))
    }

    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        if let [key] = keys {
            return Ok(vec![self.get(table, key)?]);
        }
        match keys.len() < LISTED_KEYS {
            true => self.values(table, keys, &ReadOptions::default()),
            false => self.list(table, keys, ReadOptions::default()),
        }
    }

    fn get_in_memory(&self, table: Table, key: &[u8]) -> Option<Bytes> {
        owned(self.db.get_pinned_cf_opt(self.family(table), key, &rocksdb::without_waiting())).ok()?
    }

    fn get_in_parallel(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        parallel_reads::read_all(keys, |key| self.get(table, key)).into_iter().collect()
    }

    fn scan<'a>(&'a self, table: Table, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn Cursor + 'a>> {
        let records = self.db.raw_iterator_cf_opt(self.family(table), scanning(table, to));
        Ok(Box::new(DiskCursor::new(self, records, from)))
    }

    fn last(&self, table: Table) -> Result<Option<(Bytes, Bytes)>> {
        let mut records = self.db.raw_iterator_cf(self.family(table));
        records.seek_to_last();
        let last = records.item().map(|(k, v)| (Bytes::copy_from_slice(k), Bytes::copy_from_slice(v)));
        records.status().map_err(|error| self.reading(error))?;
        Ok(last)
    }

    fn dividers(&self, table: Table, parts: usize) -> Result<Vec<Vec<u8>>> {
        let mut files = self.db.live_files().map_err(|error| self.reading(error))?;
        files.retain(|file| file.column_family_name == table.name());
        files.sort_by(|a, b| a.start_key.cmp(&b.start_key));
        let part_bytes = files.iter().map(|file| file.size).sum::<usize>().div_ceil(parts.max(1));
        let mut dividers = Vec::new();
        let mut before = 0;
        for file in files {
            if before + file.size / 2 >= (dividers.len() + 1) * part_bytes.max(PART_BYTES_MIN) {
                dividers.extend(file.start_key);
            }
            before += file.size;
        }
        Ok(dividers)
    }

    fn read<'a>(&'a self) -> Result<Box<dyn ReadTx + 'a>> {
        Ok(Box::new(DiskReadTx { backend: self, snapshot: self.db.snapshot() }))
    }

    fn commit(&self, tx: WriteTx) -> Result<()> {
        self.commit_borrowed(tx)
    }

    fn load(&self, tx: WriteTx) -> Result<()> {
        match load::sorted(&tx) {
            Some(tables) => self.write_files(&tables),
            None => self.commit(tx),
        }
    }

    fn flush(&self) -> Result<()> {
        self.check()?;
        let mut options = FlushOptions::default();
        options.set_wait(true);
        let mut families = Table::ALL.map(|table| self.family(table)).to_vec();
        families.extend(self.db.cf_handle(options::DEFAULT_FAMILY));
        self.db.flush_cfs_opt(&families, &options).map_err(|error| self.writing("flush", error))?;
        if self.paused.load(Ordering::Relaxed) { Ok(()) } else { self.merge_small_files() }
    }

    fn persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::Persisted);
        let value = self.db.get_pinned_cf_opt(self.family(table), key, &options);
        owned(value).map_err(|error| self.reading(error))
    }

    fn size(&self) -> Result<Size> {
        let mut size = Size::default();
        for table in Table::ALL {
            let unflushed = self.property(table, properties::CUR_SIZE_ALL_MEM_TABLES.as_c_str())?;
            size.unflushed_bytes += unflushed;
            size.total_bytes +=
                self.property(table, properties::TOTAL_SST_FILES_SIZE.as_c_str())? + unflushed;
            size.live_bytes +=
                self.property(table, properties::ESTIMATE_LIVE_DATA_SIZE.as_c_str())? + unflushed;
        }
        Ok(size)
    }

    fn unfinished_bytes(&self) -> Result<u64> {
        let size = self.size()?;
        let files = descriptors::retry(|| fs::read_dir(&self.path)).map_err(|error| self.listing(&error))?;
        let tables = files
            .flatten()
            .filter(|file| file.path().extension().is_some_and(|extension| extension == "sst"));
        // A file may be deleted meanwhile.
        let bytes: u64 = tables.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
        Ok(bytes.saturating_sub(size.total_bytes - size.unflushed_bytes))
    }

    fn uncompressed_bytes(&self) -> Result<u64> {
        let [keys, values, blocks] =
            self.record_sums(["raw key size=", "raw value size=", "data block size="])?;
        let saved = (keys + values).saturating_sub(blocks);
        Ok(self.size()?.total_bytes + saved)
    }

    fn begin_deletes(&self) -> Result<()> {
        self.sink_records()
    }

    fn continue_deletes(&self) -> Result<()> {
        self.sink_mixed_records()
    }

    fn end_deletes(&self) -> Result<()> {
        self.flush_tombstones()
    }

    /// Compacts the key range of one file at a time, so that each step is short and RocksDB's automatic
    /// compactions can run in between. The rate limiter of the [`Options`] limits the write rate.
    fn compact(&self, table: Table) -> Result<()> {
        self.flush()?;
        let last = self.files_of(table)?.into_iter().filter_map(|file| file.end_key).max();
        let mut done: Option<Vec<u8>> = None;
        // A step replaces more files than its own, so the next one is chosen from a new list.
        while done < last
            && let Some((start, end)) = next_span(table, self.files_of(table)?, done.as_deref())
        {
            let from = done.filter(|done| *done > start).unwrap_or(start);
            self.compact_between(table, &from, &end)?;
            done = Some(end);
        }
        Ok(())
    }

    fn pause_compactions(&self, paused: bool) -> Result<()> {
        if self.paused.swap(paused, Ordering::Relaxed) == paused {
            return Ok(());
        }
        let option = [("disable_auto_compactions", if paused { "true" } else { "false" })];
        let set = |table| self.db.set_options_cf(self.family(table), &option);
        options::LARGE_TABLES
            .into_iter()
            .try_for_each(set)
            .map_err(|error| failure(error, "configure", &self.path))
    }

    fn keyspace_counter(&self) -> Option<&AtomicU64> {
        Some(&self.keyspace_counter)
    }

    fn checkpoint(&self, dir: &Path) -> Result<()> {
        self.flush()?;
        // RocksDB creates the directory. This removes only an empty one.
        fs::remove_dir(dir).ok();
        match Checkpoint::new(&self.db).and_then(|checkpoint| checkpoint.create_checkpoint(dir)) {
            Err(error) if without_links::is_refused_link(&error) => self.copy_checkpoint(dir),
            linked => linked.map_err(|error| failure(error, "create a checkpoint of", &self.path)),
        }
    }

    fn install(&self, dir: &Path) -> Result<Arc<dyn Backend>> {
        Ok(Arc::new(self.install_stepwise(dir, &mut |_| ())?))
    }
}

/// The keys of the first file that ends after `done` and may have garbage. The large tables never overwrite a record, so
/// their garbage is in files that have tombstones or overlap with another file.
fn next_span(table: Table, files: Vec<LiveFile>, done: Option<&[u8]>) -> Option<(Vec<u8>, Vec<u8>)> {
    let may_overwrite = !options::LARGE_TABLES.contains(&table);
    // RocksDB loads the counts of only 20 files at a time. The others show no entry.
    let span = |file: LiveFile| {
        Some((
            file.start_key?,
            file.end_key?,
            may_overwrite || file.num_deletions > 0 || file.num_entries == 0,
        ))
    };
    let mut spans: Vec<_> = files.into_iter().filter_map(span).collect();
    spans.sort();
    let mut highest = None;
    spans.iter().enumerate().find_map(|(at, (start, end, has_garbage))| {
        let overlaps = highest >= Some(start) || spans.get(at + 1).is_some_and(|next| next.0 <= *end);
        highest = highest.max(Some(end));
        (Some(&end[..]) > done && (*has_garbage || overlaps)).then(|| (start.clone(), end.clone()))
    })
}

fn has_database(dir: &Path) -> Result<bool> {
    inspect::has_database(dir, &Table::ALL.map(Table::name)).map_err(refusal)
}

fn refusal(Fault { path, reason, is_damage, .. }: Fault) -> Error {
    if is_damage {
        return Error::Corrupt { path, detail: reason };
    }
    Error::Engine { operation: "open", path, detail: reason }
}

fn database(dir: &Path, options: Options, paused: bool) -> Result<DB> {
    let database = options.database(dir, open_files_max());
    DB::open_cf_descriptors(&database, dir, options.tables(paused)).map_err(|error| opening(error, dir))
}

impl fmt::Debug for DiskBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskBackend")
            .field("path", &self.path)
            .field("failed", &self.failed)
            .finish_non_exhaustive()
    }
}

struct DiskReadTx<'a> {
    backend: &'a DiskBackend,
    snapshot: SnapshotWithThreadMode<'a, DB>,
}

impl ReadTx for DiskReadTx<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        let value = self.snapshot.get_pinned_cf(self.backend.family(table), key);
        owned(value).map_err(|error| self.backend.reading(error))
    }

    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        self.backend.list(table, keys, options)
    }

    fn scan<'a>(&'a self, table: Table, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn Cursor + 'a>> {
        let mut options = scanning(table, to);
        options.fill_cache(false);
        let records = self.snapshot.raw_iterator_cf_opt(self.backend.family(table), options);
        Ok(Box::new(DiskCursor::new(self.backend, records, from)))
    }
}

struct DiskCursor<'a> {
    backend: &'a DiskBackend,
    records: DBRawIterator<'a>,
    /// Whether `next` has already returned the iterator's current record.
    lent: bool,
}

impl<'a> DiskCursor<'a> {
    fn new(backend: &'a DiskBackend, mut records: DBRawIterator<'a>, from: &[u8]) -> Self {
        records.seek(from);
        Self { backend, records, lent: false }
    }
}

impl Cursor for DiskCursor<'_> {
    fn next(&mut self) -> Result<Option<Record<'_>>> {
        if std::mem::replace(&mut self.lent, true) {
            // At the end, this does nothing.
            self.records.next();
        }
        match self.records.item() {
            None => self.records.status().map(|()| None).map_err(|error| self.backend.reading(error)),
            record => Ok(record),
        }
    }

    fn seek(&mut self, key: &[u8]) {
        if self.records.key().is_some_and(|at| at < key) {
            self.records.seek(key);
            self.lent = false;
        }
    }
}

fn scanning(table: Table, to: Option<&[u8]>) -> ReadOptions {
    let mut options = ReadOptions::default();
    if let Some(to) = to {
        options.set_iterate_upper_bound(to);
    }
    options.set_auto_readahead_size(true);
    // A scan over history must not evict the blocks that point reads need.
    options.fill_cache(table != Table::Rev);
    options
}

fn owned(
    value: Result<Option<DBPinnableSlice<'_>>, rocksdb::Error>,
) -> Result<Option<Bytes>, rocksdb::Error> {
    Ok(value?.map(|value| Bytes::copy_from_slice(&value)))
}

fn opening(error: rocksdb::Error, path: &Path) -> Error {
    // RocksDB has no error kind for a locked directory. Other errors about the lock file mean that it cannot
    // be opened.
    let held = ["/LOCK: Resource temporarily unavailable", "lock hold by current process"];
    if held.iter().any(|text| error.as_ref().contains(text)) {
        return Error::InUse { path: path.to_owned() };
    }
    failure(error, "open", path)
}

fn failure(error: rocksdb::Error, operation: &'static str, path: &Path) -> Error {
    let kind = error.kind();
    let detail = error.into_string();
    if kind == rocksdb::ErrorKind::Corruption {
        return Error::Corrupt { path: named_file(&detail, path), detail };
    }
    Error::Engine { operation, path: path.to_owned(), detail }
}

/// The file named in the engine's message, or the directory.
fn named_file(detail: &str, directory: &Path) -> PathBuf {
    let prefix = directory.to_string_lossy();
    let Some(at) = detail.find(&*prefix) else { return directory.to_owned() };
    let name = detail[at..].split([' ', ':', ',']).next().unwrap_or_default();
    PathBuf::from(name.trim_end_matches(['.', '\'', '"']))
}

#[cfg(test)]
mod tests;
