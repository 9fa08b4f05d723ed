//! The names and the lock of a database's directory.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use backend::{Error, Result};

pub(crate) const JOURNAL: &str = "db-journal";
pub(crate) const STATE: &str = "db-state";
pub(crate) const RESERVE: &str = "db-reserve";
/// An empty file that exists while a restore is incomplete.
pub(crate) const RESTORING: &str = "db-restoring";
/// A database that was just dropped may still be closing.
pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// A directory that no other database uses.
#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    _lock: File,
}

impl Directory {
    /// Creates the directory if it is missing.
    pub(crate) fn lock(dir: &Path, timeout: Duration) -> Result<Self> {
        durable::create_dirs(dir, 0o700).map_err(failure("create", dir))?;
        let (file, begun) = (File::open(dir).map_err(failure("open", dir))?, Instant::now());
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(Self { path: dir.to_owned(), _lock: file }),
                Err(TryLockError::Error(error)) => return Err(failure("lock", dir)(error)),
                Err(TryLockError::WouldBlock) if begun.elapsed() >= timeout => {
                    return Err(Error::InUse { path: dir.to_owned() });
                }
                Err(TryLockError::WouldBlock) => std::thread::sleep(Duration::from_millis(10)),
            }
        }
    }

    /// The size of the database's files. A file that is deleted meanwhile does not count.
    pub(super) fn bytes(&self) -> u64 {
        let tables = self.path.join(STATE).read_dir().into_iter().flatten().flatten().map(|file| file.path());
        let files = tables.chain([JOURNAL, RESERVE].map(|name| self.path.join(name)));
        files.filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum()
    }
}

pub(crate) fn failure(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::Engine { operation, path: path.to_owned(), detail: error.to_string() }
}
