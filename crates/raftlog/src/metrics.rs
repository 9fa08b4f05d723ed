//! Metrics of the log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A longer sync is logged, as in etcd.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// The upper bounds of the buckets for syncs, in seconds. Longer syncs are counted in one more bucket.
pub(crate) const BOUNDS: &[f64] = &[
    0.000_125, 0.000_25, 0.000_5, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512,
    1.024, 2.048, 4.096, 8.192,
];
/// The upper bounds of the buckets for round trips to other members.
const ROUND_TRIPS: &[f64] = &[
    0.000_1, 0.000_2, 0.000_4, 0.000_8, 0.001_6, 0.003_2, 0.006_4, 0.012_8, 0.025_6, 0.051_2, 0.102_4,
    0.204_8, 0.409_6, 0.819_2, 1.638_4, 3.276_8,
];
/// The upper bounds of the buckets for snapshots.
const SNAPSHOTS: &[f64] = &[0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 25.6, 51.2];

/// A histogram of durations.
#[derive(Debug, Clone, PartialEq)]
pub struct Histogram {
    /// The upper bounds of all buckets except the last, in seconds.
    pub bounds: Vec<f64>,
    /// The number of durations in each bucket. There is one more bucket than there are bounds.
    pub counts: Vec<u64>,
    /// The sum of all durations, in seconds.
    pub sum: f64,
}

impl Histogram {
    /// The number of durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

/// Collects durations from any thread, without a lock.
#[derive(Debug)]
pub struct Durations {
    bounds: &'static [f64],
    counts: Box<[AtomicU64]>,
    nanos: AtomicU64,
}

impl Durations {
    /// Creates an empty histogram. The upper bounds of the buckets must be ascending.
    pub fn new(bounds: &'static [f64]) -> Self {
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self { bounds, counts, nanos: AtomicU64::new(0) }
    }

    /// Adds a duration.
    pub fn add(&self, duration: Duration) {
        self.add_many(duration, 1);
    }

    /// Adds the same duration `many` times.
    pub fn add_many(&self, duration: Duration, many: u64) {
        let bucket = self.bounds.partition_point(|&bound| bound < duration.as_secs_f64());
        self.counts[bucket].fetch_add(many, Ordering::Relaxed);
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.nanos.fetch_add(nanos.saturating_mul(many), Ordering::Relaxed);
    }

    /// The current histogram.
    pub fn get(&self) -> Histogram {
        Histogram {
            bounds: self.bounds.to_vec(),
            counts: self.counts.iter().map(|count| count.load(Ordering::Relaxed)).collect(),
            sum: Duration::from_nanos(self.nanos.load(Ordering::Relaxed)).as_secs_f64(),
        }
    }
}

/// Metrics since the node was opened.
#[derive(Debug, Clone, PartialEq)]
pub struct Metrics {
    /// The durations of synced writes to the log, one for each batch.
    pub fsync: Histogram,
    /// The number of bytes written to the log.
    pub bytes_written: u64,
    /// The number of entries and other changes written to the log.
    pub changes_written: u64,
    /// The number of applied entries.
    pub entries_applied: u64,
    /// The number of batches in which entries were applied.
    pub batches_applied: u64,
    /// The number of proposals that are not applied yet.
    pub proposals_pending: u64,
    /// The size of the proposals that are not applied yet, in bytes.
    pub proposal_bytes_pending: u64,
    /// The number of bytes that are queued to be written to the log.
    pub bytes_unwritten: u64,
    /// The size of the entries in memory, in bytes.
    pub cache_bytes: u64,
    /// How often the leader changed.
    pub leader_changes: u64,
    /// The number of snapshots received from other members and installed.
    pub snapshots_installed: u64,
    /// The number of read-index requests that timed out.
    pub slow_read_indexes: u64,
    /// The number of heartbeats that this member sent too late as the leader.
    pub late_heartbeats: u64,
    /// Metrics for each other member.
    pub peers: BTreeMap<u64, PeerMetrics>,
}

/// Metrics of the communication with another member.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct PeerMetrics {
    /// Whether the last heartbeat, vote or read-index request reached the member.
    pub is_active: bool,
    /// How often the member became unreachable.
    pub disconnects: u64,
    /// The number of messages that did not reach the member.
    pub failures: u64,
    /// The snapshots sent to the member.
    pub snapshots_sent: SnapshotMetrics,
    /// The snapshots received from the member.
    pub snapshots_received: SnapshotMetrics,
    /// The round-trip times of heartbeats, votes and read-index requests.
    pub round_trips: Histogram,
    /// The number of bytes sent to the member.
    pub bytes_sent: u64,
    /// The number of bytes received from the member.
    pub bytes_received: u64,
}

/// Metrics of the snapshots between this member and another, in one direction.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct SnapshotMetrics {
    /// The number of current transfers.
    pub under_way: u64,
    /// The number of snapshots that were not received completely or not installed.
    pub failures: u64,
    /// The durations of successful transfers, including the installation.
    pub took: Histogram,
}

/// The counters for another member that are updated without a lock.
#[derive(Debug)]
pub(crate) struct Traffic {
    pub(crate) round_trips: Durations,
    pub(crate) sent: AtomicU64,
    pub(crate) received: AtomicU64,
}

impl Default for Traffic {
    fn default() -> Self {
        Self {
            round_trips: Durations::new(ROUND_TRIPS),
            sent: AtomicU64::new(0),
            received: AtomicU64::new(0),
        }
    }
}

/// The metrics of the snapshots in one direction, for each other member. The lock is only held to look up a
/// member.
#[derive(Debug, Default)]
pub(crate) struct Snapshots(Mutex<BTreeMap<u64, Arc<Transfers>>>);

#[derive(Debug)]
struct Transfers {
    under_way: AtomicU64,
    failures: AtomicU64,
    took: Durations,
}

impl Default for Transfers {
    fn default() -> Self {
        let under_way = AtomicU64::new(0);
        let failures = AtomicU64::new(0);
        Self { under_way, failures, took: Durations::new(SNAPSHOTS) }
    }
}

impl Snapshots {
    /// Runs a transfer and counts its result. A transfer that is dropped does not count as a failure.
    pub(crate) async fn count<T, E>(
        &self,
        member: u64,
        transfer: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let transfers = Arc::clone(self.0.lock().entry(member).or_default());
        let _under_way = UnderWay::begin(&transfers.under_way);
        let watch = Stopwatch::start();
        let ended = transfer.await;
        if ended.is_ok() {
            transfers.took.add(watch.elapsed());
        } else {
            transfers.failures.fetch_add(1, Ordering::Relaxed);
        }
        ended
    }

    /// Counts a failed attempt of a transfer that goes on.
    pub(crate) fn count_failure(&self, member: u64) {
        self.0.lock().entry(member).or_default().failures.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn get(&self, member: u64) -> SnapshotMetrics {
        let transfers = self.0.lock().get(&member).cloned().unwrap_or_default();
        SnapshotMetrics {
            under_way: transfers.under_way.load(Ordering::Relaxed),
            failures: transfers.failures.load(Ordering::Relaxed),
            took: transfers.took.get(),
        }
    }
}

/// Increments a counter until it is dropped.
struct UnderWay<'a>(&'a AtomicU64);

impl<'a> UnderWay<'a> {
    fn begin(count: &'a AtomicU64) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[derive(Debug)]
pub(crate) struct LogMetrics {
    syncs: Durations,
    bytes: AtomicU64,
    changes: AtomicU64,
    /// The index of the last snapshot that was offered, and the disk space that was missing for it.
    offer: Mutex<(u64, u64)>,
}

impl Default for LogMetrics {
    fn default() -> Self {
        Self {
            syncs: Durations::new(BOUNDS),
            bytes: AtomicU64::new(0),
            changes: AtomicU64::new(0),
            offer: Mutex::default(),
        }
    }
}

impl LogMetrics {
    pub(crate) fn written(&self, elapsed: Duration, bytes: u64, changes: usize) {
        if elapsed > SLOW_SYNC {
            tracing::warn!(took = ?elapsed, expected_duration = ?SLOW_SYNC, "slow fdatasync");
        }
        self.syncs.add(elapsed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.changes.fetch_add(changes as u64, Ordering::Relaxed);
    }

    pub(crate) fn offered(&self, index: u64, missing_bytes: u64) {
        *self.offer.lock() = (index, missing_bytes);
    }

    /// The space that is missing for a snapshot, unless another leader's entries have replaced the snapshot.
    pub(crate) fn snapshot_missing_bytes(&self, applied: Option<u64>) -> u64 {
        let (index, missing_bytes) = *self.offer.lock();
        if applied < Some(index) { missing_bytes } else { 0 }
    }

    pub(crate) fn fsync(&self) -> Histogram {
        self.syncs.get()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct ApplyMetrics {
    entries: AtomicU64,
    batches: AtomicU64,
}

impl ApplyMetrics {
    pub(crate) fn applied(&self, entries: usize) {
        self.entries.fetch_add(entries as u64, Ordering::Relaxed);
        self.batches.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn entries(&self) -> u64 {
        self.entries.load(Ordering::Relaxed)
    }

    pub(crate) fn batches(&self) -> u64 {
        self.batches.load(Ordering::Relaxed)
    }
}

/// Measures a duration for the metrics. Nothing else may depend on it.
pub(crate) struct Stopwatch(Instant);

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_duration_is_counted_in_the_first_bucket_that_includes_it() {
        let metrics = LogMetrics::default();
        metrics.written(Duration::from_micros(125), 10, 1);
        metrics.written(Duration::from_micros(126), 10, 1);
        metrics.written(Duration::from_secs(9), 10, 1);
        let fsync = metrics.fsync();
        assert_eq!((fsync.counts[0], fsync.counts[1], fsync.counts[BOUNDS.len()]), (1, 1, 1));
        assert_eq!((fsync.count(), metrics.bytes(), metrics.changes()), (3, 30, 3));
    }

    #[tokio::test]
    async fn a_snapshot_is_counted_until_it_arrives_fails_or_is_dropped() {
        let snapshots = Snapshots::default();
        let seen = || {
            let SnapshotMetrics { under_way, failures, took } = snapshots.get(7);
            (under_way, failures, took.count())
        };
        let arrives = async {
            assert_eq!(seen(), (1, 0, 0));
            Ok::<_, ()>(())
        };
        assert_eq!(snapshots.count(7, arrives).await, Ok(()));
        assert_eq!(snapshots.count(7, async { Err::<(), _>("lost") }).await, Err("lost"));
        let given_up = snapshots.count(7, std::future::pending::<Result<(), ()>>());
        assert!(given_up.now_or_never().is_none());
        assert_eq!(seen(), (0, 1, 1));
        assert_eq!(snapshots.get(8).took.count(), 0);
    }
}
