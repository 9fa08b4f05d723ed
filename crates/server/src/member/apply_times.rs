//! How long requests take to be applied, for `/metrics`.
//!
//! Requests are applied in batches, and each takes as long as its whole batch, including the commit. So
//! requests are not timed one by one: a batch counts its requests by kind, and adds each kind to its
//! histogram once.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use raftlog::{Durations, Histogram};
use state::{RequestCounts, RequestKind};

use crate::counter::FROM_100_US;

/// The histogram of each kind. The lock is taken once per batch, and to read the metrics.
#[derive(Debug, Default)]
pub(crate) struct ApplyTimes(Mutex<BTreeMap<RequestKind, Durations>>);

impl ApplyTimes {
    /// Adds the requests of a batch that took this long.
    pub(crate) fn add(&self, requests: &RequestCounts, took: Duration) {
        let mut times = self.0.lock();
        for (kind, count) in requests.iter() {
            times.entry(kind).or_insert_with(|| Durations::new(&FROM_100_US)).add_many(took, count);
        }
    }

    /// The histogram of each kind.
    pub(crate) fn get(&self) -> Vec<(RequestKind, Histogram)> {
        self.0.lock().iter().map(|(kind, times)| (*kind, times.get())).collect()
    }
}

#[cfg(test)]
mod tests {
    use api::status;
    use state::Output;

    use super::*;

    #[test]
    fn each_request_is_counted_with_the_duration_of_its_batch() {
        let times = ApplyTimes::default();
        let mut requests = RequestCounts::default();
        for _ in 0..3 {
            requests.add("Put", &Ok(Output::Revision(2)));
        }
        requests.add("Put", &Err(status::NO_SPACE));
        requests.add("Compaction", &Err(status::COMPACTED));
        times.add(&requests, Duration::from_millis(2));
        let found: Vec<_> =
            times.get().into_iter().map(|(kind, times)| (kind, times.count(), times.sum)).collect();
        let expected =
            [(("Compaction", true), 1, 0.002), (("Put", false), 1, 0.002), (("Put", true), 3, 0.006)];
        assert_eq!(found, expected);
    }
}
