//! Detects a leader that commits nothing. Reads do not show that, because they need no disk and no stream of entries.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::leader::leadership::while_alone;
use crate::leader::transfer::Transfer;
use crate::log_store::Positions;

/// How often the log is checked within the limit. A pause of the process counts as one interval.
const CHECKS: u32 = 20;

/// Records whether entries have waited for `limit` while this leader committed none. Runs until openraft stops.
///
/// It sleeps in a cluster of one, where only the disk can hold up a commit. [`Node::is_stuck`](crate::Node::is_stuck)
/// checks that disk itself.
pub(crate) async fn watch(transfer: Transfer, limit: Duration) {
    let Transfer { id, log, leadership, membership, reach, ticks, .. } = transfer;
    let mut before = None;
    let mut checks = 0_u32;
    while leadership.has_changed().is_ok() {
        if checks == 0 && !reach.is_stuck.load(Ordering::Relaxed) {
            while_alone(id, leadership.clone(), membership.clone()).await;
        }
        ticks.wait(limit / CHECKS).await;
        let Positions { last, committed, .. } = log.positions();
        checks = if committed == before && committed < last { checks.saturating_add(1) } else { 0 };
        before = committed;
        // A follower gets the result with the heartbeats, but accepts none while its own disk hangs.
        if leadership.borrow().is_leader {
            reach.is_stuck.store(checks >= CHECKS, Ordering::Relaxed);
        } else if log.pace().writing_for() > Some(limit) {
            reach.is_stuck.store(true, Ordering::Relaxed);
        }
    }
}
