//! Takes a member from an open log to serving clients: its threads, its registration, its tasks and its listeners.

use std::sync::Arc;

use ::serve::{Listen as _, Wire};
use api::etcdserverpb::Member;
use config::Config;
use raftlog::Node;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

use super::root_password::RootPassword;
use super::running_member::{RunningMember, first_failure, reason};
use crate::admission::Admission;
use crate::cluster::divergence::Checker;
use crate::cluster::downgrade;
use crate::cluster::leader_log;
use crate::cluster::leaderless::Leaderless;
use crate::cluster::membership::Membership;
use crate::cluster::peer_client::PeerClient;
use crate::cluster::publish;
use crate::cluster::staleness::Staleness;
use crate::cluster::versions;
use crate::error::{Error, Result};
use crate::grpc::GrpcMetrics;
use crate::maintenance::flush;
use crate::maintenance::leases::{self, LeaseExpirer};
use crate::maintenance::space::{Space, limit_log};
use crate::maintenance::{auto_compaction, v2_compaction};
use crate::member::MemberState;
use crate::member::compactor::Worker;
use crate::member::memory::age_caches;
use crate::propose::read;
use crate::services::store::activity::Activity;
use crate::services::store::trends::Trends;
use crate::services::token_form::TokenForm;
use crate::services::{self, CertificateLogin, GrpcServer, Limits};
use crate::spans::Tracer;
use crate::standby::{SourceDialer, Standby};
use crate::transport::Access;
use crate::transport::listener::Listener;
use crate::transport::security::Security;
use crate::transport::serve::{self, MemoryLimit, Traffic};
use crate::watch_hub::{Reads, SharedLines, Watches};

/// Enough for several open consoles while each survey waits for a dead member.
const SURVEYS_MAX: usize = 8;
/// How many bytes a request may have on the wire beyond the limit, as in etcd: the limit applies to the
/// replicated request.
const RECEIVE_OVERHEAD_BYTES: usize = 512 * 1024;

/// A member whose log is open, but which does not serve clients yet.
pub(super) struct Starting {
    pub(super) joined: Joined,
    /// The initial members, if this member bootstraps a new cluster.
    pub(super) founders: Vec<Member>,
    /// Whether the data directory was used before.
    pub(super) initialized: bool,
    pub(super) root_password: Option<RootPassword>,
    pub(super) hub: ::watch::Hub,
    pub(super) compactor: Worker,
    pub(super) serving: Serving,
}

/// The components of a member that use the log.
pub(super) struct Joined {
    pub(super) config: Arc<Config>,
    pub(super) certificate_login: CertificateLogin,
    pub(super) member: Arc<MemberState>,
    pub(super) node: Node,
    pub(super) membership: Arc<Membership>,
    pub(super) peer_client: PeerClient,
    /// The memory that the connections of all ports hold.
    pub(super) memory: MemoryLimit,
    pub(super) security: Security,
    /// The maximum number of connections for each client listener.
    pub(super) connections_max: usize,
}

/// The listeners and the state needed to serve clients.
pub(super) struct Serving {
    pub(super) clients: Vec<(Listener, Traffic)>,
    pub(super) in_process: Listener,
    /// Becomes true when the member begins to stop.
    pub(super) stop: watch::Receiver<bool>,
    /// Cloned for each call. The channel closes when the last call has ended, so that the shutdown can wait
    /// for it.
    pub(super) alive: mpsc::Sender<()>,
}

impl Starting {
    /// Completes the start. If this fails, everything in `self` is dropped and the caller shuts the member
    /// down.
    pub(super) async fn finish(
        self,
        server: &mut RunningMember,
        metrics: oneshot::Receiver<Vec<Listener>>,
        source_dialer: SourceDialer,
    ) -> Result<()> {
        let Self { joined, founders, initialized, root_password, hub, compactor, serving } = self;
        joined.start_threads(server, hub, compactor)?;
        let Serving { clients, in_process, stop, alive } = serving;
        server.tracer = Tracer::start(&joined.config.tracing)?;
        let grpc_server = joined.grpc_server(server, source_dialer, stop.clone(), alive);
        server.peer_handler.server.get_or_init(|| Arc::downgrade(&grpc_server));
        // Serve metrics and health first, because the member may wait long for others.
        for listener in metrics.await.unwrap_or_default() {
            tracing::info!(address = listener.to_string(), "serving metrics");
            let grpc_server = Arc::clone(&grpc_server);
            let answer = move |request| crate::http::serve_metrics(Arc::clone(&grpc_server), request);
            server.start_listener(serve::metrics(listener, joined.memory.clone(), answer, stop.clone()));
        }
        joined.get_ready(server, founders, initialized).await?;
        super::sole_member::check_empty(&joined.config, &joined.member)?;
        joined.check_role().await?;
        if let Some(root_password) = root_password {
            Box::pin(root_password.enforce(&joined.member)).await?;
        }
        joined.start_tasks(server)?;
        server.tasks.spawn_finite("standby", Arc::clone(&grpc_server.standby).run());
        server.tasks.spawn_finite("v2 expiry", services::expire_directories(Arc::clone(&grpc_server)));
        joined.member.signals.set_ready();
        tracing::info!("ready to serve client requests");
        for (listener, traffic) in clients {
            log_listener(&listener, traffic);
            server.addresses.extend(listener.address()?);
            joined.serve(server, listener, traffic, &grpc_server, &stop);
        }
        joined.serve(server, in_process, Traffic::Grpc, &grpc_server, &stop);
        tracing::info!(local_member_id = joined.member.member_id.get(), "now serving peer/client/metrics");
        services::health::log_status(true);
        Ok(())
    }
}

impl Joined {
    /// Starts the threads of the watch hub, the flusher and the compactor.
    fn start_threads(&self, server: &mut RunningMember, hub: ::watch::Hub, compactor: Worker) -> Result<()> {
        let host = self.member.host;
        let member = Arc::clone(&self.member);
        let interval = self.config.watch_progress_notify_interval;
        let reads = Reads::new(host, Handle::current(), member.memory.last().budget.watch_reads());
        server.start_thread(host, "watch-hub", async move {
            Watches::run(member.watch_source(), hub, reads, interval).await
        })?;
        let member = Arc::clone(&self.member);
        let (flusher, running) = oneshot::channel();
        server.threads.flusher = Some(flusher);
        server.start_thread(host, "flusher", async move { flush::run(&member, running).await })?;
        server.start_thread(host, "compactor", compactor.run(self.member.watches.clone()))
    }

    /// Registers the member in its cluster. Returns when it may serve clients.
    async fn get_ready(
        &self,
        server: &mut RunningMember,
        founders: Vec<Member>,
        initialized: bool,
    ) -> Result<()> {
        let Self { config, member, node, membership, peer_client, .. } = self;
        member.signals.leader.follow(node.leadership());
        server.tasks.spawn("leader log", leader_log::follow(member.member_id.get(), node.leadership()));
        let caller = peer_client.clone();
        let pause = config.election_timeout;
        server
            .tasks
            .spawn_finite("peer log", super::peer_log::log_first_response(Arc::clone(member), caller, pause));
        server.tasks.spawn("request timeouts", Arc::clone(&member.proposals).expire());
        let checker =
            Checker { member: Arc::clone(member), node: node.clone(), peer_client: peer_client.clone() };
        server.tasks.spawn("divergence", checker.clone().run(Arc::clone(config)));
        // The leader's reconciler promotes new members to voters in the log. It must run before clients are
        // served.
        server.tasks.spawn("reconciler", Arc::clone(membership).reconcile());
        // The log and the state also grow while the member catches up.
        server.tasks.spawn("log size", limit_log(member.clock, node.clone()));
        let space = Space::new(Arc::clone(member), node.clone());
        server.tasks.spawn("disk space", space.watch(config.quota_auto_disarm));
        let ready = async {
            publish::publish(config, member, node, founders).await?;
            if config.initial_corrupt_check && initialized {
                checker.check_initially().await?;
            }
            Ok(())
        };
        // A diverged member may never become ready.
        let mut diverged = member.diverged.subscribe();
        tokio::select! {
            biased;
            Some(why) = reason(&mut diverged) => Err(Error::Diverged(why)),
            ready = ready => ready,
            error = first_failure(node, &mut server.tasks) => Err(error),
        }
    }

    /// A cluster that ignored `--standby-of` would take writes beside the source.
    async fn check_role(&self) -> Result<()> {
        let was_never_standby = || self.member.standby.record().generation == 0;
        while !self.config.standby.of.is_empty() && was_never_standby() {
            // This member may lag behind `standby follow`.
            match read::barrier(&self.node, self.config.request_timeout()).await {
                Ok(()) if was_never_standby() => {
                    return Err(Error::config(
                        "--standby-of is set, but this cluster has its own data and is not a standby. Remove the flag, \
                         or choose an empty --data-dir for a new standby",
                    ));
                }
                Err(api::status::STOPPED) => return Err(self.node.failed().await.into()),
                _ => {}
            }
        }
        Ok(())
    }

    /// Starts the background tasks.
    fn start_tasks(&self, server: &mut RunningMember) -> Result<()> {
        let Self { config, member, node, peer_client, .. } = self;
        let tasks = &mut server.tasks;
        let swept = Arc::clone(member);
        tasks.spawn("token expiry", async move { swept.authenticator.sweep(&swept.users.tokens).await });
        tasks.spawn("caches", age_caches(member.reader.clone(), member.host));
        tasks
            .spawn("cluster version", versions::watch(Arc::clone(member), node.clone(), peer_client.clone()));
        if let Some(retention) = config.auto_compaction.retention()? {
            tasks.spawn("auto-compaction", auto_compaction::run(Arc::clone(member), node.clone(), retention));
        } else if config.enable_v2 && config.compact_v2_history {
            tasks.spawn(
                "v2 compaction",
                v2_compaction::run(Arc::clone(member), node.clone(), config.quota_backend_bytes),
            );
        }
        if !config.downgrade_check_time.is_zero() {
            let interval = config.downgrade_check_time;
            tasks.spawn(
                "downgrade",
                downgrade::watch(Arc::clone(member), node.clone(), peer_client.clone(), interval),
            );
        }
        // `new` takes the first step, so that a leader can renew leases when the first client connects.
        let expirer = LeaseExpirer::new(Arc::clone(member), node.clone(), config.election_timeout);
        tasks.spawn("lease clock", Arc::clone(&expirer).follow());
        tasks.spawn("lease expiry", leases::expire(expirer));
        Ok(())
    }

    /// Creates the handler for client requests.
    fn grpc_server(
        &self,
        server: &mut RunningMember,
        source_dialer: SourceDialer,
        stopping: watch::Receiver<bool>,
        alive: mpsc::Sender<()>,
    ) -> Arc<GrpcServer> {
        let Self { config, member, node, membership, peer_client, .. } = self;
        let (leaderless, counting) = Leaderless::new(node.leadership(), config.election_timeout);
        server.tasks.spawn("time without a leader", counting);
        let staleness = Arc::new(Staleness::new(config.watch_leaderless_timeout, config.election_timeout));
        server.tasks.spawn("staleness", Arc::clone(&staleness).run(node.clone()));
        let metrics = Arc::new(GrpcMetrics::new(member.clock));
        let activity = Arc::<Activity>::default();
        let recorded = Arc::clone(&activity).record(Arc::clone(&metrics), Arc::clone(member));
        server.tasks.spawn("activity", recorded);
        let trends = Arc::new(Trends::new(
            Arc::clone(member),
            node.clone(),
            Arc::clone(&metrics),
            self.security.clone(),
        ));
        server.tasks.spawn("trends", Arc::clone(&trends).record());
        let budget = member.memory.last().budget;
        let admission = Arc::new(
            Admission::new(member.host, budget.responses).with_requests(budget.requests, budget.windows),
        );
        let following =
            super::memory_limit::follow(Arc::clone(&self.config), Arc::clone(member), Arc::clone(&admission));
        server.tasks.spawn_finite("memory limit", following);
        Arc::new(GrpcServer {
            token_form: TokenForm::default(),
            config: Arc::clone(config),
            metrics,
            activity,
            trends,
            surveys: tokio::sync::Semaphore::new(SURVEYS_MAX),
            exempt_put: tokio::sync::Mutex::default(),
            security: self.security.clone(),
            connections_max: self.connections_max,
            tracer: server.tracer.clone(),
            member: Arc::clone(member),
            node: node.clone(),
            peer_client: peer_client.clone(),
            membership: Arc::clone(membership),
            standby: Arc::new(Standby::new(config, Arc::clone(member), node.clone(), source_dialer)),
            limits: limits(config),
            gateway_lines: SharedLines::default(),
            v2: config.enable_v2.then(v2::Service::default),
            certificate_login: self.certificate_login,
            access: Access::new(config),
            admission,
            stopping,
            leaderless,
            staleness,
            health: watch::Sender::new(true),
            alive,
        })
    }

    /// Serves clients on one of the listeners.
    fn serve(
        &self,
        server: &mut RunningMember,
        listener: Listener,
        traffic: Traffic,
        grpc_server: &Arc<GrpcServer>,
        stop: &watch::Receiver<bool>,
    ) {
        let grpc_server = Arc::clone(grpc_server);
        let answer = move |request| crate::http::answer(traffic, Arc::clone(&grpc_server), request);
        let port = serve::client_port(
            &self.config,
            &self.member.memory.last().budget,
            traffic,
            self.connections_max,
        );
        server.start_listener(port.serve(listener, self.memory.clone(), answer, stop.clone()));
    }
}

fn log_listener(listener: &Listener, traffic: Traffic) {
    let address = listener.to_string();
    if !matches!(listener.wire(), Wire::Tls(_)) {
        tracing::info!(
            traffic = traffic.name(),
            address,
            "serving client traffic insecurely; this is strongly discouraged!"
        );
    }
    if !matches!(listener.wire(), Wire::Plain) {
        tracing::info!(traffic = traffic.name(), address, "serving client traffic securely");
    }
}

pub(super) fn limits(config: &Config) -> Limits {
    Limits {
        receive_bytes: config.max_request_bytes.saturating_add(RECEIVE_OVERHEAD_BYTES),
        request_bytes: config.max_request_bytes,
        txn_ops: config.max_txn_ops,
        request_timeout: config.request_timeout(),
        slow: config.warning_unary_request_duration,
    }
}
