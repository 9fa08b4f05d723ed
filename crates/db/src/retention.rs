//! Decides when old history is compacted.

use mvcc::{HistorySize, WriteTxn};

use crate::Result;
use crate::storage::COMPACTION_STEP;

/// The settings of the builder.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HistoryLimits {
    pub(crate) revisions: i64,
    pub(crate) bytes: Option<u64>,
}

pub(crate) struct Retention {
    limits: HistoryLimits,
    /// Stays empty without a limit in bytes.
    size: HistorySize,
}

impl Retention {
    pub(crate) fn new(limits: HistoryLimits, batch: &WriteTxn<'_>) -> Result<Self> {
        let size = limits.bytes.map(|_| HistorySize::count(batch, b"")).transpose()?;
        Ok(Self { limits, size: size.unwrap_or_default() })
    }

    /// Counts a batch that follows this revision.
    pub(crate) fn count(&mut self, batch: &WriteTxn<'_>, after: i64) {
        if self.limits.bytes.is_some() {
            batch.for_each_growth(after, |growth| self.size.grow(growth.revision, growth.bytes));
            self.size.compact(batch.compact_revision());
        }
    }

    /// The revision to compact at, if a compaction is due. Each one removes a good part, unless space is short.
    pub(crate) fn due(&self, revision: i64, compacted: i64, is_short: bool) -> Option<i64> {
        let step = if is_short { 1 } else { i64::from(COMPACTION_STEP) };
        let by_count = Some(revision - self.limits.revisions).filter(|oldest| *oldest >= compacted + step);
        let exceeded = self.limits.bytes.filter(|limit| self.size.bytes() > *limit);
        by_count.max(exceeded.and_then(|limit| self.size.compaction_for(limit - limit / 8)))
    }
}
