//! A file that gets its name only when it is complete and synced.
//!
//! It is written as `NAME.part`, which is locked meanwhile. So a second writer of the same name waits for the
//! first, and a writer that was killed leaves a file that the next one reuses.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use super::{LOCK_RETRY_INTERVAL, is_named};
use crate::failure::{Failure, Outcome};
use crate::go;
use crate::output::err_line;

/// A locked, incomplete file. Dropping it deletes the file.
#[derive(Debug)]
pub(crate) struct PartFile {
    pub(crate) file: File,
    part: PathBuf,
    path: PathBuf,
}

impl PartFile {
    /// Creates an empty file that will replace `path`. Waits while another process writes it.
    pub(crate) async fn create(path: &Path) -> Outcome<Self> {
        let mut part = path.as_os_str().to_owned();
        part.push(".part");
        let part = PathBuf::from(part);
        let failed = |error: io::Error| could_not("open", "open", &[&part], &error);
        let mut has_told = false;
        let file = loop {
            if let Some(file) = locked(&part).map_err(failed)? {
                break file;
            }
            if !std::mem::replace(&mut has_told, true) {
                err_line(format!("Waiting for another process that writes {}", part.display()));
            }
            tokio::time::sleep(LOCK_RETRY_INTERVAL).await;
        };
        file.set_len(0).map_err(failed)?;
        Ok(Self { file, part, path: path.to_owned() })
    }

    /// Syncs the file and gives it its name.
    pub(crate) fn finish(self) -> Outcome {
        let Self { file, part, path } = &self;
        // A full disk may show only now, and must not be reported as a failed rename.
        file.sync_all().map_err(|error| could_not("sync", "sync", &[part], &error))?;
        durable::publish(file, part, path)
            .map_err(|error| could_not("rename", "rename", &[part, path], &error))
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        // After the rename, the name may belong to the next writer.
        if is_named(&self.file, &self.part).unwrap_or(false) {
            drop(fs::remove_file(&self.part));
        }
    }
}

/// Opens and locks the file; `None` if another process has it.
fn locked(part: &Path) -> io::Result<Option<File>> {
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(part)?;
    // Any other error means that the file system has no locks, which must not prevent a backup.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        return Ok(None);
    }
    // The previous owner of the lock may have renamed or deleted the file.
    match is_named(&file, part) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        is_current => Ok(is_current?.then_some(file)),
    }
}

/// An error of a file operation, formatted as in Go.
fn could_not(what: &str, call: &str, files: &[&Path], error: &io::Error) -> Failure {
    let name =
        |between: &str| files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>().join(between);
    let (told, failed) = (name(" to "), name(" "));
    Failure::interrupted(format!("could not {what} {told} ({call} {failed}: {})", go::os_error(error)))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    /// Regression: two saves wrote into one temporary file, and the slower one damaged the finished backup.
    #[tokio::test]
    async fn a_second_writer_waits_and_leaves_the_finished_file_intact() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup");
        fs::write(dir.path().join("backup.part"), "left by a killed process").unwrap();
        let mut first = PartFile::create(&path).await.unwrap();
        first.file.write_all(b"first").unwrap();
        assert!(PartFile::create(&path).now_or_never().is_none(), "a writer that gives up deletes nothing");
        let mut waiting = pin!(PartFile::create(&path));
        assert!(waiting.as_mut().now_or_never().is_none());
        first.finish().unwrap();
        let mut second = waiting.await.unwrap();
        second.file.write_all(b"other").unwrap();
        drop(second);
        assert_eq!(fs::read(&path).unwrap(), b"first");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
