//! Follows the [size of the history](crate::space) from revision to revision.

use std::collections::VecDeque;

use crate::{Result, WriteTxn};

/// The size of the history of one prefix.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct HistorySize {
    bytes: u64,
    /// The revisions after the compacted one that added to the history, in ascending order, each with its bytes.
    /// With them a compaction reads nothing.
    growth: VecDeque<(i64, u64)>,
}

impl HistorySize {
    /// Counts the history of a prefix. This reads an index entry for each of its changes.
    pub fn count(txn: &WriteTxn<'_>, prefix: &[u8]) -> Result<Self> {
        let mut growth = Vec::new();
        txn.history(prefix, |grown| growth.push((grown.revision, grown.bytes)))?;
        growth.sort_unstable();
        let mut size = Self::default();
        for (revision, bytes) in growth {
            size.grow(revision, bytes);
        }
        Ok(size)
    }

    /// The size of the history.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The first revision whose compaction leaves at most `bytes_max`; `None` if the history fits already.
    pub fn compaction_for(&self, bytes_max: u64) -> Option<i64> {
        let mut left = self.bytes;
        let freed = self.growth.iter().take_while(|(_, bytes)| {
            let is_over = left > bytes_max;
            left -= bytes;
            is_over
        });
        freed.last().map(|(revision, _)| *revision)
    }

    /// Adds what the latest revision has made history.
    pub fn grow(&mut self, revision: i64, bytes: u64) {
        self.bytes += bytes;
        match self.growth.back_mut() {
            Some((last, sum)) if *last == revision => *sum += bytes,
            _ => self.growth.push_back((revision, bytes)),
        }
    }

    /// Removes what a compaction at this revision frees.
    pub fn compact(&mut self, revision: i64) {
        let freed = self.growth.partition_point(|(at, _)| *at <= revision);
        self.bytes -= self.growth.drain(..freed).map(|(_, bytes)| bytes).sum::<u64>();
        self.growth.shrink_to(2 * self.growth.len());
    }
}
