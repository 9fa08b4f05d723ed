//! A large file that is written beside the log, and gets its name only when it is complete.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use crate::disk_space::free_disk_bytes;

/// The file is synced after this many bytes, so that a sync of the log waits for little other data.
const SYNC_BYTES: usize = 2 << 20;
/// The disk space that a large file leaves to the log. A failed write there would stop the member.
const MARGIN_BYTES: u64 = 8 << 20;

/// Dropping it deletes the file, unless that was renamed.
pub(super) struct PartialFile {
    file: File,
    path: PathBuf,
    unsynced: usize,
    /// The first error of the disk. A machine may wrap it or ignore it.
    error: Option<io::Error>,
}

impl PartialFile {
    /// Replaces the remains of a killed writer, and refuses a second writer.
    pub(super) fn create(path: PathBuf) -> io::Result<Self> {
        let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
        // The earlier holder of the lock may have renamed this file.
        if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) || !is_at(&file, &path) {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, "another call is writing this file"));
        }
        file.set_len(0)?;
        Ok(Self { file, path, unsynced: 0, error: None })
    }

    /// Writes the content and syncs it.
    pub(super) fn fill<T>(&mut self, write: impl FnOnce(&mut dyn Write) -> io::Result<T>) -> io::Result<T> {
        let written = write(self);
        let output = self.error.take().map_or(written, Err)?;
        self.file.sync_all().map(|()| output)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    fn write_paced(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced == SYNC_BYTES {
            self.file.sync_data()?;
            if free_disk_bytes(&self.path).is_some_and(|free| free < MARGIN_BYTES) {
                return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk has no room for the state"));
            }
            self.unsynced = 0;
        }
        let length = bytes.len().min(SYNC_BYTES - self.unsynced);
        self.file.write_all(&bytes[..length])?;
        self.unsynced += length;
        Ok(length)
    }
}

impl Write for PartialFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_paced(bytes).map_err(|error| self.error.get_or_insert(error).kind().into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if is_at(&self.file, &self.path) {
            fs::remove_file(&self.path).ok();
        }
    }
}

fn is_at(file: &File, path: &Path) -> bool {
    matches!((file.metadata(), fs::metadata(path)), (Ok(open), Ok(named)) if open.ino() == named.ino())
}
