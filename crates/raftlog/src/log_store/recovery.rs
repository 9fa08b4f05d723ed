//! Detects damage in the write-ahead log after a crash or a disk error.
//!
//! A batch is acknowledged once it is synced, and the next one is written only after that. So a crash can
//! only leave the last batch incomplete, and removing it loses nothing that was acknowledged. But if a
//! damaged batch is followed by an intact one, it was acknowledged, and the disk has lost it.
//!
//! ```text
//! 000012.log   batch  batch  batch  bat            a crash: the incomplete batch is removed
//! 000012.log   batch  ba%§h  batch  batch          damage: refused, with the file and the offset of the second batch
//! ```
//!
//! RocksDB's own recovery stops at the first damaged batch in both cases and does not distinguish them, so
//! this module reads the files first. All changes have consecutive numbers, so a lost batch or file leaves a
//! gap between the table files and the intact batches, or among these. A lost end leaves no gap; the file
//! [`SYNCED`](super::synced) shows it.
//!
//! The files consist of blocks of 32 KiB, and these of fragments. Each fragment has a header of 11 bytes: the
//! checksum of what follows, the length, the type, and the number of the file, which distinguishes it from
//! remains in a recycled file. A batch is a single fragment, or a first one, middle ones and a last one. It
//! begins with the number of its first change and their count.

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::error::{Error, Result};

const BLOCK: usize = 32 * 1024;
const HEADER: usize = 11;

/// What RocksDB has moved from write-ahead logs to table files.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Flushed {
    /// The number of the last change in a table file.
    pub(super) change: u64,
    /// Write-ahead logs with lower numbers only wait to be recycled, and may be incomplete.
    pub(super) first_file: u64,
}

/// Reads the write-ahead logs in a directory, and returns the number of the last change.
///
/// # Errors
///
/// Fails if a change is missing before the last one, or before the change `synced`.
pub(super) fn survey(dir: &Path, flushed: Flushed, synced: u64) -> Result<u64> {
    let mut files = wal_files(dir)?;
    files.retain(|(number, _)| *number >= flushed.first_file);
    // RocksDB creates the next file before it gives up the previous one.
    let Some((_, first)) = files.first() else {
        let reason = "the write-ahead log (NUMBER.log) is missing".to_owned();
        return Err(Error::Damaged { path: dir.to_owned(), reason });
    };
    let mut survey = Survey::new(first, flushed.change);
    for (number, path) in &files {
        let bytes = fs::read(path).map_err(|error| io(path, &error))?;
        survey.file(path, *number, &bytes)?;
    }
    let (last, needed) = (survey.last_change(), synced.max(flushed.change));
    if last < needed {
        return Err(survey.corrupt(format!(
            "the log ends with change {last}, but change {needed} was synced; this file is damaged or cut, \
             or a later one is missing"
        )));
    }
    Ok(last)
}

/// The write-ahead logs in a directory, oldest first.
pub(super) fn wal_files(dir: &Path) -> Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).map_err(|error| io(dir, &error))? {
        let path = entry.map_err(|error| io(dir, &error))?.path();
        let number = path.file_stem().and_then(|stem| stem.to_str()).and_then(|stem| stem.parse().ok());
        if let Some(number) = number
            && path.extension().is_some_and(|extension| extension == "log")
        {
            files.push((number, path));
        }
    }
    files.sort_unstable();
    Ok(files)
}

fn io(path: &Path, error: &std::io::Error) -> Error {
    Error::Io { operation: "reading", path: path.to_owned(), message: error.to_string() }
}

/// Follows the intact batches.
struct Survey {
    /// The number of the last change in a table file.
    flushed: u64,
    /// The number of the last change in an intact batch.
    last: Option<u64>,
    /// The file and the offset at which the last intact batch ends.
    path: PathBuf,
    offset: u64,
}

impl Survey {
    fn new(first_file: &Path, flushed: u64) -> Self {
        Self { flushed, last: None, path: first_file.to_owned(), offset: 0 }
    }

    fn last_change(&self) -> u64 {
        self.last.unwrap_or(self.flushed)
    }

    /// Reads the next file.
    fn file(&mut self, path: &Path, number: u64, bytes: &[u8]) -> Result<()> {
        let mut batch: Option<WalBatch> = None;
        for fragment in Fragments::new(bytes, number) {
            let Fragment::Intact { first, last, payload } = fragment else {
                batch = None;
                continue;
            };
            if first {
                batch = Some(WalBatch::default());
            }
            // Otherwise this is the rest of a batch whose beginning is damaged.
            if let Some(batch) = &mut batch {
                batch.take(&bytes[payload.clone()]);
            }
            if let Some(batch) = batch.take_if(|_| last) {
                self.batch(path, &batch, payload.end as u64)?;
            }
        }
        Ok(())
    }

    /// Checks that no change is missing between the previous batch and this one, which ends at `end`.
    fn batch(&mut self, path: &Path, batch: &WalBatch, end: u64) -> Result<()> {
        // RocksDB writes an empty batch after a recovery.
        let Some(more) = batch.changes().checked_sub(1) else { return Ok(()) };
        let (first, expected) = (batch.first_change(), self.last_change().saturating_add(1));
        if first > expected {
            let next = path.display();
            return Err(
                self.corrupt(format!("change {expected} is missing; the next one, in {next}, is {first}"))
            );
        }
        let Some(last) = first.checked_add(more) else {
            return Err(
                self.corrupt(format!("change {first} and {more} more exceed the range of change numbers"))
            );
        };
        self.last = self.last.max(Some(last));
        path.clone_into(&mut self.path);
        self.offset = end;
        Ok(())
    }

    fn corrupt(&self, reason: String) -> Error {
        Error::Corrupt { path: self.path.clone(), offset: self.offset, reason }
    }
}

/// A batch that is assembled from its fragments; only its header is kept.
#[derive(Default)]
struct WalBatch {
    /// The first twelve bytes.
    header: Vec<u8>,
}

impl WalBatch {
    fn take(&mut self, payload: &[u8]) {
        let missing = 12 - self.header.len();
        self.header.extend_from_slice(&payload[..missing.min(payload.len())]);
    }

    fn first_change(&self) -> u64 {
        self.header.get(..8).map_or(0, |bytes| u64::from_le_bytes(bytes.try_into().expect("eight bytes")))
    }

    fn changes(&self) -> u64 {
        self.header
            .get(8..12)
            .map_or(0, |bytes| u32::from_le_bytes(bytes.try_into().expect("four bytes")).into())
    }
}

enum Fragment {
    Intact {
        first: bool,
        last: bool,
        payload: Range<usize>,
    },
    /// Bytes that are no valid fragment: the data has ended, or is damaged.
    Damaged,
}

/// The fragments of a file.
struct Fragments<'a> {
    bytes: &'a [u8],
    /// The lower half of the file's number, as in the fragment headers.
    number: [u8; 4],
    position: usize,
}

impl<'a> Fragments<'a> {
    fn new(bytes: &'a [u8], number: u64) -> Self {
        let low = number.to_le_bytes();
        Self { bytes, number: [low[0], low[1], low[2], low[3]], position: 0 }
    }

    /// The range of the payload according to the header at the current position; `None` if it does not fit
    /// into the block.
    fn payload(&self) -> Option<Range<usize>> {
        let header = self.bytes.get(self.position..self.position + HEADER)?;
        let length = usize::from(u16::from_le_bytes([header[4], header[5]]));
        let payload = self.position + HEADER..self.position + HEADER + length;
        let within_block = self.position % BLOCK + HEADER + length <= BLOCK;
        (within_block && payload.end <= self.bytes.len()).then_some(payload)
    }

    /// Reads the fragment at the current position; `None` if it is damaged.
    fn read(&self) -> Option<(u8, Range<usize>)> {
        let payload = self.payload()?;
        let header = &self.bytes[self.position..payload.start];
        let kind = header[6];
        if header[7..11] != self.number {
            return None;
        }
        let stored = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
        let sum = crc32c::crc32c(&self.bytes[self.position + 6..payload.end]);
        (mask(sum) == stored).then_some((kind, payload))
    }

    /// Moves to the next valid fragment in this block, or to the next block. The length in a damaged header
    /// cannot be trusted, so every offset is tried.
    fn skip_damage(&mut self) {
        static ZEROS: [u8; BLOCK] = [0; BLOCK];
        let end = (self.position + 1).next_multiple_of(BLOCK).min(self.bytes.len());
        if ZEROS.starts_with(&self.bytes[self.position..end]) {
            self.position = end;
        }
        while self.position < end {
            self.position += 1;
            let at = self.position + 7;
            if at < end && self.bytes[at] == self.number[0] && self.read().is_some() {
                return;
            }
        }
    }
}

/// RocksDB masks checksums so that checksums of data that contains checksums work.
fn mask(sum: u32) -> u32 {
    sum.rotate_right(15).wrapping_add(0xa282_ead8)
}

impl Iterator for Fragments<'_> {
    type Item = Fragment;

    fn next(&mut self) -> Option<Fragment> {
        loop {
            let left = BLOCK - self.position % BLOCK;
            if left < HEADER {
                self.position += left;
            }
            if self.position >= self.bytes.len() {
                return None;
            }
            let Some((kind, payload)) = self.read() else {
                self.skip_damage();
                return Some(Fragment::Damaged);
            };
            self.position = payload.end;
            match kind {
                5 => return Some(Fragment::Intact { first: true, last: true, payload }),
                6 => return Some(Fragment::Intact { first: true, last: false, payload }),
                7 => return Some(Fragment::Intact { first: false, last: false, payload }),
                8 => return Some(Fragment::Intact { first: false, last: true, payload }),
                // Other types describe the file and do not belong to a batch.
                _ => {}
            }
        }
    }
}
