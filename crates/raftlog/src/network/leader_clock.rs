//! Deadlines of forwarded proposals, measured by the leader's clock.
//!
//! A forwarded proposal may be delayed for long, if the network or the leader's process stalls. If the leader
//! still proposed it then, it would overwrite newer writes, although its caller had timed out. The members'
//! clocks differ, so a follower cannot send a deadline by its own clock. Instead, the leader's heartbeats
//! contain the time since its start, and a follower derives its current value from that:
//!
//! ```text
//! leader    at 10.0 s ── heartbeat(10.0) ──►  follower
//!           at 13.9 s ◄─ propose(until 11.3) ─ 0.8 s later; the caller waits for 0.5 s more
//!           rejected
//! ```
//!
//! The follower does not know the latency of the heartbeat, so the deadline is early by that time. This does
//! no harm: the response has about the same latency, so it would arrive too late.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// This member's clock, and the last known time of the leader's clock. Times are in milliseconds; 0 means
/// unknown.
#[derive(Debug)]
pub(crate) struct LeaderClock {
    started: Instant,
    heard: Mutex<Option<Heard>>,
}

/// The time in a leader's heartbeat, and when it was received.
#[derive(Debug, Clone, Copy)]
struct Heard {
    leader: u64,
    time: u64,
    at: Instant,
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl LeaderClock {
    pub(crate) fn start() -> Self {
        Self { started: Instant::now(), heard: Mutex::default() }
    }

    /// The current time by this member's clock, for its heartbeats.
    pub(crate) fn now(&self) -> u64 {
        millis(self.started.elapsed()) + 1
    }

    /// Records the time in a heartbeat from `leader`. The time 0 is unknown.
    pub(crate) fn heard(&self, leader: u64, time: u64) {
        let heard = (time > 0).then(|| Heard { leader, time, at: Instant::now() });
        *self.heard.lock() = heard;
    }

    /// The time after `duration` by the clock of `leader`; 0 if that clock is not known.
    pub(crate) fn after(&self, leader: u64, duration: Duration) -> u64 {
        let heard = *self.heard.lock();
        let heard = heard.filter(|heard| heard.leader == leader);
        heard
            .map_or(0, |heard| heard.time.saturating_add(millis(heard.at.elapsed().saturating_add(duration))))
    }

    /// Whether a deadline by this member's clock is over.
    pub(crate) fn is_past(&self, time: u64) -> bool {
        time > 0 && self.now() > time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_follower_computes_a_deadline_by_the_leaders_clock() {
        let leader = LeaderClock::start();
        tokio::time::advance(Duration::from_secs(10)).await;
        let follower = LeaderClock::start();
        assert_eq!(follower.after(1, Duration::from_secs(1)), 0, "no heartbeat was received");
        follower.heard(1, leader.now());
        tokio::time::advance(Duration::from_secs(3)).await;
        let until = follower.after(1, Duration::from_millis(500));
        assert_eq!(follower.after(2, Duration::from_secs(1)), 0, "another member's clock");
        tokio::time::advance(Duration::from_millis(499)).await;
        assert!(!leader.is_past(until));
        tokio::time::advance(Duration::from_millis(2)).await;
        assert!(leader.is_past(until));
        assert!(!leader.is_past(0), "0 is no deadline");
    }
}
