//! The lock of a directory whose last owner may still be stopping in the background.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(10);

/// Keeps other owners out of a directory until it is dropped.
///
/// It has two locks. The lock on the directory itself also works on a full disk. NFS keeps it on the client, so
/// only the lock of a file excludes other hosts. The fields are in the order of their release.
#[derive(Debug)]
pub struct DirectoryLock {
    _file: Option<File>,
    _dir: File,
}

impl DirectoryLock {
    /// Locks `dir` and its file `name`, which it creates. Waits up to five seconds for another owner, unless the caller
    /// `gives_up`.
    ///
    /// # Errors
    /// The directory cannot be used, is still locked, or its file system has no locks.
    pub fn acquire(dir: &Path, name: &str, gives_up: &dyn Fn() -> bool) -> Result<Self, TryLockError> {
        let begun = Instant::now();
        let lock = |file: File| loop {
            match file.try_lock() {
                Err(TryLockError::WouldBlock) if begun.elapsed() < TIMEOUT && !gives_up() => {
                    thread::sleep(POLL);
                }
                outcome => return outcome.map(|()| file),
            }
        };
        let locked = lock(File::open(dir).map_err(TryLockError::Error)?)?;
        // NFS grants an exclusive lock only on a file that is open for writing.
        let file = match File::options().write(true).create(true).truncate(false).open(dir.join(name)) {
            Ok(file) => Some(lock(file)?),
            // The directory of an earlier version must open on a full disk, so that its owner can free space.
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => None,
            Err(error) => return Err(TryLockError::Error(error)),
        };
        Ok(Self { _file: file, _dir: locked })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An earlier version holds only the directory, and an owner on another host only the file.
    #[test]
    fn the_wait_for_either_lock_ends_when_the_owner_unlocks_or_the_caller_gives_up() {
        let dir = tempfile::tempdir().unwrap();
        let acquire = |gives_up: &dyn Fn() -> bool| DirectoryLock::acquire(dir.path(), "lock", gives_up);
        drop(acquire(&|| true).unwrap());
        for held in [".", "lock"] {
            let owner = File::open(dir.path().join(held)).unwrap();
            let unlock_and = |gives_up| owner.unlock().map(|()| gives_up).unwrap();
            owner.try_lock().unwrap();
            assert!(matches!(acquire(&|| unlock_and(true)), Err(TryLockError::WouldBlock)));
            owner.try_lock().unwrap();
            let _next = acquire(&|| unlock_and(false)).unwrap();
            assert!(matches!(owner.try_lock(), Err(TryLockError::WouldBlock)));
        }
    }
}
