//! What heartbeats and their responses report besides raft: the facts for the [policy](crate::leader::policy), and whether
//! the leader [commits](crate::leader::commits).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The report in a member's response to a heartbeat.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Report {
    /// Whether the member cannot reach the leader.
    pub(crate) is_cut_off: bool,
    pub(crate) write_time: Duration,
    pub(crate) priority: u32,
    /// Whether the member has lately given up the leadership for a fault of its own.
    pub(crate) rests: bool,
    /// The number of voters that respond to the member's greetings, with itself.
    pub(crate) reached: u32,
}

/// What this member reports, and what the others have reported to it.
#[derive(Debug, Default)]
pub(crate) struct Reachability {
    /// The leader that this member cannot reach although it reaches a majority of the voters; 0 if there is
    /// none.
    pub(crate) lost_leader: AtomicU64,
    /// Whether this member [rests](Report::rests).
    pub(crate) rests: AtomicBool,
    /// How many voters this member has [reached](Report::reached).
    pub(crate) reached: AtomicU32,
    /// Whether the leader has stopped committing.
    pub(crate) is_stuck: AtomicBool,
    /// When this member handed over because the voters could not call it, unless one has asked for its vote since.
    unreachable: Mutex<Option<Instant>>,
    reports: Mutex<BTreeMap<u64, Report>>,
}

impl Reachability {
    /// Whether this member cannot reach `leader`, but could elect another one.
    pub(crate) fn has_lost(&self, leader: u64) -> bool {
        self.lost_leader.load(Ordering::Relaxed) == leader
    }

    pub(crate) fn set_unreachable(&self, is_unreachable: bool) {
        *self.unreachable.lock() = is_unreachable.then(Instant::now);
    }

    /// Whether this member was found unreachable within this time. It hears no successor, so it would campaign
    /// again, and end each election that waits for a slow disk. Later it must campaign, because the others may need it.
    pub(crate) fn abstains(&self, time: Duration) -> bool {
        self.unreachable.lock().is_some_and(|since| since.elapsed() < time)
    }

    pub(crate) fn told(&self, by: u64, report: Report) {
        self.reports.lock().insert(by, report);
    }

    /// Drops all reports. They are only valid for the term in which they were received.
    pub(crate) fn forget(&self) {
        self.reports.lock().clear();
    }

    pub(crate) fn report_of(&self, member: u64) -> Option<Report> {
        self.reports.lock().get(&member).copied()
    }
}
