//! The last deletes, with which the current index can count the keys of an old revision.
//!
//! A key was live at revision R if the current index has it with a creation up to R, or if a delete after R ended a life
//! that began by R. The lives of a key do not overlap, so no key counts twice:
//!
//! ```text
//!                     R                now
//! a    created ───────┼─────────────────┤    in the index
//! b    created ───────┼── deleted            in this list
//! b                   │      created ───┤    too young
//! ```
//!
//! The list is in chunks. A reader takes the lock only to clone their references, so the writer never waits for a count.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use crate::options::Span;

/// The memory of the list, unless the caller [sets less](RecentDeletes::resize). It holds about 50,000 keys of 60 bytes.
pub(crate) const BYTES_MAX: usize = 4 << 20;
/// The list forgets this much at once. The writer copies the last chunk if a reader has it.
const CHUNK_BYTES: usize = 32 << 10;

/// Deletes in the order of their revisions.
pub(crate) struct RecentDeletes {
    /// The list has each published delete after this revision, and may have earlier ones. It only grows.
    complete_after: i64,
    /// No chunk is empty.
    chunks: VecDeque<Arc<DeleteChunk>>,
    bytes_max: usize,
}

#[derive(Clone, Default)]
struct DeleteChunk {
    lives: Vec<Life>,
    keys: Vec<u8>,
}

/// A key from its creation to its delete.
#[derive(Clone)]
struct Life {
    /// The position in the keys of the chunk.
    key: std::ops::Range<usize>,
    created: i64,
    deleted: i64,
}

/// All deletes after a revision that were published when this was taken.
pub(crate) struct LaterDeletes {
    revision: i64,
    chunks: Vec<Arc<DeleteChunk>>,
}

impl RecentDeletes {
    /// The list of a keyspace that has no delete after this revision.
    pub(crate) fn new(complete_after: i64) -> Self {
        Self { complete_after, chunks: VecDeque::new(), bytes_max: BYTES_MAX }
    }

    /// Adds a delete that is not earlier than any other.
    pub(crate) fn push(&mut self, key: &[u8], created: i64, deleted: i64) {
        if deleted <= self.complete_after {
            return;
        }
        if self.chunks.back().is_none_or(|last| last.is_full()) {
            self.chunks.push_back(Arc::default());
        }
        let last = Arc::make_mut(self.chunks.back_mut().expect("there is a chunk"));
        let bytes_before = last.memory_bytes();
        last.push(key, created, deleted);
        if last.memory_bytes() > bytes_before {
            self.trim();
        }
    }

    /// Gives up the revisions before this one. The deletes up to it may be missing from now on.
    pub(crate) fn forget_through(&mut self, revision: i64) {
        self.complete_after = self.complete_after.max(revision);
        while self.chunks.front().is_some_and(|first| first.last_delete() <= self.complete_after) {
            self.chunks.pop_front();
        }
    }

    /// `None` if the list does not reach back to the revision.
    pub(crate) fn after(&self, revision: i64) -> Option<LaterDeletes> {
        if revision < self.complete_after {
            return None;
        }
        let first = self.chunks.partition_point(|chunk| chunk.last_delete() <= revision);
        Some(LaterDeletes { revision, chunks: self.chunks.range(first..).cloned().collect() })
    }

    pub(crate) fn resize(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        self.trim();
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.memory_bytes()).sum()
    }

    fn trim(&mut self) {
        while self.memory_bytes() > self.bytes_max {
            self.forget_through(self.chunks[0].last_delete());
        }
    }
}

/// Prints no keys, because the `Debug` output of readers and stores includes this.
impl fmt::Debug for RecentDeletes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecentDeletes").field("complete_after", &self.complete_after).finish_non_exhaustive()
    }
}

impl DeleteChunk {
    fn push(&mut self, key: &[u8], created: i64, deleted: i64) {
        let start = self.keys.len();
        self.keys.extend_from_slice(key);
        self.lives.push(Life { key: start..self.keys.len(), created, deleted });
        if self.is_full() {
            self.keys.shrink_to_fit();
            self.lives.shrink_to_fit();
        }
    }

    fn is_full(&self) -> bool {
        self.keys.len() + self.lives.len() * size_of::<Life>() >= CHUNK_BYTES
    }

    fn last_delete(&self) -> i64 {
        self.lives.last().expect("no chunk is empty").deleted
    }

    fn memory_bytes(&self) -> usize {
        self.keys.capacity() + self.lives.capacity() * size_of::<Life>()
    }
}

impl LaterDeletes {
    /// The number of deletes that a [count](Self::count) visits.
    pub(crate) fn len(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.lives.len()).sum()
    }

    /// The number of keys in a span that were live at the revision, and were deleted up to revision `now`.
    pub(crate) fn count(&self, span: Span<'_>, now: i64) -> usize {
        let counts =
            |life: &&Life| life.created <= self.revision && (self.revision + 1..=now).contains(&life.deleted);
        let in_chunk = |chunk: &Arc<DeleteChunk>| {
            let lives = chunk.lives.iter().filter(counts);
            lives.filter(|life| span.contains(&chunk.keys[life.key.clone()])).count()
        };
        self.chunks.iter().map(in_chunk).sum()
    }
}

#[cfg(test)]
mod tests;
