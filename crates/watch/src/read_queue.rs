//! The unsynced watchers that wait for a read of the store.
//!
//! There is a queue for each kind of read, and each queue has its own number of running reads. So a watcher that lacks
//! a few events never waits behind those that replay a long history, or that need previous values from the disk.
//!
//! A queue serves its watchers in rounds, by their next revision. So a watcher waits for one chunk of each other watcher
//! at most:
//!
//! ```text
//! next revisions:     3 3 3 7      5000                 published: 5100, chunks of 1000
//! 1st round: 3..1002      read once for four watchers, which then need 1003
//!            5000..5100   one watcher is synced
//! 2nd round: 1003..2002
//! ```

use std::collections::BTreeSet;
use std::ops::{Index, IndexMut, RangeInclusive};

/// The kind of read that a watcher needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Need {
    /// Whether its next revision must be read [in parts](crate::large_revision).
    pub(crate) is_large: bool,
    /// Whether it needs a previous value of that revision which is not in memory.
    pub(crate) is_cold: bool,
    /// Whether it is [replaying](crate::watcher::Watcher::is_replaying). Large reads take too much memory to have further
    /// queues for that.
    pub(crate) is_replay: bool,
}

impl Need {
    pub(crate) const HISTORY: Self = Self { is_large: false, is_cold: false, is_replay: false };
    pub(crate) const VALUES: Self = Self { is_cold: true, ..Self::HISTORY };
    pub(crate) const ALL: [Self; 6] = [
        Self::HISTORY,
        Self::VALUES,
        Self { is_replay: true, ..Self::HISTORY },
        Self { is_replay: true, ..Self::VALUES },
        Self { is_large: true, ..Self::HISTORY },
        Self { is_large: true, ..Self::VALUES },
    ];

    fn index(self) -> usize {
        Self::ALL.iter().position(|need| *need == self).expect("no large read is a replay")
    }
}

/// The watchers with one need, as pairs of the next revision and the watcher.
#[derive(Debug, Default)]
pub(crate) struct ReadQueue {
    round: BTreeSet<(i64, usize)>,
    next_round: BTreeSet<(i64, usize)>,
    /// The number of reads that have started and not finished.
    pub(crate) running: usize,
}

impl ReadQueue {
    pub(crate) fn insert(&mut self, next: i64, watcher: usize) {
        self.next_round.insert((next, watcher));
    }

    pub(crate) fn remove(&mut self, next: i64, watcher: usize) {
        self.round.remove(&(next, watcher));
        self.next_round.remove(&(next, watcher));
    }

    /// The watcher whose turn it is.
    pub(crate) fn first(&mut self) -> Option<(i64, usize)> {
        if self.round.is_empty() {
            std::mem::swap(&mut self.round, &mut self.next_round);
        }
        self.round.first().copied()
    }

    /// The watchers whose next revision is one of these, in order.
    pub(crate) fn within(&self, revisions: RangeInclusive<i64>) -> Vec<(i64, usize)> {
        if revisions.is_empty() {
            return Vec::new();
        }
        let range = (*revisions.start(), 0)..=(*revisions.end(), usize::MAX);
        let mut watchers =
            Vec::from_iter(self.round.range(range.clone()).chain(self.next_round.range(range)).copied());
        watchers.sort_unstable();
        watchers
    }

    /// Like [`within`](Self::within), and removes them.
    pub(crate) fn take(&mut self, revisions: RangeInclusive<i64>) -> Vec<(i64, usize)> {
        let watchers = self.within(revisions);
        watchers.iter().for_each(|(next, watcher)| self.remove(*next, *watcher));
        watchers
    }
}

/// The queue of each [`Need`].
#[derive(Debug, Default)]
pub(crate) struct ReadQueues([ReadQueue; Need::ALL.len()]);

impl ReadQueues {
    /// The number of watchers in all queues.
    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|queue| queue.round.len() + queue.next_round.len()).sum()
    }

    /// Removes the watchers that any chunk with these revisions can serve, and returns them in order.
    pub(crate) fn take_served_by(&mut self, revisions: &RangeInclusive<i64>) -> Vec<(i64, usize)> {
        let needs = Need::ALL.into_iter().filter(|need| !need.is_large && !need.is_cold);
        let mut watchers = Vec::from_iter(needs.flat_map(|need| self[need].take(revisions.clone())));
        watchers.sort_unstable();
        watchers
    }
}

impl Index<Need> for ReadQueues {
    type Output = ReadQueue;

    fn index(&self, need: Need) -> &ReadQueue {
        &self.0[need.index()]
    }
}

impl IndexMut<Need> for ReadQueues {
    fn index_mut(&mut self, need: Need) -> &mut ReadQueue {
        &mut self.0[need.index()]
    }
}
