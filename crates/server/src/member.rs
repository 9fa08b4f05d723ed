//! The state that the parts of a running member share: the [`ReplicatedState`], and what belongs to this process.

pub(crate) mod access_sampler;
pub(crate) mod apply_times;
pub(crate) mod authenticator;
pub(crate) mod compactor;
pub(crate) mod counters;
pub(crate) mod damage;
pub(crate) mod disk;
mod lease_clock;
pub(crate) mod life;
pub(crate) mod memory;
pub(crate) mod parts;
pub(crate) mod refusals;
mod signals;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use api::LeaseId;
use api::etcdserverpb::ResponseHeader;
use backend::Backend;
use config::flags::Feature;
pub(crate) use datadir::Identity;
use parking_lot::{Mutex, RwLock};
use state::{AppliedMeta, Hashes, ReplicatedState};
use tokio::sync::{Notify, watch};

use self::access_sampler::AccessSampler;
pub(crate) use self::apply_times::ApplyTimes;
use self::authenticator::Authenticator;
use self::compactor::Compactions;
use self::counters::Counters;
use self::damage::Damage;
use self::disk::Disk;
use self::lease_clock::LeaseClock;
use self::memory::Memory;
use self::refusals::Refusals;
use self::signals::Signals;
use crate::audit::AuditLog;
use crate::clock::Clock;
use crate::propose::Proposals;
use crate::watch_hub::{self, Watches};

/// How many hashes of the store are computed at once. They take spare threads of the [budget](resources::ThreadBudget).
const HASHES_MAX: usize = 4;

/// The state of a running member. It dereferences to the replicated part, which only the Applier writes.
pub(crate) struct MemberState {
    replicated: Arc<ReplicatedState>,
    pub(crate) signals: Signals,
    pub(crate) host: host::Host,
    pub(crate) clock: Clock,
    /// Each time that the lessor gets comes from here.
    pub(crate) lease_clock: LeaseClock,
    pub(crate) backend: CurrentBackend,
    /// The leases whose checkpoints are in flight. Lock order: this before the lessor's lock.
    pub(crate) checkpointing: watch::Sender<BTreeSet<LeaseId>>,
    pub(crate) authenticator: Authenticator,
    /// The cost of the largest request that the NOSPACE alarm has refused here, and that an empty store would take. The lock is
    /// held while a request raises the alarm, so that concurrent rejected requests raise it only once.
    pub(crate) refused_cost: tokio::sync::Mutex<u64>,
    /// See [`hash`](Self::hash).
    hashes: Arc<tokio::sync::Semaphore>,
    pub(crate) disk: Disk,
    pub(crate) memory: Memory,
    /// Set when the flusher should not wait for a full write buffer.
    pub(crate) wants_flush: AtomicBool,
    pub(crate) proposals: Arc<Proposals>,
    pub(crate) watches: Watches,
    pub(crate) compactions: Compactions,
    pub(crate) applied: AppliedPosition,
    /// Notified when the rolling hashes of another member differ from this one's.
    pub(crate) suspected: Notify,
    /// The reason why this member must stop serving clients, once it is known to have diverged.
    pub(crate) diverged: watch::Sender<Option<String>>,
    /// Where a diverged member records the reason.
    pub(crate) data_dir: PathBuf,
    pub(crate) damage: Damage,
    pub(crate) counters: Counters,
    /// The keys that are read from this member, and written through any member.
    pub(crate) access_sampler: AccessSampler,
    /// The requests that clients send to this member.
    pub(crate) client_sampler: AccessSampler,
    pub(crate) refusals: Refusals,
    /// Set before the first entry is applied, if there is an audit log.
    pub(crate) audit: OnceLock<Arc<AuditLog>>,
    /// The enabled feature gates.
    pub(crate) features: Vec<Feature>,
    /// `--observer`.
    is_observer: bool,
    /// `--leader-priority`.
    pub(crate) leader_priority: u32,
}

impl Deref for MemberState {
    type Target = ReplicatedState;

    fn deref(&self) -> &ReplicatedState {
        &self.replicated
    }
}

impl fmt::Debug for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberState").field("member_id", &self.member_id).finish_non_exhaustive()
    }
}

/// The backend that holds the state. Installing a snapshot replaces it.
#[derive(Debug)]
pub(crate) struct CurrentBackend(RwLock<Arc<dyn Backend>>);

impl CurrentBackend {
    pub(crate) fn new(backend: Arc<dyn Backend>) -> Self {
        Self(RwLock::new(backend))
    }

    /// The current backend. Callers should not keep it for long, because an installed snapshot replaces it.
    pub(crate) fn get(&self) -> Arc<dyn Backend> {
        Arc::clone(&self.0.read())
    }

    /// Replaces the backend. Only the Applier calls this.
    pub(crate) fn replace(&self, backend: Arc<dyn Backend>) {
        *self.0.write() = backend;
    }
}

/// The applied position and the rolling hashes of the applied entries.
#[derive(Debug, Default)]
pub(crate) struct AppliedPosition {
    term: AtomicU64,
    index: AtomicU64,
    /// Guards the hashes. Held only briefly to read or update them.
    history: Mutex<History>,
}

/// Rolling hashes of the applied entries.
#[derive(Debug, Default)]
struct History {
    /// Index and hash of the last applied entry. `None` if no entry was applied; index 0 is a valid entry.
    last: Option<(u64, u64)>,
    /// Hashes at the indexes at which members are compared.
    passed: Hashes,
}

/// The number of hashes sent in a heartbeat response.
const BEACON: usize = 16;

impl AppliedPosition {
    pub(crate) fn new(meta: &AppliedMeta) -> Self {
        let position = Self::default();
        position.restart(meta);
        position
    }

    /// Publishes the position after a batch, with the hashes at the comparison indexes in the batch.
    pub(crate) fn set(&self, meta: &AppliedMeta, passed: Vec<(u64, u64)>) {
        self.term.store(meta.term(), Ordering::Release);
        self.index.store(meta.index(), Ordering::Release);
        let mut history = self.history.lock();
        history.passed.extend(passed);
        history.last = meta.last().map(|last| (last.index, meta.hash()));
    }

    /// Resets the position and the hashes after the state was replaced, because its history is different.
    pub(crate) fn restart(&self, meta: &AppliedMeta) {
        self.history.lock().passed = Hashes::default();
        self.set(meta, meta.compared().into_iter().collect());
    }

    /// All known hashes: those at recent comparison indexes, and the one at the applied index.
    pub(crate) fn hashes(&self) -> Hashes {
        let history = self.history.lock();
        let mut hashes = history.passed.clone();
        hashes.extend(history.last);
        hashes
    }

    /// The newest hashes, which the leader compares with its own.
    pub(crate) fn beacon(&self) -> Hashes {
        let history = self.history.lock();
        let mut hashes = history.passed.newest(BEACON);
        hashes.extend(history.last);
        hashes
    }

    /// Whether another member's hash differs from this one's at the newest index that both know.
    pub(crate) fn differs(&self, others: &Hashes) -> bool {
        let history = self.history.lock();
        let own = |index| {
            let last = history.last.filter(|(last, _)| *last == index).map(|(_, hash)| hash);
            history.passed.at(index).or(last)
        };
        let mut known = others.iter().rev().filter_map(|(index, hash)| Some((hash, own(index)?)));
        known.next().is_some_and(|(hash, own)| hash != own)
    }

    /// The term of the last applied entry.
    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::Acquire)
    }

    /// The index of the last applied entry.
    pub(crate) fn index(&self) -> u64 {
        self.index.load(Ordering::Acquire)
    }

    /// The rolling hash of all applied entries.
    pub(crate) fn hash(&self) -> u64 {
        self.history.lock().last.map_or(0, |(_, hash)| hash)
    }
}

impl MemberState {
    /// Computes a hash of the store on another thread. The thread stays busy after its client has left, so further hashes
    /// wait here, and leave threads for the Raft log.
    ///
    /// # Errors
    /// The runtime has shut down.
    pub(crate) async fn hash<T: Send + 'static>(
        &self,
        compute: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, tokio::task::JoinError> {
        let permit = Arc::clone(&self.hashes).acquire_owned().await;
        let work = move || {
            let _permit = permit;
            compute()
        };
        self.host.blocking(work).await
    }

    /// Whether this member refuses most calls, as a learner of etcd does. An observer serves them.
    pub(crate) fn refuses_as_learner(&self) -> bool {
        !self.is_observer && self.members.is_learner()
    }

    /// Whether this member refuses linearizable reads and renewals, because a standby may have been promoted.
    pub(crate) fn is_superseded(&self) -> bool {
        self.alarms.is_superseded() && !self.host.acts_as_etcd()
    }

    /// The parts of the state that the watch hub's thread reads.
    pub(crate) fn watch_source(&self) -> watch_hub::HubSource<'_> {
        let watches = &self.watches;
        let reader = &self.reader;
        let leader = &self.signals.leader;
        let users = &self.users;
        let raft_term = &self.applied.term;
        watch_hub::HubSource { watches, reader, users, leader, clock: self.clock, raft_term }
    }

    /// The header of a response at `revision`.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id.get(),
            member_id: self.member_id.get(),
            revision,
            raft_term: self.applied.term(),
            leader_id: self.signals.leader.id(),
        }
    }

    /// The header of a response at the store's current revision.
    pub(crate) fn header_now(&self) -> ResponseHeader {
        self.header(self.reader.revision())
    }
}

#[cfg(test)]
mod tests {
    use state::Entry;

    use super::*;

    /// Regression: the hashes of clients that had left could take all threads, also those that read the Raft log.
    #[tokio::test]
    async fn a_hash_waits_without_a_thread_while_those_of_departed_clients_run() {
        let member = crate::apply::testing::Member::new(1, &Arc::default()).state;
        let depart = |_| {
            let (end, ended) = tokio::sync::oneshot::channel::<()>();
            let hash = futures_util::FutureExt::now_or_never(member.hash(|| ended.blocking_recv()));
            assert!(hash.is_none());
            end
        };
        let mut ends = Vec::from_iter((0..10).map(depart));
        ends.retain(|end| !end.is_closed());
        assert_eq!(ends.len(), HASHES_MAX);
        ends.pop();
        assert_eq!(member.hash(|| 7).await.unwrap(), 7);
    }

    /// Index 0 is a valid entry, so a new member must not report a hash for it.
    #[test]
    fn a_member_without_applied_entries_never_differs() {
        let nothing = AppliedPosition::new(&AppliedMeta::default());
        assert_eq!((nothing.hashes(), nothing.beacon()), (Hashes::default(), Hashes::default()));
        let mut meta = AppliedMeta::default();
        meta.advance(&Entry::new(1, 0, "founders".into()), [1, 0, 0]);
        let first = AppliedPosition::new(&meta);
        assert!(first.hashes().at(0).is_some());
        assert!(!first.differs(&nothing.beacon()) && !nothing.differs(&first.beacon()));
    }
}
