//! Notices that this process has not run for a while, as on a suspended or throttled host.
//!
//! Members that were paused together would otherwise take their own pause for the silence of the others, and elect a new
//! leader each time. So a leader that has just resumed [keeps sending heartbeats](crate::network::silence), and a
//! follower lets the first of them arrive before its pre-vote.
//!
//! This only delays or adds messages. [`confirmations`](crate::network::confirmations) and leases use the real clock.

use std::ops::Range;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) struct Pauses {
    /// A shorter gap between two calls is no pause.
    gap_max: Duration,
    /// The time of the last call, and the last pause.
    seen: Mutex<(Instant, Option<Range<Instant>>)>,
}

impl Pauses {
    pub(crate) fn new(election_timeout: Duration) -> Self {
        Self { gap_max: election_timeout / 2, seen: Mutex::new((Instant::now(), None)) }
    }

    /// Notes that the process runs, and returns its last pause. A periodic task calls this, but another one may wake first.
    pub(crate) fn last(&self) -> Option<Range<Instant>> {
        let mut seen = self.seen.lock();
        let before = seen.0;
        let now = Instant::now();
        if now - before > self.gap_max {
            seen.1 = Some(before..now);
        }
        seen.0 = now;
        seen.1.clone()
    }
}
