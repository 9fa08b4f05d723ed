//! Writes a large file on a disk that a log may share.

use std::fmt;
use std::fs::File;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt as _;

/// The file is synced and the free space is measured after this many bytes.
const STEP_BYTES: u64 = 2 << 20;

/// Why a [`PacedWriter`] has given up.
#[derive(Debug)]
#[non_exhaustive]
pub struct MissingSpace {
    /// The space that the disk lacks, rounded up.
    pub mib: u64,
}

impl fmt::Display for MissingSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "no room: the disk lacks {} MiB", self.mib)
    }
}

impl std::error::Error for MissingSpace {}

/// Syncs a file in steps, so that a sync of the log waits for little other data. Gives up before the disk is full,
/// because a failed write would stop the log.
pub struct PacedWriter<'a> {
    file: &'a File,
    free_bytes: Box<dyn Fn() -> Option<u64> + Send + 'a>,
    margin: RangeInclusive<u64>,
    is_synced: bool,
    written: u64,
    /// The length of the complete file, as far as it is known.
    expected: u64,
    /// The value of `written` at which the next step begins.
    step_end: u64,
}

impl<'a> PacedWriter<'a> {
    /// The file leaves as much space free as it takes, within the limits of `margin`. `free_bytes` returns `None` if the
    /// file system does not tell its size.
    pub fn new(
        file: &'a File,
        margin: RangeInclusive<u64>,
        free_bytes: impl Fn() -> Option<u64> + Send + 'a,
    ) -> Self {
        let free_bytes = Box::new(free_bytes);
        Self { file, free_bytes, margin, is_synced: true, written: 0, expected: 0, step_end: STEP_BYTES }
    }

    /// Leaves out the syncs, for a temporary file whose writer must not wait for the disk.
    #[must_use]
    pub fn without_syncs(self) -> Self {
        Self { is_synced: false, ..self }
    }

    /// The number of bytes that were written.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Checks at once that this many further bytes fit. Without this call, a file of one step is never refused.
    ///
    /// # Errors
    /// [`io::ErrorKind::StorageFull`], with a [`MissingSpace`].
    pub fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        self.expected = self.written.saturating_add(bytes);
        let margin = self.expected.clamp(*self.margin.start(), *self.margin.end());
        match bytes.saturating_add(margin).saturating_sub((self.free_bytes)().unwrap_or(u64::MAX)) {
            0 => Ok(()),
            missing => Err(io::Error::new(
                io::ErrorKind::StorageFull,
                MissingSpace { mib: missing.div_ceil(1 << 20) },
            )),
        }
    }

    /// Writes all bytes at an offset, which may leave a hole.
    ///
    /// # Errors
    /// The disk has failed, or has no room for the rest of the file.
    pub fn write_all_at(&mut self, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.written == self.step_end {
                if self.is_synced {
                    self.file.sync_data()?;
                }
                self.reserve(self.expected.saturating_sub(self.written))?;
                self.step_end += STEP_BYTES;
            }
            let room = usize::try_from(self.step_end - self.written).unwrap_or(usize::MAX);
            let (step, rest) = bytes.split_at(bytes.len().min(room));
            self.file.write_all_at(step, offset)?;
            self.written += step.len() as u64;
            bytes = rest;
            offset += step.len() as u64;
        }
        Ok(())
    }
}

impl Write for PacedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all_at(bytes, self.written).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for PacedWriter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PacedWriter").field("written", &self.written).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Writes 9 MiB in pieces that end within the steps. Returns the length of the file, and the error.
    fn write(margin: RangeInclusive<u64>, free: impl Fn(u64) -> u64 + Sync) -> (u64, Option<String>) {
        let file = tempfile::tempfile().unwrap();
        let length = || file.metadata().unwrap().len();
        let mut writer = PacedWriter::new(&file, margin, || Some(free(length())));
        let written = writer
            .reserve(9 * MIB)
            .and_then(|()| (0..3).try_for_each(|_| writer.write_all(&vec![7; 3 << 20])));
        (length() / MIB, written.err().map(|error| error.to_string()))
    }

    #[test]
    fn a_file_is_written_if_it_fits_with_its_margin() {
        let lacks = |mib: u64| Some(format!("no room: the disk lacks {mib} MiB"));
        assert_eq!(write(0..=0, |length| 9 * MIB - length), (9, None));
        assert_eq!(write(0..=4 * MIB, |length| 13 * MIB - length), (9, None));
        assert_eq!(write(0..=4 * MIB, |length| 12 * MIB - length), (0, lacks(1)));
        assert_eq!(write(0..=64 * MIB, |length| 12 * MIB - length), (0, lacks(6)));
        // Another writer takes the space.
        assert_eq!(write(0..=0, |length| if length < 3 * MIB { 99 * MIB } else { 3 * MIB }), (4, lacks(2)));
    }
}
