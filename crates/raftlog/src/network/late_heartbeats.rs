//! Detects heartbeats that are sent too late, which means that the leader is overloaded.

use std::time::Duration;

use tokio::time::Instant;

/// The heartbeats to one member. There is one in flight at a time.
#[derive(Debug)]
pub(crate) struct LateHeartbeats {
    interval: Duration,
    /// When the last one was answered. `None` before the first, while one is in flight, and after a failure.
    answered: Option<Instant>,
}

impl LateHeartbeats {
    pub(crate) fn new(interval: Duration) -> Self {
        Self { interval, answered: None }
    }

    /// Records that a heartbeat is sent. Returns whether it is late: none was in flight for two intervals.
    pub(crate) fn send(&mut self) -> bool {
        self.answered.take().is_some_and(|answered| answered.elapsed() > 2 * self.interval)
    }

    /// Records that it was answered.
    pub(crate) fn answered(&mut self) {
        self.answered = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_is_late_if_none_was_in_flight_for_two_intervals() {
        const INTERVAL: Duration = Duration::from_millis(100);
        let mut pace = LateHeartbeats::new(INTERVAL);
        // For each heartbeat: the pause before it in intervals, whether it is late, and after how many
        // intervals it is answered, if it is.
        let beats: [(u32, bool, Option<u32>); 6] = [
            (9, false, Some(0)),
            (1, false, Some(9)),
            (2, false, None),
            (9, false, Some(0)),
            (3, true, Some(0)),
            (1, false, None),
        ];
        for (number, (pause, is_late, answer)) in beats.into_iter().enumerate() {
            tokio::time::advance(pause * INTERVAL).await;
            assert_eq!(pace.send(), is_late, "heartbeat {number}");
            if let Some(answer) = answer {
                tokio::time::advance(answer * INTERVAL).await;
                pace.answered();
            }
        }
    }
}
