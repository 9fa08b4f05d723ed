//! Writes the [journal].

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use backend::WriteTx;
use host::Host;

use super::journal::{self, FIRST_RECORD, FORMAT, JOURNAL_BYTES, Mark, RECEIPT};

#[derive(Debug)]
pub(super) struct JournalFile {
    file: File,
    len: u64,
    /// The offset of the next record.
    end: u64,
    pub(super) mark: Mark,
    /// The number of the last commit.
    pub(super) last: u64,
}

impl JournalFile {
    pub(super) fn create(path: &Path) -> io::Result<()> {
        let temporary = path.with_extension("tmp");
        let mut bytes = vec![0; JOURNAL_BYTES];
        // Recovery searches for the first byte of the mark, which must differ from the zeros.
        bytes[..16].copy_from_slice(&[FORMAT, &(Host::REAL.random() | (1 << 63)).to_be_bytes()].concat());
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
        // After one large write the kernel may cache the file in large pieces, and sync a whole piece for each record.
        let written = bytes.chunks(FIRST_RECORD).try_for_each(|page| file.write_all(page));
        written
            .and_then(|()| durable::publish(&file, &temporary, path))
            .inspect_err(|_| drop(fs::remove_file(&temporary)))
    }

    /// Continues a journal after the commit `last`, at the offset `end`.
    pub(super) fn open(path: &Path, mark: Mark, last: u64, end: usize) -> io::Result<Self> {
        let file = File::options().write(true).open(path)?;
        // A killed process may have written its last record without syncing it.
        file.sync_data()?;
        Ok(Self { len: file.metadata()?.len(), file, end: end as u64, mark, last })
    }

    /// Makes a commit durable.
    pub(super) fn append(&mut self, tx: &WriteTx) -> io::Result<()> {
        let record = journal::encode(self.mark, self.last + 1, tx);
        self.file.write_all_at(&record, self.end)?;
        self.file.sync_data()?;
        self.last += 1;
        self.end += record.len() as u64;
        self.len = self.len.max(self.end);
        self.file.write_all_at(&journal::receipt(self.mark, self.last), RECEIPT as u64)
    }

    /// The space for further records.
    pub(super) fn room(&self) -> u64 {
        self.len - self.end
    }

    pub(super) fn is_empty(&self) -> bool {
        self.end == FIRST_RECORD as u64
    }

    /// Lets the next records overwrite the present ones, whose commits must be flushed.
    pub(super) fn rewind(&mut self) {
        self.end = FIRST_RECORD as u64;
    }

    /// Adds at least this much room, or none.
    pub(super) fn grow(&mut self, bytes: u64) -> io::Result<()> {
        let len = self.len + bytes.next_multiple_of(FIRST_RECORD as u64);
        let written = (self.len..len)
            .step_by(FIRST_RECORD)
            .try_for_each(|at| self.file.write_all_at(&[0; FIRST_RECORD], at));
        written.or_else(|error| self.file.set_len(self.len).and(Err(error)))?;
        self.len = len;
        Ok(())
    }

    pub(super) fn has_grown(&self) -> bool {
        self.len > JOURNAL_BYTES as u64
    }

    /// Returns to the usual size, unless records are in the way.
    pub(super) fn shrink(&mut self) -> io::Result<()> {
        if self.has_grown() && self.is_empty() {
            self.len = JOURNAL_BYTES as u64;
            self.file.set_len(self.len)?;
        }
        Ok(())
    }
}
