//! The counters of this member since its start, for `/metrics`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use raftlog::{Durations, Histogram};

use crate::counter::{Counter, FROM_1_MS, FROM_1_S, FROM_10_MS, FROM_100_MS};
use crate::grpc::Failure;
use crate::member::ApplyTimes;

/// All counters of a member, except the counters of [gRPC calls](crate::grpc::GrpcMetrics).
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Keys put, including those in transactions.
    pub(crate) puts: Counter,
    /// Bytes of the keys and values that were put.
    pub(crate) put_bytes: Counter,
    /// Keys deleted, by requests and by revoked leases.
    pub(crate) deletes: Counter,
    /// Range requests answered.
    pub(crate) ranges: Counter,
    /// Batches that took too long to apply.
    pub(crate) slow_applies: Counter,
    /// Requests that the member had no memory for.
    pub(crate) memory_refusals: Counter,
    /// Transactions answered or applied.
    pub(crate) txns: Counter,
    /// Leases granted.
    pub(crate) leases_granted: Ttls,
    /// Leases revoked by clients.
    pub(crate) leases_revoked: Counter,
    /// Leases revoked because they expired.
    pub(crate) leases_expired: Counter,
    /// Successful lease renewals.
    pub(crate) leases_renewed: Counter,
    /// Promotions of learners requested while this member was the leader.
    pub(crate) promotions: Promotions,
    /// Whether a snapshot from another member is being installed.
    pub(crate) installing: AtomicBool,
    /// Failed read-index requests.
    pub(crate) read_indexes_failed: Counter,
    /// `/health` responses that reported a healthy member.
    pub(crate) health_successes: Counter,
    /// `/health` responses that reported an unhealthy member.
    pub(crate) health_failures: Counter,
    /// The results of the checks of `/livez` and `/readyz`.
    pub(crate) checked: CheckResults,
    /// How long requests take to be applied.
    pub(crate) applied: ApplyTimes,
    /// How long disk operations take.
    pub(crate) times: DiskTimes,
}

/// How often a health check succeeded and failed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outcomes {
    pub(crate) successes: u64,
    pub(crate) errors: u64,
    /// The result of the last run; `None` before the first.
    pub(crate) was_well: Option<bool>,
}

/// The number of health checks of `/livez` and `/readyz`.
pub(crate) const CHECKS_LEN: usize = 5;

/// The results of each health check, in the order of the checks' table. The lock is held only briefly.
pub(crate) type CheckResults = Mutex<[Outcomes; CHECKS_LEN]>;

/// Granted leases, by their time to live.
#[derive(Debug, Default)]
pub(crate) struct Ttls {
    /// The number of leases with a TTL of at most 1 s, 2 s, 4 s and so on, and last of all longer ones.
    counts: [Counter; FROM_1_S.len() + 1],
    /// The sum of all TTLs, in seconds.
    seconds: Counter,
}

impl Ttls {
    /// Counts a lease with this TTL in seconds.
    pub(crate) fn add(&self, ttl: i64) {
        let ttl = ttl.unsigned_abs();
        let doublings = ttl.next_power_of_two().ilog2() as usize;
        self.counts[doublings.min(FROM_1_S.len())].add(1);
        self.seconds.add(ttl);
    }

    pub(crate) fn get(&self) -> Histogram {
        Histogram {
            bounds: FROM_1_S.to_vec(),
            counts: self.counts.iter().map(Counter::get).collect(),
            sum: self.seconds.get() as f64,
        }
    }
}

/// The results of promoting learners.
#[derive(Debug, Default)]
pub(crate) struct Promotions {
    pub(crate) successes: Counter,
    /// The number of failures by error message, of which there are few. The lock is held only to count.
    failures: Mutex<BTreeMap<Cow<'static, str>, u64>>,
}

impl Promotions {
    pub(crate) fn failed(&self, failure: &Failure) {
        let mut failures = self.failures.lock();
        *failures.entry(failure.text.clone()).or_default() += 1;
    }

    /// The number of failures by error message.
    pub(crate) fn failures(&self) -> BTreeMap<Cow<'static, str>, u64> {
        self.failures.lock().clone()
    }
}

/// Durations of operations that wait for a disk.
#[derive(Debug)]
pub(crate) struct DiskTimes {
    /// Committing a batch of changes to the backend.
    pub(crate) commits: Durations,
    /// Defragmentation.
    pub(crate) defrags: Durations,
    /// Sending a snapshot to a client.
    pub(crate) snapshots: Durations,
    /// Hashing all records of the database (`Hash`).
    pub(crate) hashes: Durations,
    /// Hashing the keyspace at a revision (`HashKV`).
    pub(crate) revision_hashes: Durations,
}

impl Default for DiskTimes {
    fn default() -> Self {
        Self {
            commits: Durations::new(&FROM_1_MS),
            defrags: Durations::new(&FROM_100_MS),
            snapshots: Durations::new(&FROM_10_MS),
            hashes: Durations::new(&FROM_10_MS[..15]),
            revision_hashes: Durations::new(&FROM_10_MS[..15]),
        }
    }
}
