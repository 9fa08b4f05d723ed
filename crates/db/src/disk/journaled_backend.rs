//! A backend whose commits are durable on return, with one sync of the [journal].
//!
//! The journal has its space already, so a commit needs none. RocksDB takes no more writes once it has lacked space or a
//! file descriptor. The backend is then *stalled* until it is opened again: it flushes nothing, and keeps its commits in the
//! [`Overlay`].

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use backend::{Backend, Cursor, DiskBackend, Error, Options, ReadTx, Result, Size, Table, WriteTx};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::directory::{Directory, JOURNAL, STATE, failure};
use super::journal::{self, FIRST_RECORD, FORMAT, JOURNAL_BYTES, Mark};
use super::journal_file::JournalFile;
use super::overlay::{MergedReadTx, Overlay};
use super::reserve::Reserve;

/// The key in [`Table::Meta`] with the mark of the journal and the number of the last commit.
const POSITION: &[u8] = b"journal";
/// With less free space, an open first makes room for the small files that RocksDB writes.
const OPEN_BYTES: u64 = 4 << 20;

#[derive(Debug)]
pub(super) struct JournaledBackend {
    pub(super) state: DiskBackend,
    overlay: RwLock<Overlay>,
    journal: Mutex<JournalFile>,
    pub(super) journal_path: PathBuf,
    is_stalled: AtomicBool,
    /// Whether the cause of the stall is not the disk.
    lacks_descriptors: AtomicBool,
    skips_journal: AtomicBool,
    unflushed_bytes: AtomicU64,
    /// Declared last, so that the lock is released after the files are closed.
    _directory: Arc<Directory>,
}

impl JournaledBackend {
    /// Checks the files before it changes one, and then applies the commits of the journal. RocksDB's compactions are paused.
    pub(super) fn open(directory: &Arc<Directory>, reserve: &mut Reserve) -> Result<Self> {
        let path = directory.path.join(JOURNAL);
        let state_dir = directory.path.join(STATE);
        if !path.exists() && !state_dir.exists() {
            JournalFile::create(&path).map_err(failure("create", &path))?;
        }
        let corrupt = |detail: &str| Error::Corrupt { path: path.clone(), detail: detail.to_owned() };
        let file = fs::read(&path).map_err(failure("read", &path))?;
        let mark =
            file.strip_prefix(FORMAT).and_then(<[u8]>::first_chunk).filter(|_| file.len() >= JOURNAL_BYTES);
        let mark: Mark = *mark.ok_or_else(|| corrupt("the file has a wrong size or an unknown format"))?;
        let is_new = file[FIRST_RECORD..].chunks(FIRST_RECORD).all(|page| page == [0; FIRST_RECORD]);
        let read_only = || DiskBackend::open_read_only(&state_dir, Options::default());
        let checked = read_only()?;
        let flushed =
            match checked.as_ref().map(|state| state.get(Table::Meta, POSITION)).transpose()?.flatten() {
                // The first open stores a position before it writes a record.
                None => is_new.then_some(0),
                Some(position) => {
                    position.strip_prefix(&mark).and_then(|rest| rest.try_into().ok()).map(u64::from_be_bytes)
                }
            };
        let flushed = flushed.ok_or_else(|| corrupt("the state of this journal is missing"))?;
        let (batches, end) = journal::unflushed(&file, mark, flushed).map_err(|detail| corrupt(&detail))?;
        drop(file);

        let is_tight = host::free_disk_bytes(&directory.path).is_some_and(|free| free < OPEN_BYTES);
        if let Some(state) = checked.filter(|_| is_tight) {
            state.clear_unused_files()?;
            reserve.release();
        }
        let (state, is_stalled) = match DiskBackend::open_with_small_steps(&state_dir, true) {
            Err(error) if error.is_no_space() && !is_new => {
                // The failed open has left files.
                read_only()?.map(DiskBackend::clear_unused_files).transpose()?;
                (read_only()?.ok_or(error)?, true)
            }
            state => (state?, false),
        };
        let journal = JournalFile::open(&path, mark, flushed + batches.len() as u64, end);
        let backend = Self {
            state,
            overlay: RwLock::default(),
            journal: Mutex::new(journal.map_err(failure("open", &path))?),
            journal_path: path,
            is_stalled: is_stalled.into(),
            lacks_descriptors: false.into(),
            skips_journal: false.into(),
            unflushed_bytes: 0.into(),
            _directory: Arc::clone(directory),
        };
        batches.into_iter().try_for_each(|tx| backend.apply(&tx))?;
        if is_new {
            backend.state.commit(with_position(WriteTx::new(), mark, flushed))?;
            backend.state.flush()?;
            // With this record, a lost state never looks like a new one.
            backend.commit(WriteTx::new())?;
        }
        Ok(backend)
    }

    pub(super) fn journal(&self) -> MutexGuard<'_, JournalFile> {
        self.journal.lock()
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Relaxed)
    }

    /// The error for a request that gets no room.
    pub(super) fn refusal(&self) -> crate::Error {
        if self.lacks_descriptors.load(Relaxed) { crate::Error::NoDescriptors } else { crate::Error::NoSpace }
    }

    /// About the most that the next flush writes.
    pub(super) fn unflushed_bytes(&self) -> u64 {
        self.unflushed_bytes.load(Relaxed)
    }

    /// Runs `work` on RocksDB. Returns `None` if the backend is stalled, or stalls now.
    pub(super) fn unless_stalled<T>(
        &self,
        work: impl FnOnce(&DiskBackend) -> Result<T>,
    ) -> Result<Option<T>> {
        if self.is_stalled() {
            return Ok(None);
        }
        match work(&self.state) {
            Err(error) if durable::descriptors::are_exhausted(&error) => {
                self.lacks_descriptors.store(true, Relaxed);
            }
            // After `Failed`, the thread that has met the failure reports it.
            Err(error) if error.is_no_space() || matches!(error, Error::Failed { .. }) => {}
            result => return result.map(Some),
        }
        self.is_stalled.store(true, Relaxed);
        Ok(None)
    }

    /// The commits of `work` are durable only after a flush. This suits the deletes of a compaction, which it repeats after a crash.
    pub(super) fn without_journal<T>(&self, work: impl FnOnce() -> T) -> T {
        self.skips_journal.store(true, Relaxed);
        let result = work();
        self.skips_journal.store(false, Relaxed);
        result
    }

    fn apply(&self, tx: &WriteTx) -> Result<()> {
        self.unflushed_bytes.fetch_add(journal::changes_bytes(tx), Relaxed);
        if self.unless_stalled(|state| state.commit_borrowed(tx))?.is_none() {
            self.overlay.write().commit(tx);
        }
        Ok(())
    }

    fn unsupported(&self, operation: &'static str) -> Error {
        failure(operation, &self.journal_path)(io::ErrorKind::Unsupported.into())
    }
}

fn with_position(mut tx: WriteTx, mark: Mark, number: u64) -> WriteTx {
    tx.put(Table::Meta, POSITION, [mark, number.to_be_bytes()].as_flattened());
    tx
}

/// RocksDB does not change once the overlay has a commit. So a read that takes the overlay first sees one moment.
impl Backend for JournaledBackend {
    /// After a failure the writer ends, so no later commit follows.
    fn commit(&self, mut tx: WriteTx) -> Result<()> {
        if !self.skips_journal.load(Relaxed) {
            let mut journal = self.journal();
            tx = with_position(tx, journal.mark, journal.last + 1);
            journal.append(&tx).map_err(failure("write to", &self.journal_path))?;
        }
        self.apply(&tx)
    }

    /// Empties the journal, unless the backend stalls.
    fn flush(&self) -> Result<()> {
        if self.unless_stalled(DiskBackend::flush)?.is_some() {
            self.journal().rewind();
            self.unflushed_bytes.store(0, Relaxed);
        }
        Ok(())
    }

    fn persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.get(table, key)
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.overlay.read().get(table, key, self.state.get(table, key)?))
    }

    fn get_in_memory(&self, table: Table, key: &[u8]) -> Option<Bytes> {
        self.overlay.read().get(table, key, self.state.get_in_memory(table, key))
    }

    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        let overlay = self.overlay.read();
        let below = self.state.multi_get(table, keys)?;
        Ok(keys.iter().zip(below).map(|(key, below)| overlay.get(table, key, below)).collect())
    }

    fn scan<'a>(&'a self, table: Table, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn Cursor + 'a>> {
        Ok(self.overlay.read().scan(table, from, to, self.state.scan(table, from, to)?))
    }

    fn last(&self, table: Table) -> Result<Option<(Bytes, Bytes)>> {
        let mut from = self.state.last(table)?.map(|(key, _)| key).unwrap_or_default();
        if self.get(table, &from)?.is_none() {
            from.clear();
        }
        let mut records = self.scan(table, &from, None)?;
        let mut last = None;
        while let Some((key, value)) = records.next()? {
            last = Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        }
        Ok(last)
    }

    fn read<'a>(&'a self) -> Result<Box<dyn ReadTx + 'a>> {
        Ok(Box::new(MergedReadTx { overlay: self.overlay.read().clone(), below: self.state.read()? }))
    }

    fn size(&self) -> Result<Size> {
        self.state.size()
    }

    fn compact(&self, table: Table) -> Result<()> {
        self.state.compact(table)
    }

    /// The copy would lack the overlay.
    fn checkpoint(&self, _dir: &Path) -> Result<()> {
        Err(self.unsupported("copy the state of"))
    }

    /// The journal would not belong to the new state.
    fn install(&self, _dir: &Path) -> Result<Arc<dyn Backend>> {
        Err(self.unsupported("replace the state of"))
    }
}
