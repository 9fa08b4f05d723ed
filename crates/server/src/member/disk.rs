//! The free disk space of this member.
//!
//! A member cannot write to a full disk, so it stops. But deletes and compactions, which free space, need a
//! running member and some disk space. So requests that need space are rejected
//! [before](crate::maintenance::space) the disk is full. This module measures, and the [`policy`] decides.
//!
//! Clients can write more than the reserve between two checks. So each check also sets how many bytes may be
//! admitted until the next one; further requests wait for that check.

pub(crate) mod policy;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use backend::{Backend, Size};
use config::Config;
use host::Host;
use tokio::sync::{Mutex, Notify, watch};

use self::policy::{Decision, Facts, Level, Peer, UNLIMITED};

/// The disk space that a byte of a request takes at most: once in the log, and for a key twice in the state
/// and twice in the workspace.
const COPIES: u64 = 5;

/// Whether the disk is nearly full.
#[derive(Debug)]
pub(crate) struct Disk {
    host: Host,
    data_dir: PathBuf,
    /// The directory of the log, if it is on another disk.
    wal_dir: Option<PathBuf>,
    last: watch::Sender<Arc<DiskCheck>>,
    /// The total cost of the requests that have arrived, and of those that have ended.
    arrived: AtomicU64,
    ended: AtomicU64,
    /// A request is admitted if the total cost of the earlier ones is at most this.
    limit: AtomicU64,
    /// Notified when a request waits for a check.
    pub(crate) check_wanted: Notify,
    checked: Notify,
    /// Held while the tables are rewritten, because the workspace suffices for one rewrite.
    pub(crate) rewriting: Arc<Mutex<()>>,
}

/// The result of a check.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskCheck {
    pub(crate) facts: Facts,
    pub(crate) decision: Decision,
    /// The total cost of the requests that the check has seen on the disk or in the write buffer.
    ended: u64,
}

impl DiskCheck {
    /// Decides again with newer facts about the other members.
    pub(crate) fn with_peers(mut self, peers: Vec<Peer>) -> Self {
        self.facts.peers = peers;
        Self { decision: policy::decide(&self.facts, &self.decision), ..self }
    }

    /// The free space of the fuller disk.
    pub(crate) fn free(&self) -> u64 {
        self.facts.free.min(self.facts.free_for_log.unwrap_or(UNLIMITED))
    }

    /// The members that have no room for puts.
    pub(crate) fn full_members(&self) -> impl Iterator<Item = u64> {
        let peers = self.facts.peers.iter().map(|peer| (peer.id, peer.level));
        let members = peers.chain([(self.facts.id, Some(self.decision.level))]);
        members.filter(|(_, level)| *level >= Some(Level::Scarce)).map(|(id, _)| id)
    }

    /// Why this member cannot catch up, if its disk is the cause.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let missing = self.facts.snapshot_missing;
        (missing > 0)
            .then(|| format!("the member needs {missing} more bytes of disk space to receive a snapshot, plus 200 MiB for later writes"))
    }
}

/// A request that needs space, from its arrival to its end.
#[derive(Debug)]
pub(crate) struct Ticket<'a> {
    disk: &'a Disk,
    /// The total cost of the earlier requests.
    before: u64,
    cost: u64,
}

impl Disk {
    pub(crate) fn new(host: Host, config: &Config) -> Self {
        let reserve_max = config.disk_reserve_bytes;
        let device = |dir: &Path| dir.metadata().ok().map(|metadata| metadata.dev());
        // Until the first check, the cluster may depend on this member.
        let facts = Facts { reserve_max, is_voter: true, ..Facts::default() };
        Self {
            host,
            data_dir: config.data_dir.clone(),
            wal_dir: config.wal_dir.clone().filter(|dir| device(dir) != device(&config.data_dir)),
            last: watch::Sender::new(Arc::new(DiskCheck { facts, ..DiskCheck::default() })),
            arrived: AtomicU64::new(0),
            ended: AtomicU64::new(0),
            limit: AtomicU64::new(if reserve_max == 0 { UNLIMITED } else { 0 }),
            check_wanted: Notify::new(),
            checked: Notify::new(),
            rewriting: Arc::default(),
        }
    }

    /// The last recorded check.
    pub(crate) fn last(&self) -> Arc<DiskCheck> {
        Arc::clone(&self.last.borrow())
    }

    /// Whether disk space was scarce at the last check.
    pub(crate) fn is_scarce(&self) -> bool {
        self.last().decision.level >= Level::Scarce
    }

    /// Whether disk space was scarce or nearly so at the last check.
    pub(crate) fn is_short(&self) -> bool {
        self.last().decision.level >= Level::Short
    }

    /// Adds the sizes on the disk to `facts`, and decides. This calls the file system, so it may block for a moment.
    ///
    /// # Errors
    /// Fails if the backend does.
    pub(crate) fn check(&self, backend: &dyn Backend, facts: Facts) -> backend::Result<DiskCheck> {
        let ended = self.ended.load(Ordering::Acquire);
        let state = backend.size()?;
        let mut check = self.measure(Facts { state, unfinished: 0, ..facts });
        if check.decision.missing > 0 || check.decision.log_max.is_some() {
            // This lists all files, which is not worth it while there is room.
            check = self.measure(Facts { unfinished: backend.unfinished_bytes()?, ..check.facts });
        }
        Ok(DiskCheck { ended, ..check })
    }

    /// Decides for a state of this size, with the space that is free now and the other facts of the last check.
    pub(crate) fn decide_for(&self, state: Size, live: u64) -> Decision {
        self.measure(Facts { state, live, is_rewriting: false, ..self.last().facts.clone() }).decision
    }

    /// Whether a state of this size must be opened without its own compactions, because they could fill the disk.
    pub(crate) fn pauses_compactions(&self, state: Size) -> bool {
        self.decide_for(state, state.total_bytes).pauses_compactions
    }

    fn measure(&self, mut facts: Facts) -> DiskCheck {
        let free = |dir: &Path| {
            self.host.free_bytes().or_else(|| raftlog::free_disk_bytes(dir)).unwrap_or(UNLIMITED)
        };
        let last = self.last();
        facts.reserve_max = last.facts.reserve_max;
        facts.received = raftlog::received_snapshot_bytes(&self.data_dir.join("member"));
        facts.free = free(&self.data_dir);
        facts.free_for_log = self.wal_dir.as_deref().map(free);
        DiskCheck { decision: policy::decide(&facts, &last.decision), facts, ended: 0 }
    }

    /// Stores a check as the most recent check.
    pub(crate) fn record(&self, check: &DiskCheck) {
        let was_scarce = self.is_scarce();
        let free = check.free();
        self.last.send_replace(Arc::new(check.clone()));
        if self.is_scarce() && !was_scarce {
            tracing::warn!(free, "disk is nearly full; delete keys and compact, or free disk space");
        } else if was_scarce && !self.is_scarce() {
            tracing::info!(free, "disk space is sufficient again");
        }
    }

    /// Admits the requests that fit, and at least the oldest one.
    pub(crate) fn admit(&self, check: &DiskCheck) {
        self.limit.store(check.ended.saturating_add(check.decision.spare / COPIES), Ordering::Release);
        self.checked.notify_waiters();
    }

    /// Registers a request. The caller keeps the ticket until the request is applied or has failed.
    pub(crate) fn ticket(&self, cost: u64) -> Ticket<'_> {
        Ticket { disk: self, before: self.arrived.fetch_add(cost, Ordering::Relaxed), cost }
    }
}

impl Ticket<'_> {
    pub(crate) fn is_admitted(&self) -> bool {
        self.before <= self.disk.limit.load(Ordering::Acquire)
    }

    /// Asks for checks until the request is admitted or `is_refused`.
    pub(crate) async fn wait(&self, is_refused: impl Fn() -> bool) {
        loop {
            let checked = self.disk.checked.notified();
            if self.is_admitted() || is_refused() {
                return;
            }
            self.disk.check_wanted.notify_one();
            checked.await;
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.disk.ended.fetch_add(self.cost, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_in_flight_count_against_the_spare_space() {
        let disk = Disk::new(Host::REAL, &Config::default());
        let admit = |spare| {
            let mut check = disk.check(&backend::MemBackend::new(), Facts::default()).unwrap();
            check.decision.spare = spare;
            disk.admit(&check);
        };
        let [first, second, third] = [(); 3].map(|()| disk.ticket(100));
        admit(150 * COPIES);
        assert_eq!([&first, &second, &third].map(Ticket::is_admitted), [true, true, false]);
        drop(first);
        admit(0);
        assert!(!third.is_admitted());
        drop(second);
        admit(0);
        assert!(third.is_admitted(), "the oldest request never waits for others");
    }
}
