//! What members report about an [unreachable leader](crate::leader::unreachable_leader).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

/// Which members cannot reach the leader.
#[derive(Debug, Default)]
pub(crate) struct Reachability {
    /// The leader that this member cannot reach although it reaches a majority of the voters; 0 if there is
    /// none.
    pub(crate) lost_leader: AtomicU64,
    /// The members that reported that they cannot reach this one.
    cut_off: Mutex<BTreeSet<u64>>,
}

impl Reachability {
    /// Whether this member cannot reach `leader`, but could elect another one.
    pub(crate) fn has_lost(&self, leader: u64) -> bool {
        self.lost_leader.load(Ordering::Relaxed) == leader
    }

    /// Records the report in a member's heartbeat response.
    pub(crate) fn told(&self, by: u64, is_cut_off: bool) {
        let mut cut_off = self.cut_off.lock().unwrap_or_else(PoisonError::into_inner);
        if is_cut_off {
            cut_off.insert(by);
        } else {
            cut_off.remove(&by);
        }
    }

    /// Drops all reports. They are only valid for the term in which they were received.
    pub(crate) fn forget(&self) {
        self.cut_off.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// The members whose last report was that they cannot reach this one.
    pub(crate) fn cut_off(&self) -> BTreeSet<u64> {
        self.cut_off.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
