//! Keeps the last result of each lookup, for the time in which the name servers are slow or fail.
//!
//! Every caller asks the name servers, so a changed record counts at once. A lookup runs on its own thread and outlives
//! its callers. So callers whose timeout is shorter than the lookup succeed with a later attempt, and no lookup takes a
//! thread from the disks or delays the end of the process.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

/// Beyond this number, the key that was looked up least recently is forgotten.
const KEYS_MAX: usize = 1024;

/// When a caller accepts the result of an earlier lookup. It always does so if the name servers fail.
#[derive(Clone, Copy, Debug)]
pub struct Staleness {
    /// How long a lookup may take.
    patience: Duration,
    /// Whether the result also counts after a name server has said that the name does not exist.
    outlasts_name: bool,
}

impl Staleness {
    /// For the connection of a client. The address of a deleted name may belong to another cluster.
    pub const CLIENT: Self = Self { patience: Duration::from_secs(1), outlasts_name: false };
    /// For a connection between members. They check each other's ids, and an election must not wait.
    pub const PEER: Self = Self { patience: Duration::from_millis(50), outlasts_name: true };
    /// For the names in the certificate of a member. A deleted name permits nothing.
    pub const CERTIFICATE: Self = Self { outlasts_name: false, ..Self::PEER };
}

/// The lookups of one kind.
#[derive(Debug, Default)]
pub struct Cache<V>(Mutex<BTreeMap<String, watch::Sender<Lookups<V>>>>);

/// The lookups of one key. At most one is in flight.
#[derive(Debug)]
struct Lookups<V> {
    begun: Instant,
    is_in_flight: bool,
    found: Option<V>,
    /// Whether a lookup has failed with `NotFound` since the last success.
    is_deleted: bool,
    failure: String,
}

impl<V> Lookups<V> {
    fn new() -> Self {
        Self {
            begun: Instant::now(),
            is_in_flight: false,
            found: None,
            is_deleted: false,
            failure: String::new(),
        }
    }

    fn finish(&mut self, result: io::Result<V>) {
        self.is_in_flight = false;
        match result {
            Ok(found) => {
                self.found = Some(found);
                self.is_deleted = false;
            }
            Err(error) => {
                self.is_deleted |= error.kind() == io::ErrorKind::NotFound;
                self.failure = error.to_string();
            }
        }
    }

    fn usable(&self, staleness: Staleness) -> Option<&V> {
        self.found.as_ref().filter(|_| staleness.outlasts_name || !self.is_deleted)
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// An empty cache.
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// The result of `lookup`, or an earlier result. `lookup` may block, and fails with `NotFound` for an unknown name.
    pub async fn get(
        &self,
        key: &str,
        staleness: Staleness,
        lookup: impl FnOnce() -> io::Result<V> + Send + 'static,
    ) -> io::Result<V> {
        let mut lookups = self.start(key, lookup);
        let patience = {
            let lookups = lookups.borrow();
            let left = staleness.patience.saturating_sub(lookups.begun.elapsed());
            lookups.usable(staleness).map_or(Duration::MAX, |_| left)
        };
        drop(tokio::time::timeout(patience, lookups.changed()).await);
        let lookups = lookups.borrow();
        lookups.usable(staleness).cloned().ok_or_else(|| io::Error::other(lookups.failure.clone()))
    }

    /// Starts the lookup unless one is in flight. The receiver is notified of its end.
    fn start(
        &self,
        key: &str,
        lookup: impl FnOnce() -> io::Result<V> + Send + 'static,
    ) -> watch::Receiver<Lookups<V>> {
        let sender = self.entry(key);
        let receiver = sender.subscribe();
        let mut is_first = false;
        sender.send_if_modified(|lookups| {
            if !lookups.is_in_flight {
                is_first = true;
                lookups.is_in_flight = true;
                lookups.begun = Instant::now();
            }
            false
        });
        if is_first {
            let finish = move |result| sender.send_modify(|lookups| lookups.finish(result));
            let thread = std::thread::Builder::new().name("lookup".to_owned());
            let fail = finish.clone();
            if let Err(error) = thread.spawn(move || finish(lookup())) {
                fail(Err(error));
            }
        }
        receiver
    }

    fn entry(&self, key: &str) -> watch::Sender<Lookups<V>> {
        let mut keys = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if keys.len() >= KEYS_MAX && !keys.contains_key(key) {
            let oldest = keys.values().map(|lookups| lookups.borrow().begun).min();
            keys.retain(|_, lookups| Some(lookups.borrow().begun) != oldest);
        }
        keys.entry(key.to_owned()).or_insert_with(|| watch::Sender::new(Lookups::new())).clone()
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{NotFound, TimedOut};
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn a_result_outlasts_failures_and_only_for_peers_its_name() {
        let results = [Err(TimedOut), Ok(1), Ok(2), Err(TimedOut), Err(NotFound), Err(TimedOut), Ok(3)];
        for (staleness, deleted) in
            [(Staleness::PEER, 2), (Staleness::CLIENT, 0), (Staleness::CERTIFICATE, 0)]
        {
            let cache = Cache::new();
            let staleness = Staleness { patience: Duration::MAX, ..staleness };
            for (result, expected) in results.into_iter().zip([0, 1, 2, 2, deleted, deleted, 3]) {
                let found = cache.get("a", staleness, move || result.map_err(io::Error::from)).await;
                assert_eq!(found.unwrap_or(0), expected);
            }
        }
    }

    /// Regression: without DNS a new leader could not connect to its followers. With slow DNS no member could connect,
    /// because each attempt began a new lookup.
    #[tokio::test]
    async fn a_slow_lookup_serves_later_callers_and_a_silent_one_blocks_none() {
        let cache = Cache::new();
        let (respond, response) = mpsc::channel();
        drop(cache.start("a", move || response.recv().map_err(io::Error::other)));
        let later = cache.get("a", Staleness::PEER, || Ok(0));
        let (found, ()) = tokio::join!(biased; later, async { respond.send(1).unwrap() });
        assert_eq!(found.unwrap(), 1);

        let (_silent, response) = mpsc::channel();
        let found = cache.get("a", Staleness::PEER, move || response.recv().map_err(io::Error::other));
        assert_eq!(found.await.unwrap(), 1);
    }

    #[test]
    fn the_number_of_keys_is_bounded() {
        let cache = Cache::<()>::new();
        (0..KEYS_MAX + 9).for_each(|key| drop(cache.entry(&key.to_string())));
        assert!(cache.0.lock().unwrap().len() <= KEYS_MAX);
    }
}
