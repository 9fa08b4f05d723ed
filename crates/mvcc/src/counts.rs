//! Counts the rest of a range for clients that read an old revision in pages.
//!
//! Each page states the number of keys up to the end of the range. Without a [pinned](crate::pins) index that
//! takes a scan, so all pages together would take quadratic time. But an old revision never changes: a later
//! page subtracts the keys that lie between an earlier page and itself. The pages need not be adjacent, because
//! a client may send them to the members in turns. The first count takes the current index and undoes the changes since,
//! if they are few.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::history::corrupt_record;
use crate::key_value::KeyValue;
use crate::options::Span;
use crate::view::Shared;
use crate::{Result, Revision, compaction, range};

/// The maximum number of clients whose last count is kept.
const COUNTS_MAX: usize = 32;
/// A scan reads this many bytes of a value in the time of one step to the next record.
const BYTES_PER_STEP: usize = 256;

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
    /// The number of keys in a span at an old revision; `None` if a scan of the span is cheaper.
    pub(crate) fn count_by_changes(&self, span: Span<'_>, revision: i64) -> Result<Option<usize>> {
        let view = self.view.load();
        let keys = range::ranks(&view.tree, span).len();
        let now = view.revision;
        drop(view);
        if usize::try_from(now - revision).is_ok_and(|requests| requests >= keys) {
            return Ok(None);
        }
        let mut steps = 0;
        let mut created = 0;
        let mut deleted = 0;
        let rest =
            compaction::scan(self, Revision::new(revision + 1, 0), now, usize::MAX, |_, record, place| {
                let kv = KeyValue::decode(record.kv).ok_or_else(|| corrupt_record(place))?;
                let is_inside = match span {
                    Span::One(key) => kv.key == key,
                    Span::From(key) => kv.key >= key,
                    Span::Between(key, end) => (key..end).contains(&kv.key),
                };
                created += usize::from(is_inside && kv.version == 1);
                deleted += usize::from(is_inside && record.tombstone);
                steps += 1 + record.kv.len() / BYTES_PER_STEP;
                Ok(steps <= keys)
            })?;
        self.check_compacted(revision)?;
        Ok((keys + deleted).checked_sub(created).filter(|_| rest.is_none()))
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
