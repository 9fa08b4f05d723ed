//! Creates the files of a database from a snapshot.
//!
//! The file [`RESTORING`] is created first and deleted last. While it exists, an open is refused, and the next restore may
//! replace the other files. No directory is renamed, because the target may be a mount point.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use backend::{Backend as _, DiskBackend, Table, WriteTx};
use boltdb::Reader;
use mvcc::Import;
use snapshot::buckets::{KEY, LEASE};
use snapshot::each_in_bucket;

use super::Disk;
use super::directory::{Directory, JOURNAL, LOCK, RESERVE, RESTORING, STATE, failure};
use super::journal::JOURNAL_BYTES;
use super::journal_file::JournalFile;
use crate::snapshot_file::{Cancellable, snapshot_failure};
use crate::storage::ReadAccess;
use crate::{Error, Result};

/// A restore whose directory is marked.
pub(crate) struct Restore {
    snapshot: PathBuf,
    dir: PathBuf,
    /// `None` if an earlier restore has set the mark. That one may still be stopping.
    locked: Option<Directory>,
}

impl Restore {
    /// Marks an empty directory.
    pub(crate) fn begin(snapshot: &Path, dir: &Path) -> Result<Self> {
        let mark = dir.join(RESTORING);
        let mut locked = None;
        if !mark.exists() {
            check_empty(dir)?;
            locked = Some(Directory::lock(dir, &|| true).map_err(Error::of_files)?);
            // Another process may have come before the lock.
            check_empty(dir)?;
            File::create(&mark).map_err(failure("create", &mark)).map_err(Error::of_files)?;
        }
        Ok(Self { snapshot: snapshot.to_owned(), dir: dir.to_owned(), locked })
    }

    /// After a failure, the directory is empty again, unless this restore or an earlier one was interrupted.
    pub(crate) fn run(self, access: Arc<ReadAccess>, is_cancelled: &dyn Fn() -> bool) -> Result<Disk> {
        let Self { snapshot, dir, locked } = self;
        let mark = dir.join(RESTORING);
        let was_empty = locked.is_some();
        let directory = Arc::new(
            locked.map_or_else(|| Directory::lock(&dir, is_cancelled), Ok).map_err(Error::of_files)?,
        );
        if !mark.exists() {
            return Err(not_empty(&dir));
        }
        let failed = |error| Error::of_files(failure("restore into", &dir)(error));
        let unmark = || fs::remove_file(&mark).and_then(|()| durable::sync_name(&mark)).map_err(failed);
        let fill = || {
            clear(&dir).map_err(failed)?;
            import(&snapshot, &dir.join(STATE), is_cancelled)
                .map_err(snapshot_failure("restore", &snapshot))?;
            JournalFile::create(&dir.join(JOURNAL)).map_err(failed)?;
            Disk::open_locked(Arc::clone(&directory), access)
        };
        let disk = fill().inspect_err(|_| {
            if clear(&dir).is_ok() && was_empty && !is_cancelled() {
                drop(fs::remove_file(dir.join(LOCK)));
                drop(unmark());
            }
        })?;
        unmark().map(|()| disk)
    }
}

/// The root of a new ext4 counts as empty, and so does a directory that was only locked.
fn check_empty(dir: &Path) -> Result<()> {
    let mut entries = match dir.read_dir() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(failure("read", dir)).map_err(Error::storage)?,
    };
    if entries
        .all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found" || entry.file_name() == LOCK))
    {
        Ok(())
    } else {
        Err(not_empty(dir))
    }
}

fn not_empty(dir: &Path) -> Error {
    Error::Invalid(format!("{} is not empty; restore into a new directory", dir.display()))
}

/// Deletes what a restore has written. The sync also makes the mark durable.
fn clear(dir: &Path) -> io::Result<()> {
    for path in [JOURNAL, RESERVE, STATE].map(|name| dir.join(name)).into_iter().filter(|path| path.exists())
    {
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
    }
    File::open(dir)?.sync_all()
}

/// Copies the keys with their history, and the leases.
fn import(path: &Path, state_dir: &Path, is_cancelled: &dyn Fn() -> bool) -> snapshot::Result<()> {
    let invalid = snapshot::Error::Invalid;
    let file = File::open(path).map_err(boltdb::Error::Io)?;
    let len = file.metadata().map_err(boltdb::Error::Io)?.len();
    if !snapshot::has_hash(len) {
        return Err(invalid(
            "the file has no checksum at its end; it is incomplete, or no snapshot".to_owned(),
        ));
    }
    snapshot::check_hash(Cancellable { stream: &file, is_cancelled }, len).map_err(|error| match error {
        snapshot::Error::Invalid(_) => invalid("the file is damaged: its checksum is wrong".to_owned()),
        error => error,
    })?;
    let reader = Reader::new(file)?;
    let (scheduled, finished) = snapshot::compactions(&reader)?;
    let state = DiskBackend::open_with_small_steps(state_dir, false)?;
    // Larger files would make the steps of later compactions larger.
    let mut keys = Import::new(&state, scheduled, finished).with_batch_bytes(JOURNAL_BYTES);
    each_in_bucket(&reader, KEY, |record| {
        if is_cancelled() {
            Err(invalid("cancelled".to_owned()))
        } else {
            Ok(keys.add(record.key, record.value)?)
        }
    })?;
    keys.finish(None)?;
    let mut leases = WriteTx::new();
    each_in_bucket(&reader, LEASE, |record| {
        let lease = lease::without_checkpoint(record.value)
            .map_err(|error| invalid(format!("a lease is damaged: {error}")));
        lease.map(|lease| leases.put(Table::Lease, record.key, &lease))
    })?;
    state.commit(leases)?;
    lease::Lessor::open(&state, lease::Options::default()).map_err(|error| invalid(error.to_string()))?;
    Ok(state.flush()?)
}
