//! Counts the keys of an old revision, from the current index and the [recent deletes](crate::recent_deletes).
//!
//! Each page of a range states the number of keys up to its end. Without a [pinned](crate::pins) index that
//! visits each key, so all pages together would take quadratic time. But an old revision never changes: a later
//! page subtracts the keys that lie between an earlier page and itself. The pages need not be adjacent, because
//! a client may send them to the members in turns.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::options::Span;
use crate::view::Shared;
use crate::{Result, range};

/// The maximum number of clients whose last count is kept.
const COUNTS_MAX: usize = 32;
/// A count visits about this many recent deletes in the time that a scan of the disk needs to begin.
const DELETES_PER_SEEK: usize = 2048;
/// The same for each step of a scan to the next key.
const DELETES_PER_STEP: usize = 64;

/// The last counts, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Counts(VecDeque<Count>);

/// The number of keys in a range at a revision.
#[derive(Debug)]
struct Count {
    key: Bytes,
    range_end: Vec<u8>,
    revision: i64,
    keys: usize,
}

impl Counts {
    /// Removes the count of the smallest range that has the same end as this one and contains it.
    fn take(&mut self, key: &[u8], range_end: &[u8], revision: i64) -> Option<Count> {
        let fits =
            |count: &Count| count.revision == revision && count.range_end == range_end && *count.key <= *key;
        let (at, _) =
            self.0.iter().enumerate().filter(|(_, count)| fits(count)).max_by_key(|(_, count)| &count.key)?;
        self.0.remove(at)
    }

    fn push(&mut self, count: Count) {
        if self.0.len() == COUNTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(count);
    }
}

impl Shared {
    /// The number of keys in a span at an old revision. `None` if the recent deletes do not reach back that far, or if a
    /// scan of the span is cheaper.
    pub(crate) fn count_in_memory(&self, span: Span<'_>, revision: i64) -> Option<usize> {
        // The writer adds its deletes before it stores its view, so the list has all deletes of this view.
        let view = self.view.load();
        let deletes = self.deletes.lock().after(revision)?;
        let ranks = range::ranks(&view.tree, span);
        if deletes.len() > DELETES_PER_SEEK + DELETES_PER_STEP * ranks.len() {
            return None;
        }
        let live = view.tree.iter(ranks.start).take(ranks.len());
        let survivors = live.filter(|item| item.meta().create_revision <= revision).count();
        Some(survivors + deletes.count(span, view.revision))
    }

    /// The number of keys from `key`, which is before `range_end`, up to that end at an old revision.
    pub(crate) fn count_rest(&self, key: &Bytes, range_end: &[u8], revision: i64) -> Result<usize> {
        let earlier = self.counts.lock().take(key, range_end, revision);
        let keys = match earlier {
            Some(earlier) => earlier.keys - self.count_at(Span::Between(&earlier.key, key), revision)?,
            None => self.count_at(Span::new(key, range_end), revision)?,
        };
        self.counts.lock().push(Count { key: key.clone(), range_end: range_end.to_vec(), revision, keys });
        Ok(keys)
    }
}
