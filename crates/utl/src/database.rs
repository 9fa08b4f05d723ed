//! Opens etcd's database file with bbolt's lock.
//!
//! bbolt locks the file with `flock`: exclusively for writing, shared for reading. Without the lock, a
//! running etcd could change the file while it is read. So every command takes the lock, and waits for it up
//! to `--timeout`.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::Path;
use std::time::Duration;

use boltdb::Reader;
use ctl::failure::{Failure, Result};
use ctl::files::{LOCK_RETRY_INTERVAL, is_named};
use ctl::flags::Parsed;
use ctl::go;
use tokio::time::Instant;

use super::log;

/// The purpose of opening a file, which selects the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Reading, with a shared lock.
    Read,
    /// Replacing the file, with an exclusive lock.
    Replace,
}

/// How long to wait while another process has the files open; `None` for no limit.
pub(crate) fn lock_timeout(parsed: &Parsed) -> Option<Duration> {
    let typed = parsed.get("timeout").and_then(|text| go::Duration::parse(text).ok());
    Some(typed.map_or(Duration::from_secs(10), |limit| limit.to_std().unwrap_or_default()))
        .filter(|limit| !limit.is_zero())
}

/// Opens a database. It stays locked until the reader is dropped.
pub(crate) async fn open(
    path: &Path,
    access: Access,
    lock_timeout: Option<Duration>,
) -> Result<Reader<File>> {
    let file = locked(path, access, lock_timeout).await?;
    Reader::new(file).map_err(Failure::error)
}

/// Opens and locks a file. It stays locked until it is dropped.
pub(crate) async fn locked(path: &Path, access: Access, lock_timeout: Option<Duration>) -> Result<File> {
    if !path.exists() {
        return Err(missing(path));
    }
    if path.is_dir() {
        return Err(Failure::error(format!("read {}: is a directory", path.display())));
    }
    let failed = |what: &str, error: io::Error| Failure::error(format!("{what} {}: {error}", path.display()));
    wait(path, lock_timeout, async || {
        // Some file systems grant an exclusive lock only on a file that is open for writing.
        let file = OpenOptions::new().read(true).write(access == Access::Replace).open(path);
        let file = file.map_err(|error| failed("open", error))?;
        let locked = match access {
            Access::Read => file.try_lock_shared(),
            Access::Replace => file.try_lock(),
        };
        match locked {
            // The previous owner of the lock may have replaced the file; then try again.
            Ok(()) => Ok(is_named(&file, path).map_err(|error| failed("stat", error))?.then_some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            // The file system has no locks, so no other process can hold one.
            Err(TryLockError::Error(error)) if error.kind() == io::ErrorKind::Unsupported => Ok(Some(file)),
            Err(TryLockError::Error(error)) => Err(failed("lock", error)),
        }
    })
    .await
}

/// The error for a file that is missing or cannot be reached, with etcdutl's message.
pub(crate) fn missing(path: &Path) -> Failure {
    let error = fs::metadata(path).err().unwrap_or_else(|| io::ErrorKind::NotFound.into());
    Failure::error(format!("stat {}: {}", path.display(), go::os_error(&error)))
}

/// Retries while `attempt` returns `None`, which means that another process has the files open.
pub(crate) async fn wait<T>(
    path: &Path,
    lock_timeout: Option<Duration>,
    mut attempt: impl AsyncFnMut() -> Result<Option<T>>,
) -> Result<T> {
    let started = Instant::now();
    let mut told = false;
    loop {
        if let Some(done) = attempt().await? {
            return Ok(done);
        }
        if !std::mem::replace(&mut told, true) {
            log::warn(
                "utl",
                "waiting for the server to close its data and release the lock",
                &[("path", path.display().to_string().as_str().into())],
            );
        }
        if let Some(limit) = lock_timeout.filter(|limit| started.elapsed() >= *limit) {
            let limit = go::Duration::from(limit);
            return Err(Failure::locked(format!(
                "\"{}\" is still in use after {limit}; stop the server first, or raise --timeout",
                path.display()
            )));
        }
        tokio::time::sleep(LOCK_RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The error for a directory without permission was "no such file or directory". The tests may run as
    /// root, so another reason takes the place of the missing permission.
    #[test]
    fn the_error_for_a_file_that_cannot_be_reached_has_the_reason() {
        let failure = missing(Path::new("/dev/null/db"));
        assert_eq!(failure.message.as_deref(), Some("stat /dev/null/db: not a directory"));
    }
}
