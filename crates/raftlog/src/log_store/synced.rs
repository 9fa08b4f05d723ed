//! The file `000000.SYNCED`, which has the number of the last synced change.
//!
//! A write-ahead log whose end is lost looks like one that was never longer. This file tells the two apart.
//! The writer overwrites it after each sync of the log, before it acknowledges the batch, and does not sync
//! it. So the number is never too high. It is exact after the process has ended in any way; after a power
//! failure it is the last number that the kernel had written back.
//!
//! A missing or damaged file says nothing about the log, and counts as 0. Versions that do not know the file
//! leave a number that is too low, which is harmless.
//!
//! The name sorts before all other files. So a copy of a running member in the order of the names, as kubeadm makes it,
//! has no number that is newer than its log.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

pub(super) const NAME: &str = "000000.SYNCED";
/// The name up to 0.1.6. That file is only read, and has the higher number if such a version has run last.
pub(super) const OLD_NAME: &str = "SYNCED";
/// The files that [`Synced::read`] reads.
pub(crate) const NAMES: [&str; 2] = [NAME, OLD_NAME];

/// The open file.
pub(super) struct Synced(File);

impl Synced {
    /// Opens the file in `dir`, or creates it.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        File::options().write(true).create(true).truncate(false).open(dir.join(NAME)).map(Self)
    }

    /// The highest number in the files in `dir`.
    pub(super) fn read(dir: &Path) -> io::Result<u64> {
        NAMES.iter().try_fold(0, |highest, name| match fs::read(dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(highest),
            bytes => Ok(decode(&bytes?).unwrap_or(0).max(highest)),
        })
    }

    /// Records that all changes up to this one are durable.
    pub(super) fn record(&self, change: u64) -> io::Result<()> {
        self.0.write_all_at(&encode(change), 0)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

/// The number and its CRC-32C, both little endian.
pub(super) fn encode(change: u64) -> [u8; 12] {
    let number = change.to_le_bytes();
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&number);
    bytes[8..].copy_from_slice(&crc32c::crc32c(&number).to_le_bytes());
    bytes
}

pub(super) fn decode(bytes: &[u8]) -> Option<u64> {
    let change = u64::from_le_bytes(*bytes.first_chunk()?);
    bytes.starts_with(&encode(change)).then_some(change)
}
