//! The committed entries of a log.
//!
//! A follower also writes uncommitted entries, which another leader may replace: its entries then start at an
//! index that already exists. Committed entries are never replaced. So entries are held back until a hard
//! state shows that they are committed.

use std::collections::VecDeque;

use crate::{Entry, Place, Reader, Record, Result};

/// Iterates over the committed entries of a log in the order of their indices. After the last one, the
/// uncommitted entries are available.
#[derive(Debug)]
pub struct Log {
    reader: Reader,
    /// The index after which to start.
    after: u64,
    /// The index of the entry before `pending`.
    before: u64,
    /// Consecutive entries that may not be committed yet.
    pending: VecDeque<Entry>,
    /// The commit index of the last hard state.
    commit: u64,
}

impl Log {
    /// Reads the entries after `after`, which must be 0 or in the reader's first segment.
    #[must_use]
    pub const fn new(reader: Reader, after: u64) -> Self {
        Self { reader, after, before: after, pending: VecDeque::new(), commit: 0 }
    }

    /// Returns the next committed entry, or `None` if there are no more.
    ///
    /// # Errors
    /// The log cannot be read or is damaged, an entry is missing, or a committed entry is replaced.
    pub fn next_committed(&mut self) -> Result<Option<Entry>> {
        loop {
            if self.pending.front().is_some_and(|entry| entry.index <= self.commit) {
                self.before += 1;
                return Ok(self.pending.pop_front());
            }
            match self.reader.next_record()? {
                None => return Ok(None),
                Some(Record::Entry(entry)) => self.add(entry)?,
                Some(Record::HardState(state)) => self.commit = self.commit.max(state.commit),
                Some(Record::Metadata(_) | Record::Snapshot(_)) => {}
            }
        }
    }

    /// Returns the entries not known to be committed. They are complete once
    /// [`next_committed`](Self::next_committed) has returned `None`.
    #[must_use]
    pub fn into_uncommitted(self) -> Vec<Entry> {
        self.pending.into()
    }

    /// The highest commit index read so far.
    #[must_use]
    pub const fn commit(&self) -> u64 {
        self.commit
    }

    /// The position of the last record if it is incomplete; known once the end is reached.
    #[must_use]
    pub const fn torn(&self) -> Option<&Place> {
        self.reader.torn()
    }

    /// The number of bytes read so far.
    #[must_use]
    pub const fn bytes_read(&self) -> u64 {
        self.reader.bytes_read()
    }

    fn add(&mut self, entry: Entry) -> Result<()> {
        if entry.index <= self.before {
            if self.before > self.after {
                let detail = format!("entry {} is replaced although it was committed", entry.index);
                return Err(self.reader.corrupt(detail));
            }
            // The caller did not request this entry, but it also replaces all entries after it.
            self.pending.clear();
            return Ok(());
        }
        let place = usize::try_from(entry.index - self.before - 1).unwrap_or(usize::MAX);
        if place > self.pending.len() {
            let last = self.before + self.pending.len() as u64;
            let detail = format!("entry {} follows entry {last}", entry.index);
            return Err(self.reader.corrupt(detail));
        }
        self.pending.truncate(place);
        self.pending.push_back(entry);
        Ok(())
    }
}
