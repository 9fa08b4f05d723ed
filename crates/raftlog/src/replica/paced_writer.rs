//! Writes a large file on the disk of the log.

use std::io::{self, Write};

use durable::PartialFile;

/// The file is synced after this many bytes, so that a sync of the log waits for little other data.
const SYNC_BYTES: usize = 2 << 20;
/// The disk space that a large file leaves to the log. A failed write there would stop the member.
const MARGIN_BYTES: u64 = 8 << 20;

struct PacedWriter<'a> {
    partial: &'a PartialFile,
    unsynced: usize,
    /// The first error of the disk. A machine may wrap it or ignore it.
    error: Option<io::Error>,
}

/// Writes the content of a file and syncs it.
pub(super) fn fill<T>(
    partial: &PartialFile,
    write: impl FnOnce(&mut dyn Write) -> io::Result<T>,
) -> io::Result<T> {
    let mut writer = PacedWriter { partial, unsynced: 0, error: None };
    let written = write(&mut writer);
    let output = writer.error.map_or(written, Err)?;
    partial.file().sync_all().map(|()| output)
}

impl PacedWriter<'_> {
    fn write_paced(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced == SYNC_BYTES {
            self.partial.file().sync_data()?;
            if host::free_disk_bytes(self.partial.path()).is_some_and(|free| free < MARGIN_BYTES) {
                return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk has no room for the state"));
            }
            self.unsynced = 0;
        }
        let length = bytes.len().min(SYNC_BYTES - self.unsynced);
        self.partial.file().write_all(&bytes[..length])?;
        self.unsynced += length;
        Ok(length)
    }
}

impl Write for PacedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_paced(bytes).map_err(|error| self.error.get_or_insert(error).kind().into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
