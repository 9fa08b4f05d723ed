//! The share of events that match a watcher. It decides which watchers share a read of previous values.
//!
//! A scan costs the same for one watcher as for a thousand, so watchers should share it. But those that share a read wait
//! for each other's values. So a watcher with many events shares its read only with watchers that are likely to need the
//! same values, and the others only with watchers that have about as few events.

use crate::watcher::Watcher;

/// Relative to the events of a chunk, a watcher has at least one in this many.
const DENSE_PARTS: usize = 14;
const MEDIUM_PARTS: usize = 40;

/// A watcher's share of the previous values in its last chunk of history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Density {
    /// A replay that has found a value after a long stretch without any. It does not wait for the sparse ones.
    Rare,
    /// Also the density of a watcher that has had no chunk yet.
    Sparse,
    Medium,
    /// The watcher shares its reads only with watchers that are [alike](are_alike).
    Dense,
}

impl Density {
    /// A single value says little, even in a short chunk.
    pub(crate) const fn of(values: usize, events: usize) -> Self {
        if values < 2 || values * MEDIUM_PARTS < events {
            Self::Sparse
        } else if values * DENSE_PARTS < events {
            Self::Medium
        } else {
            Self::Dense
        }
    }
}

/// Whether two dense watchers have keys in common, and neither has more than twice the previous values of the other.
pub(crate) fn are_alike(one: &Watcher, other: &Watcher) -> bool {
    let mine = one.quiet_events;
    let theirs = other.quiet_events;
    one.span == other.span || (one.span.overlaps(&other.span) && mine.max(theirs) <= 2 * mine.min(theirs))
}
