//! A member of the cluster: connects the log, the state machine and openraft.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use host::Host;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::{mpsc, watch};
use tonic::Status as GrpcStatus;

use self::supervisor::Parts;
use crate::application::{Application, LogId};
use crate::apply_queue::ApplyQueue;
use crate::config::Config;
use crate::dial::RequestHandler;
use crate::error::{CallError, Error, ProposeError, ReadIndexError, Result};
use crate::failure::Failure;
use crate::leader::leadership::Leadership;
use crate::leader::transfer::{Progress, Transfer, TransferError};
use crate::log_store::LogStore;
use crate::log_store::disk::{Disk, RocksDisk};
use crate::log_store::memory::MemoryLog;
use crate::log_store::sole_voter::SoleVoter;
use crate::metrics::{ApplyMetrics, Metrics};
use crate::network::confirmations::Confirmations;
use crate::network::links::{Links, Purpose, never_sent};
use crate::network::wire::{self, CallMessage};
use crate::raft::Raft;
use crate::reads::read_index::ReadIndex;
use crate::service::PeerService;
use crate::types;
use crate::types::membership::Membership;
use crate::types::proposal::{Proposal, Submission, UnconditionalSubmission};
use crate::writes::change::{self, Change, ChangeError};
use crate::writes::forward::Proposer;
use crate::writes::proposal_queue::ProposalQueue;

mod change_guard;
mod for_replica;
mod force_new_cluster;
mod founding;
mod greetings;
mod message_sizes;
mod shrink;
mod start;
mod stopped;
mod supervisor;

/// A handle to a member of the cluster. Clones are handles to the same member.
///
/// The member runs until [`shutdown`](Self::shutdown) is called, the last handle is dropped, or a fatal error
/// occurs, which [`failed`](Self::failed) returns.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

struct Inner {
    /// Tells the supervisor to stop the node. So does dropping it with the last handle. It is dropped first, because
    /// tasks end with the other fields.
    stop: mpsc::Sender<()>,
    id: u64,
    raft: Raft,
    log: LogStore,
    failure: Failure,
    sole_voter: Arc<SoleVoter>,
    confirm_timeout: Duration,
    read_index: ReadIndex,
    proposer: Arc<Proposer>,
    proposal_queue: ProposalQueue,
    links: Arc<Links>,
    confirmations: Arc<Confirmations>,
    handler: Arc<dyn RequestHandler>,
    peers: PeerService,
    transfer: Transfer,
    applied: watch::Receiver<Option<LogId>>,
    apply_metrics: Arc<ApplyMetrics>,
    leader_changes: Arc<AtomicU64>,
    snapshots_installed: Arc<AtomicU64>,
    leadership: watch::Receiver<Leadership>,
    membership: watch::Receiver<Membership>,
    stopped: watch::Receiver<bool>,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.inner.id).finish_non_exhaustive()
    }
}

/// The state of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The id of the member.
    pub id: u64,
    /// The current term.
    pub term: u64,
    /// The leader, as far as the member knows.
    pub leader: Option<u64>,
    /// Whether the member is the leader.
    pub is_leader: bool,
    /// The last entry that is known to be committed.
    pub committed: Option<LogId>,
    /// The last applied entry.
    pub applied: Option<LogId>,
    /// The last entry of the log.
    pub last: Option<LogId>,
    /// The last entry that was purged from the log.
    pub purged: Option<LogId>,
    /// The position up to which the state of the application is durable.
    pub snapshot: Option<LogId>,
}

impl Node {
    /// Opens the log in `config.dir`, replays it to the application, and joins the cluster. The node's tasks
    /// run on the current tokio runtime.
    ///
    /// If the log is empty, this creates the cluster of `config.bootstrap`. A single member elects itself at
    /// once.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid, if the directory is in use, belongs to another member or is
    /// damaged, if the log and the state do not match, or if the application fails.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    pub async fn open(config: Config, application: impl Application) -> Result<Self> {
        let runtime = tokio::runtime::Handle::current();
        // The start reads the whole log. It also must not be cancelled, because only a started node stops its threads.
        let open = move || {
            let dir = config.log_dir.as_ref().unwrap_or(&config.dir);
            let mut disk = RocksDisk::open_within(dir, config.received_bytes_max.saturating_mul(4))?;
            disk.is_checked = config.is_log_checked;
            runtime.block_on(Self::open_on(Host::REAL, Arc::new(disk), config, application))
        };
        Host::REAL.blocking(open).await.map_err(Error::of_task)?
    }

    /// Like [`open`](Self::open), with the log in memory and the threads of `host`: for tests and simulations.
    /// Snapshots still pass through `config.dir`.
    ///
    /// # Errors
    ///
    /// As [`open`](Self::open).
    pub async fn open_in_memory(
        host: Host,
        log: MemoryLog,
        config: Config,
        application: impl Application,
    ) -> Result<Self> {
        Self::open_on(host, Arc::new(log), config, application).await
    }

    pub(crate) async fn open_on(
        host: Host,
        disk: Arc<dyn Disk>,
        config: Config,
        application: impl Application,
    ) -> Result<Self> {
        Self::open_erased(host, disk, config, Box::new(application)).await
    }

    /// A generic or `async` function is compiled in the crate that calls it. With these boxes, openraft is compiled
    /// once, in this crate.
    fn open_erased(
        host: Host,
        disk: Arc<dyn Disk>,
        config: Config,
        application: Box<dyn Application>,
    ) -> BoxFuture<'static, Result<Self>> {
        Box::pin(Self::start(host, disk, config, application))
    }

    async fn start(
        host: Host,
        disk: Arc<dyn Disk>,
        config: Config,
        application: Box<dyn Application>,
    ) -> Result<Self> {
        let openraft = Arc::new(config.openraft()?);
        let failure = Failure::new();
        let sole_voter = Arc::new(SoleVoter::new(config.id));
        let queue = Arc::new(ApplyQueue::new(host));
        let (log, writer) = LogStore::open(
            host,
            disk,
            config.cache_bytes,
            failure.clone(),
            Arc::clone(&sole_voter),
            Arc::clone(&queue),
        )?;
        let mut parts = Parts::new(log.clone(), writer, failure.clone());
        let (stop, asked) = mpsc::channel(1);
        match start::start(&mut parts, stop, openraft, config, application, sole_voter, queue).await {
            Ok(inner) => {
                tokio::spawn(supervisor::run(parts, asked));
                Ok(Self { inner: Arc::new(inner) })
            }
            Err(error) => {
                // The recorded failure is the cause; an error returned by openraft is a consequence.
                let error = failure.get().unwrap_or(error);
                supervisor::stop(parts).await;
                Err(error)
            }
        }
    }

    /// Proposes an entry. When this returns, the entry is queued behind earlier ones. The returned future
    /// resolves when the entry has been applied on this member. Proposals that succeed are applied in the order of
    /// these calls. Without a leader, a proposal fails after [`Config::proposal_timeout`].
    ///
    /// This never blocks, so any number of proposals may be in flight, up to the configured limit.
    pub fn propose(&self, data: Bytes) -> Proposal {
        self.inner.proposal_queue.propose(data)
    }

    /// Proposes an entry like [`propose`](Self::propose), for callers that learn of success from their
    /// application: only a failure is reported, which avoids waking a task for nothing. Entries that are in flight
    /// together may pass each other.
    ///
    /// # Errors
    ///
    /// Fails if too many proposals are pending. The callback is then not called.
    pub fn submit(
        &self,
        data: Bytes,
        on_failure: impl FnOnce(ProposeError) + Send + 'static,
    ) -> Result<(), ProposeError> {
        self.submit_awaited(UnconditionalSubmission { data, on_failure })
    }

    /// Like [`submit`](Self::submit), for callers that may stop waiting. An entry for which none waits is not
    /// proposed.
    ///
    /// # Errors
    ///
    /// Fails when too much is pending; [`Submission::failed`] is not called then.
    pub fn submit_awaited(&self, submission: impl Submission) -> Result<(), ProposeError> {
        self.inner.proposer.submit(submission)
    }

    /// Returns the index up to which entries must be applied before a linearizable read.
    /// [Wait](Self::wait_applied) for this index, then read: the result includes everything acknowledged by
    /// any member before this call.
    ///
    /// Concurrent calls share one round of requests to the other members. A single member needs none. Without
    /// a leader this waits for one.
    ///
    /// # Errors
    ///
    /// Fails if the node stops.
    pub async fn read_index(&self) -> Result<u64, ReadIndexError> {
        if *self.inner.stopped.borrow() {
            return Err(ReadIndexError::Stopped);
        }
        match self.read_index_alone() {
            Some(index) => Ok(index),
            None => self.inner.read_index.get().await,
        }
    }

    /// Like [`read_index`](Self::read_index), for an answer that only the leader can give. Returns an index only if
    /// no newer leader than this member was elected before the call. This does not rest on time.
    pub async fn read_index_as_leader(&self) -> Option<u64> {
        match self.read_index_alone() {
            Some(index) => Some(index),
            None if self.inner.leadership.borrow().is_leader => self.inner.read_index.get_as_leader().await,
            None => None,
        }
    }

    fn read_index_alone(&self) -> Option<u64> {
        // In this order, the position was applied by a leader while it led. The latest entries may be missing
        // in it, but the state itself contains everything that was acknowledged.
        let applied = (*self.inner.applied.borrow())?;
        self.leads_alone().then_some(applied.index)
    }

    /// Whether this member leads a cluster that has no other members. Its state then contains everything that was
    /// acknowledged.
    pub fn leads_alone(&self) -> bool {
        self.inner.sole_voter.leads()
    }

    /// Waits until the entry at `index` has been applied on this member.
    ///
    /// # Errors
    ///
    /// Fails if the node stops before.
    pub async fn wait_applied(&self, index: u64) -> Result<(), ReadIndexError> {
        let reached = |applied: &Option<LogId>| applied.is_some_and(|applied| applied.index >= index);
        if reached(&self.inner.applied.borrow()) {
            return Ok(());
        }
        let waited = self.inner.applied.clone().wait_for(reached).await.map(|_| ());
        waited.map_err(|_| ReadIndexError::Stopped)
    }

    /// The last entry applied on this member, as a watch channel. It is updated after the application's
    /// [`apply`](Application::apply) has returned.
    pub fn applied(&self) -> watch::Receiver<Option<LogId>> {
        self.inner.applied.clone()
    }

    /// The current leader, as a watch channel.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Whether a quorum has confirmed this leader within the last election timeout.
    /// [`leadership`](Self::leadership) may be outdated, especially after the process was paused.
    ///
    /// The members of that quorum cannot have voted for another leader before they confirmed this one. So if
    /// there is another leader already, it was elected less than an election timeout ago. It keeps what this
    /// one promises for a certain time, such as a lease, if it adds an election timeout to that time and counts
    /// from its own election.
    ///
    /// That other leader may already have changed the state. So call
    /// [`read_index_as_leader`](Self::read_index_as_leader) before an answer that depends on the state.
    pub fn leads(&self) -> bool {
        if self.inner.sole_voter.leads() {
            return true;
        }
        let metrics = self.inner.raft.server_metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let age = self.inner.transfer.election_timeout;
        metrics.state == ServerState::Leader
            && self.inner.confirmations.has_recent_quorum(metrics.vote, membership, age)
    }

    /// The membership of the cluster, as a watch channel. A change takes effect when it is appended to the
    /// log.
    pub fn membership(&self) -> watch::Receiver<Membership> {
        self.inner.membership.clone()
    }

    /// The voters of the last membership that this member knows to be committed.
    pub fn voters(&self) -> BTreeSet<u64> {
        self.inner.raft.server_metrics().borrow_watched().committed_membership_config.voter_ids().collect()
    }

    /// Whether entries wait while the leader has committed none for five election timeouts, and at least five seconds,
    /// or a write of this member takes that long. Reads may still succeed then, so a health check needs this, too.
    pub fn is_stuck(&self) -> bool {
        self.inner.transfer.reach.is_stuck.load(Ordering::Relaxed)
            || self.inner.membership.borrow().members.len() == 1
                && self.inner.log.pace().writing_for() > Some(self.inner.confirm_timeout)
    }

    /// How long the current synced write of the log has taken so far. [`Metrics::fsync`] has only finished ones.
    pub fn syncing_for(&self) -> Option<Duration> {
        self.inner.log.pace().writing_for()
    }

    /// The service for other members. Serve it at the URLs of this member.
    pub fn peer_service(&self) -> PeerService {
        self.inner.peers.clone()
    }

    /// Sends a request to the application on another member, which handles it with its [`RequestHandler`]. A
    /// call to this member itself does not use the network.
    ///
    /// # Errors
    ///
    /// Fails if the member is unreachable or does not respond within `timeout`, or if its application returns
    /// an error.
    pub async fn call(&self, member: u64, request: Bytes, timeout: Duration) -> Result<Bytes, CallError> {
        let answered = async {
            if member == self.inner.id {
                return self.inner.handler.answer(member, request).await.map_err(CallError::Refused);
            }
            let message = CallMessage { body: request, error: None };
            let call = self.inner.links.unary(member, Purpose::Bulk, wire::CALL, message);
            let answer: Result<CallMessage, GrpcStatus> = call.await;
            match answer {
                Ok(CallMessage { error: Some(error), .. }) => Err(CallError::Refused(error)),
                Ok(CallMessage { body, error: None }) => Ok(body),
                Err(status) if never_sent(&status) => {
                    Err(CallError::Unreachable(status.message().to_owned()))
                }
                Err(status) => Err(CallError::NoAnswer(status.message().to_owned())),
            }
        };
        let late = |_| Err(CallError::NoAnswer(format!("no response within {timeout:?}")));
        tokio::time::timeout(timeout, answered).await.unwrap_or_else(late)
    }

    /// Changes the membership as the leader. `data` and the change form one entry, which the application
    /// receives like any other. Returns its position once it has been applied on this member. Waits for
    /// earlier changes to be committed.
    ///
    /// # Errors
    ///
    /// Fails if this member is not the leader, or if the change is invalid. A promotion fails unless the learner
    /// responds and catches up within five seconds.
    pub async fn change_membership(&self, change: Change, data: Bytes) -> Result<LogId, ChangeError> {
        self.guard_change(&change).await?;
        self.change(None, change, data).await
    }

    /// The position of the newest membership in the log, which may not be committed.
    pub fn membership_position(&self) -> Option<LogId> {
        change::position(&self.inner.raft)
    }

    /// Like [`change_membership`](Self::change_membership), for a change that the caller has checked against the
    /// state at the [`membership_position`](Self::membership_position) `basis`. A lock cannot do this, because a change
    /// may be committed after its caller has stopped waiting. The caller also checks that a promoted learner has caught up.
    ///
    /// # Errors
    ///
    /// Also fails with [`ChangeError::Outdated`] if another change has followed `basis`.
    pub async fn change_membership_after(
        &self,
        basis: LogId,
        change: Change,
        data: Bytes,
    ) -> Result<LogId, ChangeError> {
        self.change(Some(basis), change, data).await
    }

    async fn change(&self, basis: Option<LogId>, change: Change, data: Bytes) -> Result<LogId, ChangeError> {
        if change == (Change::Demote { id: self.inner.id }) {
            // openraft would let it lead forever, as a learner.
            let why = "a leader cannot become a learner: transfer the leadership first";
            return Err(ChangeError::Refused(why.to_owned()));
        }
        let changed = change::change(&self.inner.raft, basis, &change, data).await?;
        tracing::info!(%change, at = %changed, "membership changed");
        Ok(changed)
    }

    /// The progress of the other members, as known to this one; empty unless it is the leader.
    pub fn progress(&self) -> BTreeMap<u64, Progress> {
        self.inner.transfer.progress()
    }

    /// The voter that should lead after this member. Of those that respond and have nearly all entries, it has the
    /// soundest disk and links, then the highest priority, then the longest log. `None` unless this member is the leader.
    pub fn successor(&self) -> Option<u64> {
        self.inner.transfer.successor()
    }

    /// Transfers the leadership to a voter. Returns once it leads.
    ///
    /// # Errors
    ///
    /// Fails at once if this member is not the leader or the target cannot lead. Fails after two election
    /// timeouts if the target has not taken over; the next leader is then determined by an election.
    pub async fn transfer_leadership(&self, to: u64) -> Result<(), TransferError> {
        self.inner.transfer.to(to).await
    }

    /// The state of this member.
    pub fn status(&self) -> Status {
        // Read the applied position first: it was committed before.
        let applied = *self.inner.applied.borrow();
        let positions = self.inner.log.positions();
        let metrics = self.inner.raft.data_metrics();
        let snapshot = metrics.borrow_watched().snapshot.as_ref().map(types::from_raft);
        let Leadership { leader, term, is_leader } = *self.inner.leadership.borrow();
        Status {
            id: self.inner.id,
            term,
            leader,
            is_leader,
            committed: positions.committed,
            applied,
            last: positions.last,
            purged: positions.purged,
            snapshot,
        }
    }

    /// The number of committed entries that are not applied yet.
    pub fn backlog(&self) -> u64 {
        let committed = self.inner.log.positions().committed.map_or(0, |committed| committed.index);
        committed.saturating_sub(self.inner.applied.borrow().map_or(0, |applied| applied.index))
    }

    /// The number of bytes of snapshots that this member has received since it was opened. It grows during a transfer, while
    /// the member applies no entries.
    pub fn snapshot_bytes_received(&self) -> u64 {
        self.inner.links.snapshot_bytes_received.load(Ordering::Relaxed)
    }

    /// The metrics of the node.
    pub fn metrics(&self) -> Metrics {
        let log = self.inner.log.metrics();
        let (cache_bytes, bytes_unwritten) = self.inner.log.memory();
        Metrics {
            fsync: log.fsync(),
            bytes_written: log.bytes(),
            changes_written: log.changes(),
            entries_applied: self.inner.apply_metrics.entries(),
            batches_applied: self.inner.apply_metrics.batches(),
            proposals_pending: self.inner.proposer.pending.proposals(),
            proposal_bytes_pending: self.inner.proposer.pending.bytes(),
            bytes_unwritten: bytes_unwritten as u64,
            cache_bytes: cache_bytes as u64,
            leader_changes: self.inner.leader_changes.load(Ordering::Relaxed),
            snapshots_installed: self.inner.snapshots_installed.load(Ordering::Relaxed),
            slow_read_indexes: self.inner.read_index.slow(),
            late_heartbeats: self.inner.links.late_heartbeats.load(Ordering::Relaxed),
            peers: self.inner.links.metrics(),
        }
    }

    /// Waits for a fatal error of the member and returns it. The process should then exit. Everything that
    /// was acknowledged is on disk.
    pub async fn failed(&self) -> Error {
        self.inner.failure.wait().await
    }

    /// Stops the member: writes what is queued, flushes and drops the application, and closes all files. When
    /// this returns, the directory can be opened again.
    ///
    /// # Errors
    ///
    /// Fails if the member had stopped because of an error.
    pub async fn shutdown(&self) -> Result<()> {
        // Sending fails if the supervisor is already stopping the node.
        self.inner.stop.try_send(()).ok();
        let mut stopped = self.inner.stopped.clone();
        let waited = stopped.wait_for(|stopped| *stopped).await.map(|_| ());
        match self.inner.failure.get() {
            Some(failure) => Err(failure),
            None => waited.map_err(|_| Error::Core("the runtime ended before the node".to_owned())),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
