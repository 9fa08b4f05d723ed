//! The moments of a node's periodic checks and probes. Waking an idle process costs more than such work, so they share them.
//!
//! A wait for a tick is never longer than its interval. Deadlines of elections and of responses do not use ticks.

use std::time::Duration;

use tokio::time::Instant;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticks {
    origin: Instant,
}

impl Ticks {
    pub(crate) fn start() -> Self {
        Self { origin: Instant::now() }
    }

    /// The next multiple of `interval`.
    pub(crate) fn next(self, interval: Duration) -> Instant {
        let now = Instant::now();
        let interval = interval.max(Duration::from_millis(1));
        let past = (now - self.origin).as_nanos() % interval.as_nanos();
        now + interval.saturating_sub(Duration::from_nanos(u64::try_from(past).unwrap_or(0)))
    }

    pub(crate) async fn wait(self, interval: Duration) {
        tokio::time::sleep_until(self.next(interval)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waits_that_begin_at_different_times_end_together_and_within_their_interval() {
        let ticks = Ticks::start();
        let wake = |millis| async move {
            tokio::time::sleep(Duration::from_millis(millis)).await;
            ticks.wait(Duration::from_millis(250)).await;
            ticks.origin.elapsed().as_millis()
        };
        let woken = futures_util::future::join_all([0, 1, 249, 250, 1001].map(wake)).await;
        assert_eq!(woken, [250, 250, 250, 500, 1250]);
    }
}
