//! Starts the parts of a node, each after those that it needs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use host::Host;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use openraft::metrics::RaftDataMetrics;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};

use super::Inner;
use crate::application::{Application, ApplicationError, Applied, LogId};
use crate::apply_queue::ApplyQueue;
use crate::config::{Config, Member};
use crate::dial::RequestHandler;
use crate::disk_space::{INCOMING, clear_snapshots};
use crate::error::{Error, Result};
use crate::failure::Failure;
use crate::leader::contact::Contact;
use crate::leader::failover::Failover;
use crate::leader::leadership::{Follower, Leadership};
use crate::leader::transfer::{self, Transfer};
use crate::leader::unreachable_leader::Probe;
use crate::leader::{commits, silent_leader};
use crate::log_store::lag::Lag;
use crate::log_store::roster::Roster;
use crate::log_store::sole_voter::SoleVoter;
use crate::log_store::{LogStore, replay};
use crate::metrics::ApplyMetrics;
use crate::network::Network;
use crate::network::callers::Callers;
use crate::network::confirmations::Confirmations;
use crate::network::held_entries::HeldEntries;
use crate::network::leader_clock::LeaderClock;
use crate::network::links::Links;
use crate::network::reachability::Reachability;
use crate::network::silence::Silence;
use crate::network::snapshot::Incoming;
use crate::node::supervisor::Parts;
use crate::node::{force_new_cluster, founding, greetings};
use crate::pauses::Pauses;
use crate::raft::{Raft, ServerMetrics};
use crate::reads::read_index::ReadIndex;
use crate::service::{self, PeerService};
use crate::state_machine::StateMachine;
use crate::state_machine::flush_policy::FlushPolicy;
use crate::state_machine::worker::{ApplyWorker, MEMBERSHIP_FORGOTTEN};
use crate::ticks::Ticks;
use crate::types::TypeConfig;
use crate::types::membership::Membership;
use crate::types::proposal::Pending;
use crate::writes::forward::Proposer;
use crate::writes::proposal_queue::ProposalQueue;

/// Opens the log for the application, starts openraft and the tasks of the node, and adds them to `parts`.
pub(super) async fn start(
    parts: &mut Parts,
    stop: mpsc::Sender<()>,
    openraft: Arc<openraft::Config>,
    config: Config,
    application: Box<dyn Application>,
    sole_voter: Arc<SoleVoter>,
    queue: Arc<ApplyQueue>,
) -> Result<Inner> {
    let log = parts.log.clone();
    let state = application.applied();
    log.state_flushed(state.last);
    let incarnation = log.identify(config.cluster_id, config.id, &*config.handler()).await?;
    let is_founded = prepare_log(&log, &state, &config).await?;
    let roster =
        if incarnation == 0 { Some(Arc::new(Roster::open(log.clone(), config.id).await?)) } else { None };
    let (applied, apply_metrics, flush_due) = start_application(parts, application, &state, &queue, &config)?;
    replay::replay(&log, &queue, state.last).await?;

    let is_new = log.positions().last.is_none() && state.last.is_none();
    let context = NodeContext::new(log.host(), &config, &parts.failure, roster.clone()).await?;
    let (raft, snapshots_installed) = context.start_openraft(parts, &config, openraft, queue).await?;
    begin_elections(&raft, &config, is_new, is_founded).await?;
    parts.spawn("flushes", flush_when_due(raft.clone(), flush_due));
    if let Some(roster) = roster {
        parts.spawn("roster", follow_memberships(raft.clone(), roster));
    }

    let (publish_leadership, leadership) = watch::channel(Leadership::default());
    let (publish_membership, membership) = watch::channel(Membership::default());
    let leader_changes = Arc::new(AtomicU64::new(0));
    let follower = Follower {
        id: config.id,
        raft: raft.clone(),
        applied: applied.clone(),
        sole_voter: Arc::clone(&sole_voter),
        contact: Arc::clone(&context.contact),
        links: Arc::clone(&context.links),
        election_timeout: config.election_timeout,
        pauses: Arc::clone(&context.pauses),
        ticks: context.ticks,
        pre_vote: config.pre_vote,
        leadership: publish_leadership,
        membership: publish_membership,
        changes: Arc::clone(&leader_changes),
    };
    parts.spawn("leadership", follower.run());

    let transfer = context.transfer(&config, &raft, &log, &leadership, &membership);
    let failover = context.watch_leader(parts, &config, &transfer);
    let links = Arc::clone(&context.links);
    let confirmations = Arc::clone(&context.confirmations);
    let (read_index, rounds) =
        ReadIndex::new(raft.clone(), log.clone(), links, confirmations, leadership.clone());
    parts.spawn("read indexes", rounds);
    let proposer = Arc::new(Proposer {
        raft: raft.clone(),
        links: Arc::clone(&context.links),
        pending: Arc::new(Pending::new(config.pending_bytes_max)),
        clock: Arc::clone(&context.clock),
        leadership: leadership.clone(),
        applied: applied.clone(),
        stopped: parts.stopped(),
        runtime: Handle::current(),
        leader_timeout: config.proposal_timeout,
        responds_at_commit: config.application_pauses,
    });
    let (proposal_queue, forwarding) = ProposalQueue::new(Arc::clone(&proposer));
    parts.spawn("proposals", forwarding);
    let held = HeldEntries::new(raft.clone(), log.clone(), applied.clone());
    let callers = Callers::new(Arc::clone(&context.links), held, config.skip_url_verification);
    let peers = context.peer_service(&config, &callers, failover, &read_index, &proposer);
    parts.spawn(
        "greetings",
        greetings::run(callers, peers.clone(), membership.clone(), context.ticks, config.election_timeout),
    );
    Ok(Inner {
        id: config.id,
        peers,
        raft,
        log,
        failure: parts.failure.clone(),
        sole_voter,
        confirm_timeout: config.confirm_timeout(),
        read_index,
        proposer,
        proposal_queue,
        links: context.links,
        confirmations: context.confirmations,
        handler: context.handler,
        transfer,
        applied,
        apply_metrics,
        leader_changes,
        snapshots_installed,
        leadership,
        membership,
        stop,
        stopped: parts.stopped(),
    })
}

/// Brings the log into a state that can be replayed. Returns whether this created a cluster from an existing
/// state.
async fn prepare_log(log: &LogStore, state: &Applied, config: &Config) -> Result<bool> {
    let is_founded = founding::begin(&mut log.clone(), state, config).await?;
    replay::check(log, state.last).await?;
    if state.membership.is_none()
        && state.last.is_some_and(|last| last.index > 0)
        && config.force_new_cluster.is_none()
    {
        let source = ApplicationError::from(MEMBERSHIP_FORGOTTEN).into();
        return Err(Error::Application { operation: "opening the state", source });
    }
    replay::skip_to_state(&mut log.clone(), state.last).await?;
    if let Some(data) = config.force_new_cluster.clone() {
        let advertised = || Member { peer_urls: config.advertised_urls.clone() };
        let member = config.bootstrap.get(&config.id).cloned().unwrap_or_else(advertised);
        force_new_cluster::force(&mut log.clone(), state, config.id, member, data).await?;
    }
    Ok(is_founded)
}

/// Starts the thread of the application. Also returns the requests to flush it.
#[expect(clippy::type_complexity, reason = "a name would say no more than the types")]
fn start_application(
    parts: &mut Parts,
    application: Box<dyn Application>,
    state: &Applied,
    queue: &Arc<ApplyQueue>,
    config: &Config,
) -> Result<(watch::Receiver<Option<LogId>>, Arc<ApplyMetrics>, mpsc::Receiver<()>)> {
    let metrics = Arc::new(ApplyMetrics::default());
    let (published, applied) = watch::channel(state.last);
    let (mut flush_policy, flush_due) = FlushPolicy::new(config.snapshot_bytes);
    flush_policy.resume(&parts.log, state.last, config)?;
    let worker = ApplyWorker {
        host: parts.log.host(),
        application,
        queue: Arc::clone(queue),
        durable: parts.log.durable(),
        failure: parts.failure.clone(),
        applied: state.clone(),
        published,
        metrics: Arc::clone(&metrics),
        flush_policy,
        flushing: None,
    };
    parts.apply = Some((Arc::clone(queue), worker.spawn()?));
    Ok((applied, metrics, flush_due))
}

/// What openraft and the tasks of the node use together.
struct NodeContext {
    host: Host,
    links: Arc<Links>,
    handler: Arc<dyn RequestHandler>,
    contact: Arc<Contact>,
    confirmations: Arc<Confirmations>,
    clock: Arc<LeaderClock>,
    reach: Arc<Reachability>,
    pauses: Arc<Pauses>,
    ticks: Ticks,
    snapshot_dir: PathBuf,
}

impl NodeContext {
    async fn new(
        host: Host,
        config: &Config,
        failure: &Failure,
        roster: Option<Arc<Roster>>,
    ) -> Result<Self> {
        let dir = config.dir.clone();
        let snapshot_dir = host.blocking(move || clear_snapshots(&dir)).await.map_err(Error::of_task)??;
        let mut links = Links::new(config, host.random(), failure.clone());
        links.roster = roster;
        let links = Arc::new(links);
        Ok(Self {
            host,
            links,
            handler: config.handler(),
            contact: Arc::default(),
            confirmations: Arc::default(),
            clock: Arc::new(LeaderClock::start()),
            reach: Arc::default(),
            pauses: Arc::new(Pauses::new(config.election_timeout)),
            ticks: Ticks::start(),
            snapshot_dir,
        })
    }

    /// Also returns the counter of installed snapshots.
    async fn start_openraft(
        &self,
        parts: &mut Parts,
        config: &Config,
        openraft: Arc<openraft::Config>,
        queue: Arc<ApplyQueue>,
    ) -> Result<(Raft, Arc<AtomicU64>)> {
        let log = parts.log.clone();
        let failure = parts.failure.clone();
        let dir = self.snapshot_dir.clone();
        let lag = Arc::new(Lag::new(config, log.durable(), log.metrics()));
        let state_machine = StateMachine::new(queue, log.clone(), failure, dir.clone(), Arc::clone(&lag));
        let snapshots_installed = state_machine.installed();
        let silence = Arc::new(Silence::new(config, Arc::clone(&self.pauses), Arc::clone(&self.links)));
        let network = Network {
            log: log.clone(),
            next_snapshot: Arc::default(),
            links: Arc::clone(&self.links),
            handler: Arc::clone(&self.handler),
            heartbeat: config.heartbeat,
            election_timeout: config.election_timeout,
            confirm_timeout: config.confirm_timeout(),
            snapshot_dir: dir,
            lag,
            clock: Arc::clone(&self.clock),
            reach: Arc::clone(&self.reach),
            confirmations: Arc::clone(&self.confirmations),
            silence: Arc::clone(&silence),
            slow_votes: Arc::default(),
            pauses: Arc::clone(&self.pauses),
        };
        log.forget_leader(config.id);
        let raft = Box::pin(Raft::new(config.id, openraft, network, log, state_machine));
        let raft = raft.await.map_err(|error| Error::Core(error.to_string()))?;
        silence.follow(&raft);
        parts.raft = Some(raft.clone());
        Ok((raft, snapshots_installed))
    }

    fn transfer(
        &self,
        config: &Config,
        raft: &Raft,
        log: &LogStore,
        leadership: &watch::Receiver<Leadership>,
        membership: &watch::Receiver<Membership>,
    ) -> Transfer {
        Transfer {
            id: config.id,
            raft: raft.clone(),
            log: log.clone(),
            leadership: leadership.clone(),
            membership: membership.clone(),
            reach: Arc::clone(&self.reach),
            links: Arc::clone(&self.links),
            election_timeout: config.election_timeout,
            ticks: self.ticks,
            policy: transfer::new_policy(self.host, config.election_timeout),
            handler: Arc::clone(&self.handler),
        }
    }

    /// Starts the tasks that replace a leader that is dead, or alive but of no use.
    fn watch_leader(&self, parts: &mut Parts, config: &Config, transfer: &Transfer) -> Arc<Failover> {
        let Transfer { raft, log, leadership, membership, .. } = transfer;
        parts.spawn("transfer", transfer.clone().follow_policy());
        parts.spawn("commits", commits::watch(transfer.clone(), config.confirm_timeout()));
        let probe = Probe {
            contact: Arc::clone(&self.contact),
            id: config.id,
            reach: Arc::clone(&self.reach),
            links: Arc::clone(&self.links),
            leadership: leadership.clone(),
            membership: membership.clone(),
            heartbeat: config.heartbeat,
            election_timeout: config.election_timeout,
            ticks: self.ticks,
        };
        parts.spawn("probe", probe.run());
        let failover = Arc::new(Failover {
            id: config.id,
            raft: raft.clone(),
            links: Arc::clone(&self.links),
            log: log.clone(),
            leadership: leadership.clone(),
            membership: membership.clone(),
            contact: Arc::clone(&self.contact),
            heartbeat: config.heartbeat,
            election_timeout: config.election_timeout,
            is_enabled: config.immediate_failover,
            suspicion: Notify::new(),
            opposed: parking_lot::Mutex::default(),
        });
        parts.spawn("silent leader", silent_leader::replace(Arc::clone(&failover)));
        parts.spawn("failover", Arc::clone(&failover).run());
        failover
    }

    fn peer_service(
        &self,
        config: &Config,
        callers: &Arc<Callers>,
        failover: Arc<Failover>,
        read_index: &ReadIndex,
        proposer: &Arc<Proposer>,
    ) -> PeerService {
        let incoming = Incoming::new(self.host, self.snapshot_dir.join(INCOMING), failover.log.metrics());
        PeerService::new(service::PeerHandler {
            cluster: config.cluster_id,
            member: config.id,
            confirm_timeout: config.confirm_timeout(),
            received_bytes_max: config.received_bytes_max,
            raft: failover.raft.clone(),
            log: failover.log.clone(),
            contact: Arc::clone(&self.contact),
            clock: Arc::clone(&self.clock),
            reach: Arc::clone(&self.reach),
            failover,
            handler: Arc::clone(&self.handler),
            links: Arc::clone(&self.links),
            callers: Arc::clone(callers),
            read_index: read_index.clone(),
            proposer: Arc::clone(proposer),
            incoming: Arc::new(tokio::sync::Mutex::new(incoming)),
            offered_term: watch::Sender::new(0),
        })
    }
}

/// Creates the cluster if the log is new. Otherwise a sole voter elects itself at once, and other voters wait
/// for a leader as configured.
async fn begin_elections(raft: &Raft, config: &Config, is_new: bool, is_founded: bool) -> Result<()> {
    let is_sole_voter = raft.voter_ids().eq([config.id]);
    if is_new && !config.bootstrap.is_empty() {
        found(raft, config.bootstrap.clone()).await?;
    } else if is_founded || is_sole_voter {
        raft.trigger().elect(false).await.map_err(|error| Error::Core(error.to_string()))?;
    }
    if !config.early_election {
        let waits = !is_new && !is_sole_voter;
        let delay = if waits { election_delay(config.id, config.election_timeout) } else { Duration::ZERO };
        let raft = raft.clone();
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            raft.runtime_config().elect(true);
        });
    }
    Ok(())
}

/// How long a voter without `early_election` waits for a leader at startup: one to two election timeouts,
/// different for each member, so that they do not all start elections at once.
fn election_delay(id: u64, election_timeout: Duration) -> Duration {
    let thousandths = u32::try_from(id % 1000).unwrap_or_default();
    election_timeout + election_timeout * thousandths / 1000
}

/// Creates a cluster. Each initial member calls this; for all but the first the cluster already exists.
async fn found(raft: &Raft, members: BTreeMap<u64, Member>) -> Result<()> {
    match raft.initialize(members).await {
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(RaftError::APIError(error)) => Err(Error::Config(error.to_string())),
        Err(RaftError::Fatal(error)) => Err(Error::Core(error.to_string())),
    }
}

/// Creates a snapshot whenever one is due. Ends with the application or with openraft.
async fn flush_when_due(raft: Raft, mut due: mpsc::Receiver<()>) {
    while due.recv().await.is_some() {
        // A sole voter applies entries before openraft knows, and a snapshot at the old position would purge nothing.
        let mut metrics = raft.data_metrics();
        let is_new = |metrics: &RaftDataMetrics<TypeConfig>| metrics.last_applied > metrics.snapshot;
        while !is_new(&metrics.borrow_watched()) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
        if raft.trigger().snapshot().await.is_err() {
            return;
        }
    }
}

/// Passes each committed membership to the roster. Ends with openraft.
async fn follow_memberships(raft: Raft, roster: Arc<Roster>) {
    let mut metrics = ServerMetrics::new(&raft);
    loop {
        let committed = &metrics.latest().committed_membership_config;
        if let Some(position) = committed.log_id() {
            roster.follow(crate::types::from_raft(position), committed.nodes().map(|(id, _)| *id).collect());
        }
        if metrics.changed().await.is_none() {
            return;
        }
    }
}
