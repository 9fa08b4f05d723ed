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
//! A value of a client may look like a batch, so only batches with the [mark](super::mark) count. The files of versions
//! without marks are judged by the positions and the numbers of their batches; see [`Origin`].

pub(super) mod fragments;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod imitations;

use std::fs;
use std::path::{Path, PathBuf};

use self::fragments::{Fragment, Fragments, Wanted};
pub(super) use self::imitations::Imitations;
use super::mark::{HEAD, Mark};
use crate::error::{Error, Result};

/// What RocksDB has moved from write-ahead logs to table files.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Flushed {
    /// The number of the last change in a table file.
    pub(super) change: u64,
    /// Write-ahead logs with lower numbers only wait to be recycled, and may be incomplete.
    pub(super) first_file: u64,
}

/// Reads the write-ahead logs in a directory. Returns the number of the last change, and what RocksDB must not read.
///
/// # Errors
///
/// Fails if a change is missing before the last one, or before the change `synced`.
pub(super) fn survey(dir: &Path, flushed: Flushed, synced: u64, mark: Mark) -> Result<(u64, Imitations)> {
    let mut files = wal_files(dir)?;
    files.retain(|(number, _)| *number >= flushed.first_file);
    // RocksDB creates the next file before it gives up the previous one.
    let Some((_, first)) = files.first() else {
        let reason = "the write-ahead log (NUMBER.log) is missing".to_owned();
        return Err(Error::Damaged { path: dir.to_owned(), reason });
    };
    let mut survey = Survey::new(first, flushed.change, synced, mark);
    for (number, path) in &files {
        let bytes = fs::read(path).map_err(|error| io(path, &error))?;
        survey.file(path, *number, &bytes)?;
    }
    let last = survey.last_change();
    let needed = synced.max(flushed.change);
    if last < needed {
        return Err(survey.corrupt(format!(
            "the log ends with change {last}, but change {needed} was synced; this file is damaged or cut, \
             or a later one is missing"
        )));
    }
    Ok((last, survey.imitations))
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

/// Which version has written a file. Its first batch shows that, because each start begins a new file.
#[derive(Clone, Copy)]
enum Origin {
    /// No batch with changes has been read.
    Unknown,
    Marked,
    /// A batch counts if it follows the previous one with the change `next`. After damage, reading resumes with the next
    /// block, and `SYNCED` reveals a loss within the last block. Without `SYNCED` every offset is tried, unless the file
    /// has remains.
    Unmarked {
        next: u64,
    },
}

/// Follows the intact batches.
struct Survey {
    mark: Mark,
    lacks_synced: bool,
    imitations: Imitations,
    /// The number of the last change in a table file.
    flushed: u64,
    /// The number of the last change in an intact batch.
    last: Option<u64>,
    /// The file and the offset at which the last intact batch ends.
    path: PathBuf,
    offset: u64,
}

impl Survey {
    fn new(first_file: &Path, flushed: u64, synced: u64, mark: Mark) -> Self {
        Self {
            mark,
            lacks_synced: synced == 0,
            imitations: Imitations::default(),
            flushed,
            last: None,
            path: first_file.to_owned(),
            offset: 0,
        }
    }

    fn last_change(&self) -> u64 {
        self.last.unwrap_or(self.flushed)
    }

    /// Reads the next file.
    fn file(&mut self, path: &Path, number: u64, bytes: &[u8]) -> Result<()> {
        let mut fragments = Fragments::new(bytes, number);
        let mark = self.mark;
        let tries_all = self.lacks_synced && !fragments.has_remains();
        let wanted = |origin| match origin {
            Origin::Unknown | Origin::Unmarked { .. } if tries_all => Wanted::Anything,
            Origin::Unknown | Origin::Marked => Wanted::Marked(mark),
            Origin::Unmarked { .. } => Wanted::Nothing,
        };
        let mut origin = Origin::Unknown;
        let mut after_damage = false;
        let mut end = 0;
        let mut batch: Option<WalBatch> = None;
        while let Some(fragment) = fragments.next(wanted(origin)) {
            let Fragment::Intact { first, last, payload } = fragment else {
                batch = None;
                after_damage = true;
                continue;
            };
            if first {
                batch = Some(WalBatch::default());
            }
            // Otherwise this is the rest of a batch whose beginning is damaged.
            if let Some(batch) = &mut batch {
                batch.take(&bytes[payload.clone()]);
            }
            let Some(batch) = batch.take_if(|_| last) else { continue };
            origin = match origin {
                _ if mark.is_on(&batch.header) => Origin::Marked,
                Origin::Marked => continue,
                Origin::Unknown if after_damage && !self.lacks_synced => continue,
                Origin::Unknown if batch.changes() == 0 => Origin::Unknown,
                Origin::Unmarked { next } if !after_damage && batch.first_change() != next => break,
                _ => Origin::Unmarked { next: batch.first_change().saturating_add(batch.changes()) },
            };
            end = payload.end;
            self.batch(path, &batch, end as u64)?;
        }
        if fragments.misleads_rocksdb(end, mark) {
            self.imitations.0.insert(path.to_owned(), end as u64);
        }
        Ok(())
    }

    /// Checks that no change is missing between the previous batch and this one, which ends at `end`.
    fn batch(&mut self, path: &Path, batch: &WalBatch, end: u64) -> Result<()> {
        // RocksDB writes an empty batch after a recovery.
        let Some(more) = batch.changes().checked_sub(1) else { return Ok(()) };
        let first = batch.first_change();
        let expected = self.last_change().saturating_add(1);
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
    /// The first [`HEAD`] bytes.
    header: Vec<u8>,
}

impl WalBatch {
    fn take(&mut self, payload: &[u8]) {
        let missing = HEAD - self.header.len();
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
