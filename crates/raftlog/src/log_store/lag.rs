//! Members that are far behind: when they receive a snapshot instead of entries, and how long the log is kept
//! for them.
//!
//! openraft chooses between entries and a snapshot only when it starts a stream, and keeps the log from there
//! on while the stream lasts. A member that receives entries more slowly than they are written would make it
//! keep all of them. So its stream is ended, and openraft chooses again.
//!
//! After a snapshot the member needs the entries that follow it. If these were purged, it would need another
//! snapshot; with a large state this would repeat forever. So the log is not purged until the member has
//! almost caught up:
//!
//! ```text
//!         snapshot is sent   member catches up
//! log  ──┼─────────────────┼──────────────────┼──►
//!        └ kept from here on                  └ until here
//! ```
//!
//! A large snapshot may take hours, so there is no time limit. But no member can prevent purging forever:
//!
//! - While the snapshot is sent, the log may grow by the size of the snapshot, plus the usual size between
//!   two snapshots. If it grows faster, the member receives data more slowly than it is written, and could
//!   not follow the log either; or the snapshot never arrives.
//! - After that the member must come closer to the end of the log, however slowly, before the log has grown
//!   by [`ROOM`] times that size.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::config::Config;
use crate::log_store::durable::Durable;
use crate::metrics::LogMetrics;

/// How much more the log may grow while the member catches up than while the snapshot is sent. With 4, a
/// member catches up in time if it receives entries 25 % faster than they are written.
const ROOM: u64 = 4;

/// Decides which members need a snapshot, and whether the log must be kept for a member.
#[derive(Debug)]
pub(crate) struct Lag {
    /// How many entries a member may be behind the newest snapshot before it receives one.
    max: u64,
    /// How many entries before a snapshot are always kept in the log.
    keep_entries: u64,
    /// The maximum size of the entries between two snapshots, in bytes.
    snapshot_bytes: u64,
    /// The index of the newest snapshot.
    snapshot: AtomicU64,
    /// The end of the durable log.
    durable: Arc<Durable>,
    /// The number of bytes written to the log.
    log: Arc<LogMetrics>,
    /// The members that are receiving a snapshot, or catching up after one.
    receivers: Mutex<BTreeMap<u64, Receiver>>,
}

#[derive(Debug)]
enum Receiver {
    /// The member is receiving a snapshot.
    Receiving {
        /// The running attempts. A new one may start before the previous has ended.
        attempts: usize,
        /// The bytes written to the log when the first attempt started.
        since: u64,
        /// The size of the snapshot in bytes.
        size: u64,
    },
    /// The member has the snapshot, and receives the entries after it.
    CatchingUp {
        /// The smallest number of entries that it was behind the end of the log.
        behind: u64,
        /// The end of the log when `behind` was measured.
        end: u64,
        /// The end of the log when the snapshot had arrived.
        backlog_end: u64,
        /// The bytes written to the log when the snapshot had arrived.
        since: u64,
        /// The size of the snapshot in bytes.
        size: u64,
    },
}

impl Lag {
    /// At each snapshot the log is purged, except for its last `keep_entries`, unless there is little to
    /// purge. A member that is two snapshots behind these needs a snapshot: openraft would not start to send
    /// it entries again.
    pub(crate) fn new(config: &Config, durable: Arc<Durable>, log: Arc<LogMetrics>) -> Self {
        let Config { snapshot_entries, snapshot_bytes, keep_entries, .. } = *config;
        Self {
            max: snapshot_entries.saturating_mul(2).saturating_add(keep_entries),
            keep_entries,
            snapshot_bytes,
            snapshot: AtomicU64::new(0),
            durable,
            log,
            receivers: Mutex::default(),
        }
    }

    /// Records that there is a snapshot at `index`.
    pub(crate) fn snapshot(&self, index: u64) {
        self.snapshot.fetch_max(index, Ordering::Relaxed);
    }

    /// Whether a member whose log ends at `index` needs a snapshot.
    pub(crate) fn is_too_great(&self, index: u64) -> bool {
        index.saturating_add(self.max) < self.snapshot.load(Ordering::Relaxed)
    }

    /// Records that a snapshot is being sent to a member. From now on the log is kept for it.
    pub(crate) fn send_state(&self, to: u64) -> SnapshotTransfer<'_> {
        let mut receivers = self.receivers.lock();
        match receivers.get_mut(&to) {
            // A retry does not reset the limits.
            Some(Receiver::Receiving { attempts, .. }) => *attempts += 1,
            Some(Receiver::CatchingUp { .. }) | None => {
                let since = self.log.bytes();
                receivers.insert(to, Receiver::Receiving { attempts: 1, since, size: 0 });
            }
        }
        SnapshotTransfer { lag: self, to }
    }

    /// Records that the log of a member reaches `index`.
    pub(crate) fn reached(&self, member: u64, index: u64) {
        let mut receivers = self.receivers.lock();
        let Some(Receiver::CatchingUp { behind, end, backlog_end, .. }) = receivers.get_mut(&member) else {
            return;
        };
        let end_now = self.durable.next();
        let behind_now = end_now.saturating_sub(index.saturating_add(1));
        if behind_now <= self.keep_entries && index.saturating_add(1) >= *backlog_end {
            // The entries that it lacks are kept anyway. The backlog may have as few, but exceed the log's limit in bytes.
            receivers.remove(&member);
        } else if behind_now < *behind {
            *behind = behind_now;
            *end = end_now;
        }
    }

    /// Whether the log must not be purged at the moment. Forgets members that have exceeded their limits.
    pub(crate) fn keeps_the_log(&self) -> bool {
        let written = self.log.bytes();
        let end_now = self.durable.next();
        let has_room = |since: u64, size: u64, times: u64| {
            let most = size.saturating_add(self.snapshot_bytes).saturating_mul(times);
            written.saturating_sub(since) <= most
        };
        let mut receivers = self.receivers.lock();
        receivers.retain(|_, receiver| match *receiver {
            Receiver::Receiving { attempts, since, size } => attempts > 0 && has_room(since, size, 1),
            Receiver::CatchingUp { end, since, size, .. } => {
                end_now.saturating_sub(end) <= self.max && has_room(since, size, ROOM)
            }
        });
        !receivers.is_empty()
    }
}

/// An attempt to send a snapshot to a member. Dropping it means that the attempt has failed.
#[derive(Debug)]
pub(crate) struct SnapshotTransfer<'a> {
    lag: &'a Lag,
    to: u64,
}

impl SnapshotTransfer<'_> {
    /// Sets the size of the snapshot.
    pub(crate) fn set_size(&self, bytes: u64) {
        if let Some(Receiver::Receiving { size, .. }) = self.lag.receivers.lock().get_mut(&self.to) {
            *size = bytes;
        }
    }

    /// Whether the log is still kept for the member.
    pub(crate) fn is_kept(&self) -> bool {
        self.lag.receivers.lock().contains_key(&self.to)
    }

    /// Records that the member has received the complete snapshot.
    pub(crate) fn arrived(self) {
        let end = self.lag.durable.next();
        let since = self.lag.log.bytes();
        if let Some(receiver) = self.lag.receivers.lock().get_mut(&self.to) {
            let (Receiver::Receiving { size, .. } | Receiver::CatchingUp { size, .. }) = *receiver;
            *receiver = Receiver::CatchingUp { behind: u64::MAX, end, backlog_end: end, since, size };
        }
    }
}

impl Drop for SnapshotTransfer<'_> {
    fn drop(&mut self) {
        if let Some(Receiver::Receiving { attempts, .. }) = self.lag.receivers.lock().get_mut(&self.to) {
            *attempts = attempts.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const MEMBER: u64 = 7;

    /// There are 1000 bytes between snapshots, and a member may be 250 entries behind the newest.
    fn lag() -> Lag {
        let usual = Config::new(1, 1, "unused");
        let config = Config { snapshot_entries: 100, snapshot_bytes: 1000, keep_entries: 50, ..usual };
        Lag::new(&config, Arc::default(), Arc::default())
    }

    fn write(lag: &Lag, bytes: u64) {
        lag.log.written(Duration::ZERO, bytes, 1);
    }

    /// A time limit would not work: a snapshot may take any time, and would be useless if the log after it
    /// were purged.
    #[test]
    fn the_log_is_kept_for_a_snapshot_until_it_grows_by_more_than_its_size() {
        let lag = lag();
        assert!(!lag.keeps_the_log());
        let transfer = lag.send_state(MEMBER);
        transfer.set_size(1_000_000);
        write(&lag, 1_000_000);
        assert!(lag.keeps_the_log());
        // A retry does not reset the limits.
        let next = lag.send_state(MEMBER);
        drop(transfer);
        next.set_size(1_000_000);
        write(&lag, 1000);
        assert!(lag.keeps_the_log());
        write(&lag, 1);
        assert!(!lag.keeps_the_log(), "the log grows faster than the snapshot is sent");
        assert!(!next.is_kept());
        next.arrived();
        assert!(!lag.keeps_the_log());
    }

    /// The limit is in bytes because entries can be large. Otherwise a member that dies after receiving the
    /// snapshot could make the log grow by tens of gigabytes.
    #[test]
    fn the_log_kept_for_a_member_is_limited_in_bytes() {
        let lag = lag();
        let transfer = lag.send_state(MEMBER);
        transfer.set_size(9000);
        transfer.arrived();
        write(&lag, 40_000);
        assert!(lag.keeps_the_log());
        write(&lag, 1);
        assert!(!lag.keeps_the_log());
    }

    #[test]
    fn the_log_is_kept_for_a_backlog_of_few_large_entries() {
        let lag = lag();
        lag.durable.advance(0, 40);
        lag.send_state(MEMBER).arrived();
        lag.reached(MEMBER, 38);
        assert!(lag.keeps_the_log());
        lag.reached(MEMBER, 39);
        assert!(!lag.keeps_the_log());
    }

    #[test]
    fn the_log_is_not_kept_between_attempts() {
        let lag = lag();
        drop(lag.send_state(MEMBER));
        assert!(!lag.keeps_the_log());
    }

    /// Much is written while a large snapshot is sent. The next snapshot must not make the member start over.
    #[test]
    fn the_log_is_kept_while_a_member_catches_up() {
        let lag = lag();
        lag.durable.advance(0, 10_000);
        lag.send_state(MEMBER).arrived();
        let mut end = 10_000;
        for index in (1000..=9000).step_by(1000) {
            end += 200;
            lag.durable.advance(0, end);
            lag.reached(MEMBER, index);
            assert!(lag.keeps_the_log(), "{index} of {end}");
        }
        lag.reached(MEMBER, end - 51);
        assert!(!lag.keeps_the_log(), "the member has caught up");
    }

    #[test]
    fn the_log_is_not_kept_for_a_member_that_does_not_catch_up() {
        let lag = lag();
        lag.durable.advance(0, 10_000);
        lag.send_state(MEMBER).arrived();
        lag.reached(MEMBER, 1000);
        lag.durable.advance(0, 10_250);
        lag.reached(MEMBER, 1250);
        assert!(lag.keeps_the_log());
        lag.durable.advance(0, 10_251);
        lag.reached(MEMBER, 1251);
        assert!(!lag.keeps_the_log());
    }
}
