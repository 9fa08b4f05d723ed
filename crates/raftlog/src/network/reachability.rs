//! What members report to their leader: that it is [unreachable](crate::leader::unreachable_leader), and how slow their
//! disks are.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The report in a member's response to a heartbeat.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Report {
    /// Whether the member cannot reach the leader.
    pub(crate) is_cut_off: bool,
    /// Zero for a member of version 0.1.0.
    pub(crate) write_time: Duration,
}

/// Which members cannot reach the leader.
#[derive(Debug, Default)]
pub(crate) struct Reachability {
    /// The leader that this member cannot reach although it reaches a majority of the voters; 0 if there is
    /// none.
    pub(crate) lost_leader: AtomicU64,
    reports: Mutex<BTreeMap<u64, Report>>,
}

impl Reachability {
    /// Whether this member cannot reach `leader`, but could elect another one.
    pub(crate) fn has_lost(&self, leader: u64) -> bool {
        self.lost_leader.load(Ordering::Relaxed) == leader
    }

    pub(crate) fn told(&self, by: u64, report: Report) {
        self.reports().insert(by, report);
    }

    /// Drops all reports. They are only valid for the term in which they were received.
    pub(crate) fn forget(&self) {
        self.reports().clear();
    }

    /// The members whose last report meets the condition.
    pub(crate) fn reporting(&self, condition: impl Fn(&Report) -> bool) -> Vec<u64> {
        self.reports().iter().filter(|(_, report)| condition(report)).map(|(id, _)| *id).collect()
    }

    fn reports(&self) -> MutexGuard<'_, BTreeMap<u64, Report>> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
