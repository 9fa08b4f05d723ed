//! Which objects are no longer needed.

use std::collections::VecDeque;

use crate::catalog::Chain;
use crate::name::{Kind, Name};
use crate::{Catalog, times};

/// How far back a restore must be possible.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Retention {
    /// The window in milliseconds; `i64::MAX` keeps everything.
    #[prost(int64, tag = "1")]
    pub(crate) millis: i64,
    /// When a user has chosen the window; 0 for the default.
    #[prost(int64, tag = "2")]
    pub(crate) chosen: i64,
}

/// A wall clock that ignores a jump ahead until the window has passed. By then, all objects from before the jump have expired.
#[derive(Debug, Default)]
pub(crate) struct SteadyClock {
    /// The monotonic time and the wall time of the readings within the window, and of the last one before it.
    readings: VecDeque<(i64, i64)>,
}

impl SteadyClock {
    /// Takes a reading of both clocks, and returns the earliest time that any reading implies. All are in milliseconds.
    pub(crate) fn now(&mut self, monotonic: i64, wall: i64, window: i64) -> i64 {
        self.readings.push_back((monotonic, wall));
        while self.readings.get(1).is_some_and(|(then, _)| monotonic - then > window) {
            self.readings.pop_front();
        }
        self.readings.iter().map(|(then, wall)| wall + (monotonic - then)).fold(wall, i64::min)
    }
}

/// The objects of a chain that have expired.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Expiry {
    /// The objects that no restore from this snapshot or a later one needs.
    Before(Name),
    All,
}

impl Expiry {
    pub(crate) fn covers(&self, name: &Name) -> bool {
        match self {
            Self::Before(base) if name.kind == Kind::Snapshot => name < base,
            Self::Before(base) => !name.goes_beyond(base),
            Self::All => true,
        }
    }
}

impl Chain {
    /// The snapshot from which a restore to `cutoff` starts. A writer whose clock is behind gives old times to new
    /// snapshots, so the search ends at the first snapshot in the window.
    fn base(&self, cutoff: i64) -> Option<Name> {
        let names =
            self.snapshots.iter().map(|snapshot| snapshot.name).filter(|name| !times::is_future(name.until));
        names.take_while(|name| name.until <= cutoff).last()
    }
}

impl Catalog {
    /// The start of the window that ends `now`. A time without snapshots that exceeds `gap_max` is an outage, or a clock
    /// that has jumped ahead. The last such time does not count. Earlier ones count as `gap_max`, so that a backup which
    /// runs only now and then still expires.
    pub(crate) fn cutoff(&self, now: i64, retention: i64, gap_max: i64) -> i64 {
        let snapshots = self.chains.iter().flat_map(|chain| &chain.snapshots);
        let mut times: Vec<i64> =
            snapshots.map(|snapshot| snapshot.name.until).filter(|time| *time <= now).collect();
        times.sort_unstable();
        let mut reached = now;
        let mut left = retention;
        let mut long_gap = 0;
        for time in times.into_iter().rev() {
            let gap = match reached.saturating_sub(time) {
                gap if gap > gap_max => std::mem::replace(&mut long_gap, gap_max),
                gap => gap,
            };
            if gap >= left {
                break;
            }
            reached = time;
            left -= gap;
        }
        reached.saturating_sub(left)
    }

    /// The chains with objects that no restore to `cutoff` or later needs. The newest snapshot before the cutoff stays,
    /// with everything behind it. Only a later state of the same lineage replaces a whole chain, so the last state of a
    /// cluster that has lost its data stays, however old it is.
    pub(crate) fn expired(&self, cutoff: i64) -> Vec<(&Chain, Expiry)> {
        let bases: Vec<Name> = self.chains.iter().filter_map(|chain| chain.base(cutoff)).collect();
        let expiries = self.chains.iter().filter_map(|chain| {
            let end = chain.end();
            let descends = |base: &Name| base.chain.has_lineage_of(chain.id) && base.last >= end.revision;
            let replaces =
                |base: &Name| base.until > end.time && (descends(base) || chain.snapshots.is_empty());
            let expiry =
                if bases.iter().any(replaces) { Expiry::All } else { Expiry::Before(chain.base(cutoff)?) };
            chain.names().any(|name| expiry.covers(name)).then_some((chain, expiry))
        });
        expiries.collect()
    }

    /// The names that stay.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn retained(&self, cutoff: i64) -> Vec<Name> {
        let expired = self.expired(cutoff);
        let stays = |name: &Name| {
            !expired.iter().any(|(chain, expiry)| chain.id == name.chain && expiry.covers(name))
        };
        self.objects().map(|object| object.name).filter(stays).collect()
    }
}
