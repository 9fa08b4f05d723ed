//! Detects a leader that commits nothing. Reads do not show that, because they need no disk and no stream of entries.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;

use crate::leader::leadership::Leadership;
use crate::log_store::{LogStore, Positions};
use crate::network::reachability::Reachability;

/// How often the log is checked within the limit. A pause of the process counts as one interval.
const CHECKS: u32 = 20;

/// Records whether entries have waited for `limit` while this leader committed none. Runs until openraft stops.
pub(crate) async fn watch(
    log: LogStore,
    leadership: watch::Receiver<Leadership>,
    reach: Arc<Reachability>,
    limit: Duration,
) {
    let (mut before, mut checks) = (None, 0_u32);
    while leadership.has_changed().is_ok() {
        tokio::time::sleep(limit / CHECKS).await;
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
