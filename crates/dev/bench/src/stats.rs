//! A histogram of latencies with a fixed size. Its buckets are at most 3 % wide.

use std::time::Duration;

const STEPS: usize = 32;

/// Counts durations in 32 buckets for each power of two of nanoseconds.
#[derive(Debug, Clone)]
pub(crate) struct Histogram {
    buckets: Vec<u64>,
    count: u64,
    max: Duration,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { buckets: vec![0; 64 * STEPS], count: 0, max: Duration::ZERO }
    }
}

impl Histogram {
    /// Adds a duration.
    pub(crate) fn record(&mut self, duration: Duration) {
        self.buckets[bucket(duration)] += 1;
        self.count += 1;
        self.max = self.max.max(duration);
    }

    /// Adds all durations of another histogram.
    pub(crate) fn merge(&mut self, other: &Self) {
        for (mine, theirs) in self.buckets.iter_mut().zip(&other.buckets) {
            *mine += theirs;
        }
        self.count += other.count;
        self.max = self.max.max(other.max);
    }

    /// The number of durations.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// The longest duration.
    pub(crate) fn max(&self) -> Duration {
        self.max
    }

    /// The duration that is not exceeded by this share (0 to 1) of all durations.
    pub(crate) fn quantile(&self, share: f64) -> Duration {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            clippy::cast_precision_loss,
            reason = "a share of a count is a count"
        )]
        let wanted = (self.count as f64 * share).ceil() as u64;
        let mut seen = 0;
        for (index, bucket) in self.buckets.iter().enumerate() {
            seen += bucket;
            if seen >= wanted.max(1) {
                return upper_end(index).min(self.max);
            }
        }
        self.max
    }
}

fn bucket(duration: Duration) -> usize {
    let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    let magnitude = usize::try_from(nanos.max(1).ilog2()).unwrap_or(63);
    // Durations below 32 ns have a bucket for each value; none occur here.
    let step = if magnitude >= 5 { (nanos >> (magnitude - 5)) & 31 } else { nanos & 31 };
    magnitude * STEPS + usize::try_from(step).unwrap_or(0)
}

fn upper_end(index: usize) -> Duration {
    let magnitude = index / STEPS;
    let step = index % STEPS;
    if magnitude < 5 {
        return Duration::from_nanos(1 << magnitude);
    }
    let step = u64::try_from(step).unwrap_or(0);
    let nanos = u128::from(32 + step + 1) << (magnitude - 5);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_exact_to_one_bucket() {
        let mut histogram = Histogram::default();
        for micros in 1..=1000 {
            histogram.record(Duration::from_micros(micros));
        }
        for (share, micros) in [(0.5, 500.0), (0.99, 990.0), (1.0, 1000.0)] {
            let found = histogram.quantile(share).as_secs_f64() * 1e6;
            assert!((found / micros - 1.0).abs() < 0.04, "{share}: {found} us");
        }
        assert_eq!(histogram.max(), Duration::from_millis(1));
    }

    #[test]
    fn quantiles_of_an_empty_histogram_are_zero() {
        assert_eq!(Histogram::default().quantile(0.99), Duration::ZERO);
    }
}
