//! A backend whose commits are durable on return, with one sync of the [journal](crate::journal).

use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use backend::{Backend, Cursor, DiskBackend, Error, Options, ReadTx, Result, Size, Table, WriteTx};
use bytes::Bytes;
use host::Host;

use crate::journal::{self, FIRST_RECORD, FORMAT, JOURNAL_BYTES, Mark};

pub(crate) const JOURNAL: &str = "db-journal";
pub(crate) const STATE: &str = "db-state";
/// The key in [`Table::Meta`] with the mark of the journal and the number of the last commit.
const POSITION: &[u8] = b"journal";
/// A database that was just dropped may still be closing.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct JournaledBackend {
    state: DiskBackend,
    journal: File,
    path: PathBuf,
    mark: Mark,
    /// The number of the last commit, and the offset of the next record.
    end: Mutex<(u64, usize)>,
    /// Declared last, so that it is released after the files are closed.
    _lock: File,
}

fn failure(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::Engine { operation, path: path.to_owned(), detail: error.to_string() }
}

impl JournaledBackend {
    /// Checks the files before it changes one, and then moves the commits of the journal into the state.
    pub(crate) fn open(dir: &Path) -> Result<Self> {
        durable::create_dirs(dir, 0o700).map_err(failure("create", dir))?;
        let (lock, path, state_dir) = (lock(dir)?, dir.join(JOURNAL), dir.join(STATE));
        if !path.exists() && !state_dir.exists() {
            create_journal(&path).map_err(failure("create", &path))?;
        }
        let corrupt = |detail: &str| Error::Corrupt { path: path.clone(), detail: detail.to_owned() };
        let file = fs::read(&path).map_err(failure("read", &path))?;
        let mark =
            file.strip_prefix(FORMAT).and_then(<[u8]>::first_chunk).filter(|_| file.len() == JOURNAL_BYTES);
        let mark: Mark = *mark.ok_or_else(|| corrupt("the file has a wrong size or an unknown format"))?;
        let position = DiskBackend::open_read_only(&state_dir, Options::default())?
            .map(|state| state.get(Table::Meta, POSITION));
        let flushed = match position.transpose()?.flatten() {
            // The first open stores a position before it writes a record.
            None => file[FIRST_RECORD..].iter().all(|byte| *byte == 0).then_some(0),
            Some(position) => {
                position.strip_prefix(&mark).and_then(|rest| rest.try_into().ok()).map(u64::from_be_bytes)
            }
        };
        let flushed = flushed.ok_or_else(|| corrupt("the state of this journal is missing"))?;
        let batches = journal::unflushed(&file, mark, flushed).map_err(|detail| corrupt(&detail))?;

        let (last, state) =
            (flushed + batches.len() as u64, DiskBackend::open(&state_dir, Options::default())?);
        batches.into_iter().try_for_each(|tx| state.commit(tx))?;
        state.commit(with_position(WriteTx::new(), mark, last))?;
        state.flush()?;
        let journal = File::options().write(true).open(&path).map_err(failure("open", &path))?;
        let backend = Self { state, journal, path, mark, end: Mutex::new((last, FIRST_RECORD)), _lock: lock };
        // With this record, a lost state never looks like a new one.
        backend.commit(WriteTx::new())?;
        Ok(backend)
    }
}

fn with_position(mut tx: WriteTx, mark: Mark, number: u64) -> WriteTx {
    tx.put(Table::Meta, POSITION, [mark, number.to_be_bytes()].as_flattened());
    tx
}

fn lock(dir: &Path) -> Result<File> {
    let (file, begun) = (File::open(dir).map_err(failure("open", dir))?, Instant::now());
    while begun.elapsed() < LOCK_TIMEOUT {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => std::thread::sleep(Duration::from_millis(10)),
            Err(TryLockError::Error(error)) => return Err(failure("lock", dir)(error)),
        }
    }
    Err(Error::InUse { path: dir.to_owned() })
}

fn create_journal(path: &Path) -> io::Result<()> {
    let (temporary, mut bytes) = (path.with_extension("tmp"), vec![0; JOURNAL_BYTES]);
    // Recovery searches for the first byte of the mark, which must differ from the zeros.
    bytes[..16].copy_from_slice(&[FORMAT, &(Host::REAL.random() | (1 << 63)).to_be_bytes()].concat());
    let mut file = File::create(&temporary)?;
    // After one large write the kernel may cache the file in large pieces, and sync a whole piece for each record.
    bytes.chunks(FIRST_RECORD).try_for_each(|page| file.write_all(page))?;
    durable::publish(&file, &temporary, path)
}

impl Backend for JournaledBackend {
    /// After a failure the writer ends, so no later commit follows.
    fn commit(&self, tx: WriteTx) -> Result<()> {
        let (number, offset) = &mut *self.end.lock().unwrap_or_else(PoisonError::into_inner);
        *number += 1;
        let tx = with_position(tx, self.mark, *number);
        let Some(record) = journal::encode(self.mark, *number, &tx, JOURNAL_BYTES - *offset) else {
            // The flush makes this commit durable, and all records obsolete.
            *offset = FIRST_RECORD;
            return self.state.commit(tx).and_then(|()| self.state.flush());
        };
        let written =
            self.journal.write_all_at(&record, *offset as u64).and_then(|()| self.journal.sync_data());
        written.map_err(failure("write to", &self.path))?;
        *offset += record.len();
        self.state.commit(tx)
    }

    fn persisted(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.state.get(table, key)
    }

    /// The journal would not belong to the new state.
    fn install(&self, _dir: &Path) -> Result<Arc<dyn Backend>> {
        Err(failure("replace the state of", &self.path)(io::ErrorKind::Unsupported.into()))
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.state.get(table, key)
    }

    fn multi_get(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        self.state.multi_get(table, keys)
    }

    fn scan<'a>(&'a self, table: Table, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn Cursor + 'a>> {
        self.state.scan(table, from, to)
    }

    fn last(&self, table: Table) -> Result<Option<(Bytes, Bytes)>> {
        self.state.last(table)
    }

    fn read<'a>(&'a self) -> Result<Box<dyn ReadTx + 'a>> {
        self.state.read()
    }

    fn flush(&self) -> Result<()> {
        self.state.flush()
    }

    fn size(&self) -> Result<Size> {
        self.state.size()
    }

    fn begin_deletes(&self) -> Result<()> {
        self.state.begin_deletes()
    }

    fn end_deletes(&self) -> Result<()> {
        self.state.end_deletes()
    }

    fn compact(&self, table: Table) -> Result<()> {
        self.state.compact(table)
    }

    fn checkpoint(&self, dir: &Path) -> Result<()> {
        self.state.checkpoint(dir)
    }
}
