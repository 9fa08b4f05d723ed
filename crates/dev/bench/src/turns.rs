//! Compares the rate of a continuous load alone and beside a second load, in alternating turns.
//!
//! A turn is a number of completed calls, not a time. Calls span turns, but as much unfinished work enters a turn as
//! leaves it, provided that the turn has whole batches of the calls that a server completes together. The warm-up
//! finds such a number. Pairs of turns alternate their order, so that a drift affects both sides alike.

use std::time::Duration;

/// The shortest turn, in which the second load must make several calls.
const TURN_MIN: Duration = Duration::from_millis(250);
/// A turn has fewer calls than are in flight only if the times of so many calls differ by at most this factor in the
/// warm-up. Otherwise the turn would split batches.
const SPREAD_MAX: f64 = 1.75;
/// A standard error needs two pairs.
const PAIRS_MIN: usize = 2;

/// The schedule of the turns, and their durations. All times count from the start of the load.
#[derive(Debug)]
pub(crate) struct Turns {
    in_flight: usize,
    warm_up: Duration,
    /// The time for all turns.
    length: Duration,
    /// The times of the completions in the warm-up.
    early: Vec<Duration>,
    /// The calls of a turn; `None` in the warm-up.
    calls: Option<usize>,
    /// The start of the current turn and its calls so far; `None` between turns.
    current: Option<(Duration, usize)>,
    /// The durations of the finished turns, in seconds.
    alone: Vec<f64>,
    beside: Vec<f64>,
}

/// The result of all turns.
#[derive(Debug)]
pub(crate) struct RateLoss {
    /// Calls per second without the second load.
    pub(crate) alone: f64,
    /// Calls per second beside the second load.
    pub(crate) beside: f64,
    /// The lost share of the rate.
    pub(crate) loss: f64,
    /// The standard error of `loss`.
    pub(crate) error: f64,
    pub(crate) pairs: usize,
    /// The calls of a turn.
    pub(crate) calls: usize,
}

impl Turns {
    /// Creates the schedule for a load with this number of calls in flight.
    pub(crate) fn new(in_flight: usize, warm_up: Duration, length: Duration) -> Self {
        let early = Vec::new();
        let alone = Vec::new();
        let beside = Vec::new();
        Self { in_flight, warm_up, length, early, calls: None, current: None, alone, beside }
    }

    /// Whether the second load must run now.
    pub(crate) fn is_beside(&self) -> bool {
        matches!((self.alone.len() + self.beside.len()) % 4, 1 | 2) && !self.is_over()
    }

    /// Whether the last turn has ended.
    pub(crate) fn is_over(&self) -> bool {
        let spent: f64 = self.alone.iter().chain(&self.beside).sum();
        let pairs = self.alone.len();
        pairs == self.beside.len() && pairs >= PAIRS_MIN && spent >= self.length.as_secs_f64()
    }

    /// Counts a completed call. A turn alone does not begin while the second load `is_busy` with a call.
    pub(crate) fn complete(&mut self, at: Duration, is_busy: bool) {
        if self.calls.is_none() {
            self.early.push(at);
            self.calls = self.calls_of_a_turn(at);
        }
        let Some(calls) = self.calls.filter(|_| !self.is_over()) else { return };
        if let Some((begun, done)) = &mut self.current {
            *done += 1;
            if *done < calls {
                return;
            }
            let took = at.saturating_sub(*begun).as_secs_f64();
            if self.is_beside() { self.beside.push(took) } else { self.alone.push(took) }
        }
        self.current = (self.is_beside() || !is_busy).then_some((at, 0));
    }

    /// A quarter, a half or a multiple of the calls in flight; `None` if the warm-up must go on.
    fn calls_of_a_turn(&self, at: Duration) -> Option<usize> {
        if at < self.warm_up || self.early.len() <= self.in_flight {
            return None;
        }
        let sizes = std::iter::successors(Some(self.in_flight.div_ceil(4)), |calls| Some(calls * 2));
        sizes.take_while(|calls| *calls < self.early.len()).find(|calls| {
            let times = self.early.windows(calls + 1).map(|turn| turn[*calls].saturating_sub(turn[0]));
            let shortest = times.clone().min().unwrap_or_default();
            let longest = times.max().unwrap_or_default();
            shortest >= TURN_MIN && (*calls >= self.in_flight || longest <= shortest.mul_f64(SPREAD_MAX))
        })
    }

    /// The rates and the loss, when the turns are over.
    #[expect(clippy::cast_precision_loss, reason = "the counts are small")]
    pub(crate) fn rate_loss(&self) -> RateLoss {
        let pairs = self.alone.len();
        let calls = self.calls.unwrap_or_default();
        let alone: f64 = self.alone.iter().sum();
        let beside: f64 = self.beside.iter().sum();
        let kept = alone / beside;
        let count = pairs as f64;
        // The standard error of a ratio of two sums.
        let residuals = self.alone.iter().zip(&self.beside).map(|(alone, beside)| alone - kept * beside);
        let squares: f64 = residuals.map(|residual| residual * residual).sum();
        let error = (squares * count / (count - 1.0)).sqrt() / beside;
        let total = count * calls as f64;
        RateLoss { alone: total / alone, beside: total / beside, loss: 1.0 - kept, error, pairs, calls }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a server that completes calls in batches, and loses a tenth of its speed beside the second load.
    /// `speed` gives its calls per second at a time.
    fn simulate(batch: u32, speed: impl Fn(f64) -> f64) -> RateLoss {
        let mut turns = Turns::new(48, Duration::from_secs(5), Duration::from_secs(30));
        let mut at = 0.0;
        while !turns.is_over() {
            at += f64::from(batch) / speed(at) / if turns.is_beside() { 0.9 } else { 1.0 };
            for _ in 0..batch {
                turns.complete(Duration::from_secs_f64(at), false);
            }
        }
        turns.rate_loss()
    }

    #[test]
    fn the_loss_is_found_despite_batches_and_drift() {
        for batch in [1, 2, 3, 4, 16, 24, 48] {
            for rate in [13.0, 25.0, 110.0, 1000.0] {
                let steady = simulate(batch, |_| rate);
                assert!((steady.loss - 0.1).abs() < 1e-6 && steady.error < 1e-6, "{batch}: {steady:?}");
                assert!((steady.alone / rate - 1.0).abs() < 1e-6, "{batch}: {steady:?}");
                let drifting = simulate(batch, |at| rate * (1.0 - at / 200.0));
                assert!((drifting.loss - 0.1).abs() < 0.01, "{batch}: {drifting:?}");
            }
        }
    }

    #[test]
    fn the_error_is_the_standard_error_of_the_pairs() {
        let mut turns = Turns::new(48, Duration::ZERO, Duration::ZERO);
        turns.alone = vec![0.8, 1.0];
        turns.beside = vec![1.0, 1.0];
        let found = turns.rate_loss();
        assert!((found.loss - 0.1).abs() < 1e-9 && (found.error - 0.1).abs() < 1e-9, "{found:?}");
    }

    #[test]
    fn a_turn_alone_waits_for_the_calls_of_the_second_load() {
        let mut turns = Turns::new(4, Duration::ZERO, Duration::ZERO);
        // The second turn beside ends at 8 s, and the last call of the second load before 20 s.
        for second in [1, 2, 3, 4, 5, 6, 7, 8, 15, 20, 21] {
            turns.complete(Duration::from_secs(second), (7..20).contains(&second));
        }
        assert!(turns.is_over());
        assert_eq!([turns.alone, turns.beside], [[1.0, 1.0], [1.0, 1.0]]);
    }
}
