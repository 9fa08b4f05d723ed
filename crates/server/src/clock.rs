//! The clock for leases, tokens, schedules and ids.
//!
//! The libraries take the time as a [`Duration`] since an origin, which is the start of the member. The clock comes
//! from the tokio runtime, so a simulation controls it.

use std::time::Duration;

use host::Host;
use raftlog::Durations;
use tokio::time::Instant;

/// The interval of the checks that read files, while nothing suggests an earlier one.
pub(crate) const SLOW_TICK: Duration = Duration::from_secs(5);

/// A monotonic clock that starts at zero.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    origin: Instant,
    pub(crate) host: Host,
}

impl Clock {
    pub(crate) fn start(host: Host) -> Self {
        Self { origin: Instant::now(), host }
    }

    /// The time since the clock was started.
    pub(crate) fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    /// The next multiple of `interval`.
    pub(crate) fn next_tick(&self, interval: Duration) -> Duration {
        round_up(self.now() + Duration::from_nanos(1), interval)
    }

    /// Waits for the next multiple of `interval`. Waking an idle process costs more than most periodic work, so all such
    /// work shares these moments.
    pub(crate) async fn tick(&self, interval: Duration) {
        tokio::time::sleep_until(self.instant(self.next_tick(interval))).await;
    }

    /// Runs `work` and adds its duration to `times`.
    pub(crate) async fn time<T>(&self, times: &Durations, work: impl Future<Output = T>) -> T {
        let began = self.now();
        let done = work.await;
        times.add(self.now().saturating_sub(began));
        done
    }

    /// Converts a time of this clock to an instant for timers.
    pub(crate) fn instant(&self, at: Duration) -> Instant {
        self.origin + at
    }

    /// The time since 1970; see [`Host::unix_time`].
    pub(crate) fn unix(&self) -> Duration {
        self.host.unix_time()
    }

    /// [`unix`](Self::unix) in milliseconds, for ids that must differ between two starts of the process.
    pub(crate) fn unix_millis(&self) -> u64 {
        u64::try_from(self.unix().as_millis()).unwrap_or(u64::MAX)
    }
}

/// The first multiple of `step` that is not before `time`.
pub(crate) fn round_up(time: Duration, step: Duration) -> Duration {
    let step = step.as_nanos().max(1);
    u64::try_from(time.as_nanos().next_multiple_of(step)).map_or(time, Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn work_that_begins_at_different_times_wakes_at_one_moment() {
        let clock = Clock::start(Host::REAL);
        let wake = |millis| async move {
            tokio::time::sleep(Duration::from_millis(millis)).await;
            clock.tick(SLOW_TICK).await;
            clock.now()
        };
        assert_eq!(futures_util::future::join_all([0, 1, 1300, 4999].map(wake)).await, [SLOW_TICK; 4]);
    }
}
