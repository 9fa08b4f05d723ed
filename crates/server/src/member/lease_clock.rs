//! The time of leases. It stands still while the process is paused, because no client can renew a lease then.
//!
//! A leader reads this clock at each [`tick`](LeaseClock::tick). If that tick is overdue and nothing else has read the clock,
//! the process has not run. The first reading after that discounts the pause, so a queued renewal or grant may
//! precede the expiry loop.
//!
//! **Safety.** The clock never runs backwards or faster than real time, so no lease ends early. A pause counts up to its
//! first tick, so no lease has more time left after a pause than before.
//!
//! **Progress.** The ticks wait for neither the disk nor the network. All time in which they are on schedule counts, and
//! the clock advances between any two pauses.

use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::{Clock, round_up};

/// An idle leader wakes this often anyway. A pause costs a lease at most this time and [`GRACE`], so it may still end one
/// with a TTL of a second or two.
const TICK: Duration = Duration::from_secs(1);
/// How late a tick may be on a host that is merely busy.
const GRACE: Duration = Duration::from_millis(200);

pub(crate) struct LeaseClock {
    clock: Clock,
    /// No other lock is taken while this one is held.
    last: Mutex<Reading>,
}

#[derive(Default)]
struct Reading {
    /// The real time up to which the process may run without another reading.
    counts_until: Duration,
    /// The sum of all pauses.
    paused: Duration,
}

impl LeaseClock {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, last: Mutex::default() }
    }

    pub(crate) fn now(&self) -> Duration {
        let mut last = self.last.lock();
        // Under the lock, so that the readings are in order.
        let real = self.clock.now();
        if real + GRACE >= last.counts_until {
            let overdue = real.saturating_sub(last.counts_until);
            last.paused += overdue;
            last.counts_until = round_up(real + Duration::from_nanos(1), TICK) + GRACE;
        }
        real.saturating_sub(last.paused)
    }

    /// Waits until the clock must be read again. A member that does not lead has no need to.
    pub(crate) async fn tick(&self) {
        let due = self.last.lock().counts_until.saturating_sub(GRACE);
        tokio::time::sleep_until(self.clock.instant(due)).await;
    }

    /// When the member's [`Clock`] reaches this time of leases, if no pause intervenes.
    pub(crate) fn real_time(&self, time: Duration) -> Duration {
        time.saturating_add(self.last.lock().paused)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn start() -> LeaseClock {
        let clock = LeaseClock::new(Clock::start(host::Host::REAL));
        assert_eq!(clock.now(), Duration::ZERO);
        clock
    }

    #[tokio::test(start_paused = true)]
    async fn all_time_counts_while_the_ticks_are_only_a_little_late() {
        let clock = start();
        for late in 0..200 {
            clock.tick().await;
            advance(millis(late)).await;
            assert_eq!(clock.now(), clock.clock.now());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_counts_up_to_its_first_tick_wherever_it_begins_and_however_long_it_is() {
        let clock = start();
        for pause in [1, 150, 999, 1000, 1201, 2500, 15_000, 86_400_000].map(millis) {
            for offset in (0..1000).step_by(37).map(millis) {
                clock.tick().await;
                clock.now();
                advance(offset).await;
                let before = clock.now();
                advance(pause).await;
                let counted = clock.now().checked_sub(before).unwrap();
                assert!(
                    (pause.min(GRACE)..=pause.min(TICK + GRACE)).contains(&counted),
                    "{pause:?} {counted:?}"
                );
                assert_eq!(clock.real_time(clock.now()), clock.clock.now());
            }
        }
    }
}
