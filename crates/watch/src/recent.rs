//! The revisions that were published while reads were running.
//!
//! A read returns the history up to its start. Without the revisions since then, a watcher on a busy member would need
//! one read after another, and never be synced.

use std::collections::VecDeque;

use mvcc::Changes;

/// The memory of a change besides its key-value pair.
const CHANGE_BYTES: usize = 160;

/// Consecutive revisions, which end with the published one.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    history: VecDeque<Changes>,
    bytes: usize,
}

impl Recent {
    /// Adds the next revision, and drops the oldest ones beyond `bytes_max`.
    pub(crate) fn push(&mut self, changes: &Changes, bytes_max: usize) {
        if weight(changes) > bytes_max {
            return self.clear();
        }
        self.bytes += weight(changes);
        self.history.push_back(changes.clone());
        while self.bytes > bytes_max {
            self.bytes -= self.history.pop_front().as_ref().map_or(0, weight);
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn first(&self) -> Option<i64> {
        self.history.front().map(|changes| changes.main)
    }

    /// The revisions from this one on.
    pub(crate) fn since(&mut self, revision: i64) -> &[Changes] {
        let history = self.history.make_contiguous();
        &history[history.partition_point(|changes| changes.main < revision)..]
    }
}

fn weight(changes: &Changes) -> usize {
    changes.changes.iter().map(|change| CHANGE_BYTES + change.kv.len()).sum()
}
