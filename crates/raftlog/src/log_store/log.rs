//! The state of the log in memory: its positions and its recent entries.
//!
//! Changes by openraft take effect here at once, and on disk later in the same order.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::application::LogId;
use crate::types::{LogEntry, Vote};

/// The data of a smaller entry is copied. Data from another member is a slice of a receive buffer of at least this
/// size, and would keep that whole buffer in memory without counting it.
const COPIED_BYTES: usize = 8 * 1024;

#[derive(Debug, Default)]
pub(crate) struct Log {
    /// The last vote, or `None` if the member never voted.
    pub(crate) vote: Option<Vote>,
    /// The last position that is known to be committed.
    pub(crate) committed: Option<LogId>,
    /// The position up to which the state of the application is durable.
    pub(crate) flushed: Option<LogId>,
    /// The last purged entry; `None` if nothing was purged.
    pub(crate) purged: Option<LogId>,
    /// The last entry, even if it was purged.
    pub(crate) last: Option<LogId>,
    /// The index of the first entry that was not purged. It may not exist yet.
    pub(crate) start: u64,
    /// The newest entries, without gaps up to `last`. Entries are removed from the front once they are
    /// durable.
    recent: VecDeque<LogEntry>,
    /// The total size of the recent entries.
    recent_bytes: usize,
}

impl Log {
    /// Advances the commit position. A sole voter knows it earlier than openraft, whose value may then be
    /// lower.
    pub(crate) fn commit(&mut self, position: Option<LogId>) {
        self.committed = self.committed.max(position);
    }

    /// The index after the last entry.
    pub(crate) fn end(&self) -> u64 {
        self.last.map_or(self.start, |last| last.index + 1)
    }

    /// The index of the first entry in memory.
    pub(crate) fn recent_start(&self) -> u64 {
        self.end() - self.recent.len() as u64
    }

    pub(crate) fn recent_bytes(&self) -> usize {
        self.recent_bytes
    }

    /// Appends an entry. On error, returns the expected index.
    pub(crate) fn push(&mut self, mut entry: LogEntry) -> Result<(), u64> {
        if self.last.is_none() {
            self.start = entry.index;
        } else if entry.index != self.end() {
            return Err(self.end());
        }
        self.last = Some(entry.position());
        if entry.payload.data.0.len() < COPIED_BYTES {
            entry.payload.data.0 = Bytes::copy_from_slice(&entry.payload.data.0);
        }
        self.recent_bytes += entry.size();
        self.recent.push_back(entry);
        Ok(())
    }

    /// Removes entries from the front until at most `limit` bytes are in memory. Keeps all entries from
    /// `durable` on.
    pub(crate) fn evict(&mut self, limit: usize, durable: u64) {
        while self.recent_bytes > limit && self.recent.front().is_some_and(|entry| entry.index < durable) {
            self.pop_front();
        }
    }

    /// Removes all entries after `last`.
    pub(crate) fn truncate_after(&mut self, last: Option<LogId>) {
        let end = last.map_or(0, |last| last.index + 1).max(self.start);
        while self.recent.back().is_some_and(|entry| entry.index >= end) {
            let entry = self.recent.pop_back().expect("`back` returned an entry");
            self.recent_bytes -= entry.size();
        }
        if self.end() > end {
            self.last = last.max(self.purged);
        }
    }

    /// Removes the entries up to and including `upto`, which may be after the end of the log.
    pub(crate) fn purge(&mut self, upto: LogId) {
        if self.purged >= Some(upto) {
            return;
        }
        while self.recent.front().is_some_and(|entry| entry.index <= upto.index) {
            self.pop_front();
        }
        self.purged = Some(upto);
        self.start = self.start.max(upto.index + 1);
        if self.last.is_none_or(|last| last.index < upto.index) {
            self.last = Some(upto);
        }
    }

    /// The entries in memory from `from` to `to`, up to `limit` bytes in total, but at least one if there is
    /// any.
    pub(crate) fn recent(&self, from: u64, to: u64, limit: usize) -> Vec<LogEntry> {
        let skip =
            usize::try_from(from - self.recent_start()).expect("the difference is less than the length");
        let mut bytes = 0;
        let fits = |entry: &&LogEntry| {
            let first = bytes == 0;
            bytes += entry.size();
            first || bytes <= limit
        };
        self.recent.range(skip..).take_while(|entry| entry.index < to).take_while(fits).cloned().collect()
    }

    fn pop_front(&mut self) {
        if let Some(entry) = self.recent.pop_front() {
            self.recent_bytes -= entry.size();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{CommittedLeaderId, Data, Payload};

    /// Regression: each forwarded write of a hundred bytes kept 8 KiB in the memory of the leader.
    #[test]
    fn a_small_entry_does_not_keep_its_receive_buffer() {
        let mut log = Log::default();
        let buffer = Bytes::from(vec![7; COPIED_BYTES]);
        let payload = Payload { data: Data(buffer.slice(..100)), membership: None };
        log.push(LogEntry { leader: CommittedLeaderId::new(1), index: 0, payload, is_outline: false })
            .unwrap();
        assert!(buffer.is_unique());
        assert_eq!(log.recent(0, 1, 0)[0].payload.data.0, buffer[..100]);
    }
}
