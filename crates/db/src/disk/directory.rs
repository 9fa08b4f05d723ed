//! The names and the lock of a database's directory.

use std::fs::TryLockError;
use std::io;
use std::path::{Path, PathBuf};

use backend::{Error, Result};
use durable::DirectoryLock;

pub(crate) const JOURNAL: &str = "db-journal";
pub(crate) const LOCK: &str = "db-lock";
pub(crate) const STATE: &str = "db-state";
pub(crate) const RESERVE: &str = "db-reserve";
/// An empty file that exists while a restore is incomplete.
pub(crate) const RESTORING: &str = "db-restoring";

/// A directory that no other database uses.
#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    _lock: DirectoryLock,
}

impl Directory {
    /// Creates the directory if it is missing. Waits for a database that is still closing, unless the caller `gives_up`.
    pub(crate) fn lock(dir: &Path, gives_up: &dyn Fn() -> bool) -> Result<Self> {
        durable::create_dirs(dir, 0o700).map_err(failure("create", dir))?;
        match DirectoryLock::acquire(dir, LOCK, gives_up) {
            Ok(lock) => {
                // The directory may belong to the application, and keeps its permissions.
                for name in [JOURNAL, STATE] {
                    durable::make_private(&dir.join(name));
                }
                Ok(Self { path: dir.to_owned(), _lock: lock })
            }
            Err(TryLockError::Error(error)) => Err(failure("lock", dir)(error)),
            Err(TryLockError::WouldBlock) => Err(Error::InUse { path: dir.to_owned() }),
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
