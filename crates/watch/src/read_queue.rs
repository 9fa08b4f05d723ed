//! The unsynced watchers that wait for a read of the store.
//!
//! There is a queue for each kind of read, and each queue has its own number of running reads. So a watcher that lacks
//! a few events never waits behind those that replay a long history, or that need previous values from the disk. The queues
//! for previous values are further divided by [density](crate::density). They share one number of reads, but each may
//! always run one.
//!
//! Watchers at different revisions need the same history later on. So the oldest watcher of a queue gets two reads in three:
//! it overtakes the others, and shares its chunks with them from then on. Without that, each would read the rest of the
//! history by itself.
//!
//! The third read goes to the watchers in rounds, by their next revision, so a watcher waits for three reads per other
//! watcher at most:
//!
//! ```text
//! next revisions:   3 3 3 7      3500     5000                published: 5100, chunks of 1000
//! oldest:   3..1002, 1003..2002        read once for four watchers
//! round:    3500..4499
//! oldest:   2003..3002, 3003..4002
//! round:    5000..5100                 one watcher is synced
//! oldest:   4003..5002, 5003..5100     five watchers are synced
//! ```

use std::collections::BTreeSet;
use std::ops::{Index, IndexMut, RangeInclusive};

use mvcc::Changes;

use crate::density::Density;
use crate::scan::{History, RecentScans};

/// The reads of the oldest watcher between two reads of a round.
const LEAD_MAX: u8 = 2;

/// The kind of read that a watcher needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Need {
    /// Whether its next revision must be read [in parts](crate::large_revision).
    pub(crate) is_large: bool,
    /// Whether its read also fetches previous values, because one is not in memory, or is not expected to be.
    pub(crate) is_cold: bool,
    /// Whether it is [replaying](crate::watcher::Watcher::is_replaying). Large reads take too much memory to have further
    /// queues for that.
    pub(crate) is_replay: bool,
    /// The density divides only the cold reads that are not large.
    pub(crate) density: Density,
}

impl Need {
    pub(crate) const HISTORY: Self =
        Self { is_large: false, is_cold: false, is_replay: false, density: Density::Sparse };
    pub(crate) const VALUES: Self = Self { is_cold: true, ..Self::HISTORY };
    pub(crate) const REPLAY: Self = Self { is_replay: true, ..Self::HISTORY };
    pub(crate) const ALL: [Self; 11] = [
        Self::HISTORY,
        Self::VALUES,
        Self::values(Density::Medium),
        Self::values(Density::Dense),
        Self::REPLAY,
        Self { is_replay: true, ..Self::values(Density::Rare) },
        Self { is_replay: true, ..Self::VALUES },
        Self { is_replay: true, ..Self::values(Density::Medium) },
        Self { is_replay: true, ..Self::values(Density::Dense) },
        Self { is_large: true, ..Self::HISTORY },
        Self { is_large: true, ..Self::VALUES },
    ];

    pub(crate) const fn values(density: Density) -> Self {
        Self { density, ..Self::VALUES }
    }

    /// The need of the same watcher if its next revision turns out to be large.
    pub(crate) const fn large(self) -> Self {
        Self { is_large: true, is_cold: self.is_cold, ..Self::HISTORY }
    }

    fn index(self) -> usize {
        Self::ALL.iter().position(|need| *need == self).expect("each need has a queue")
    }
}

/// The watchers with one need, as pairs of the next revision and the watcher.
#[derive(Debug, Default)]
pub(crate) struct ReadQueue {
    round: BTreeSet<(i64, usize)>,
    next_round: BTreeSet<(i64, usize)>,
    /// The first revisions of the reads that have started and not finished.
    running: Vec<i64>,
    /// The reads that the oldest watcher has got since the last read of a round.
    lead: u8,
    /// Chunks that finished reads have scanned, until the next read starts. Queued watchers lack previous values in them.
    scanned: Vec<History>,
}

/// A read that may start.
pub(crate) struct Turn {
    /// The watchers of the read with their next revisions, in order. There is at least one.
    pub(crate) watchers: Vec<(i64, usize)>,
    /// The watchers' chunk, if it needs no scan.
    pub(crate) history: Option<History>,
}

impl ReadQueue {
    pub(crate) fn insert(&mut self, next: i64, watcher: usize) {
        self.next_round.insert((next, watcher));
    }

    pub(crate) fn remove(&mut self, next: i64, watcher: usize) {
        self.round.remove(&(next, watcher));
        self.next_round.remove(&(next, watcher));
    }

    /// Removes the watchers of the next read, and counts it as running. A chunk has `revisions` at most.
    fn start(&mut self, need: Need, revisions: usize, shares: impl Fn(usize, usize) -> bool) -> Option<Turn> {
        let turn = self.turn_of_scanned(&shares).or_else(|| {
            let from = self.choose(need, i64::try_from(revisions).unwrap_or(i64::MAX))?;
            Some(Turn { watchers: self.take_sharing(from..=from, &shares), history: None })
        })?;
        self.running.push(turn.watchers[0].0);
        Some(turn)
    }

    /// The number of queued watchers.
    pub(crate) fn len(&self) -> usize {
        self.round.len() + self.next_round.len()
    }

    /// Whether no watcher is queued, and no read runs.
    pub(crate) fn is_idle(&self) -> bool {
        self.len() == 0 && self.running.is_empty()
    }

    /// Ends a read that began at this revision.
    pub(crate) fn finish(&mut self, from: i64) {
        let at = self.running.iter().position(|running| *running == from);
        self.running.swap_remove(at.expect("the read has started"));
    }

    /// Keeps a chunk for the next read, if queued watchers need a revision of it.
    pub(crate) fn keep(&mut self, history: History) {
        if revisions_of(&history).is_some_and(|revisions| !self.within(revisions).is_empty()) {
            self.scanned.push(history);
        }
    }

    fn turn_of_scanned(&mut self, shares: impl Fn(usize, usize) -> bool) -> Option<Turn> {
        loop {
            let history = self.scanned.pop()?;
            let watchers = self.take_sharing(revisions_of(&history)?, &shares);
            if !watchers.is_empty() {
                return Some(Turn { watchers, history: Some(history) });
            }
        }
    }

    /// The revision at which the next scan begins. A replay waits while a read of older revisions runs, unless its round has
    /// come. Other watchers take any free read, because their clients notice a delay. So do dense and rare
    /// ones, which must not wait for the values of that read.
    fn choose(&mut self, need: Need, revisions: i64) -> Option<i64> {
        let (oldest, _) = *self.round.first().into_iter().chain(self.next_round.first()).min()?;
        if self.lead < LEAD_MAX {
            if self.running.iter().all(|from| *from > oldest) {
                self.lead += 1;
                return Some(oldest);
            }
            if need.is_replay && matches!(need.density, Density::Sparse | Density::Medium) {
                return None;
            }
        }
        if self.round.is_empty() {
            std::mem::swap(&mut self.round, &mut self.next_round);
        }
        let (first, _) = *self.round.first()?;
        // A scan is short, so a watcher may wait for one that is likely to serve it. A read of values is not.
        let from = if need == Need::HISTORY { self.beyond_scans(first, revisions)? } else { first };
        if from == first {
            self.lead = 0;
        }
        Some(from)
    }

    /// The first next revision of a watcher, from this one on, that is `revisions` or more after each older read.
    fn beyond_scans(&self, mut next: i64, revisions: i64) -> Option<i64> {
        let chunks = || self.running.iter().map(|from| *from..from.saturating_add(revisions));
        while let Some(chunk) = chunks().find(|chunk| chunk.contains(&next)) {
            let after = [&self.round, &self.next_round].map(|round| round.range((chunk.end, 0)..).next());
            (next, _) = *after.into_iter().flatten().min()?;
        }
        Some(next)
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

    /// Like [`within`](Self::within), for the watchers that share a read with the first one. It removes them.
    fn take_sharing(
        &mut self,
        revisions: RangeInclusive<i64>,
        shares: impl Fn(usize, usize) -> bool,
    ) -> Vec<(i64, usize)> {
        let mut watchers = self.within(revisions);
        if let Some(&(_, first)) = watchers.first() {
            watchers.retain(|(_, watcher)| shares(first, *watcher));
        }
        watchers.iter().for_each(|(next, watcher)| self.remove(*next, *watcher));
        watchers
    }
}

fn revisions_of(history: &[Changes]) -> Option<RangeInclusive<i64>> {
    Some(history.first()?.main..=history.last()?.main)
}

/// The queue of each [`Need`].
#[derive(Debug, Default)]
pub(crate) struct ReadQueues {
    queues: [ReadQueue; Need::ALL.len()],
    /// The scans of all replays.
    pub(crate) scans: RecentScans,
}

impl ReadQueues {
    /// The number of watchers in all queues.
    pub(crate) fn len(&self) -> usize {
        self.queues.iter().map(ReadQueue::len).sum()
    }

    /// Frees the chunks once the last replay has ended.
    pub(crate) fn forget_needless_scans(&mut self) {
        if Need::ALL.into_iter().all(|need| !need.is_replay || self[need].is_idle()) {
            self.scans = RecentScans::default();
        }
    }

    /// Removes the watchers of the next read of a queue, if one may start. `are_alike` compares two dense watchers.
    pub(crate) fn start(
        &mut self,
        need: Need,
        running_max: usize,
        revisions: usize,
        are_alike: impl Fn(usize, usize) -> bool,
    ) -> Option<Turn> {
        let of_same_kind =
            Need::ALL.into_iter().filter(|other| Need { density: need.density, ..*other } == need);
        let running: usize = of_same_kind.map(|other| self[other].running.len()).sum();
        let queue = &mut self[need];
        if !queue.running.is_empty() && (need.is_large || running >= running_max) {
            queue.scanned.clear();
            return None;
        }
        queue.start(need, revisions, |one, other| need.density != Density::Dense || are_alike(one, other))
    }

    /// Removes the watchers that any chunk with these revisions can serve, and returns them in order.
    pub(crate) fn take_served_by(&mut self, revisions: &RangeInclusive<i64>) -> Vec<(i64, usize)> {
        let needs = Need::ALL.into_iter().filter(|need| !need.is_large && !need.is_cold);
        let mut watchers =
            Vec::from_iter(needs.flat_map(|need| self[need].take_sharing(revisions.clone(), |_, _| true)));
        watchers.sort_unstable();
        watchers
    }
}

impl Index<Need> for ReadQueues {
    type Output = ReadQueue;

    fn index(&self, need: Need) -> &ReadQueue {
        &self.queues[need.index()]
    }
}

impl IndexMut<Need> for ReadQueues {
    fn index_mut(&mut self, need: Need) -> &mut ReadQueue {
        &mut self.queues[need.index()]
    }
}
