//! Starts a member: opens its log with its state. [`Starting`] does the rest.
//!
//! The log and the handler for requests of other members refer to each other, and keep the data directory
//! locked. So any failure after the log is open must end in a shutdown.

use std::sync::Arc;

use api::etcdserverpb::Member;
use backend::{Backend, DiskBackend, Size};
use config::Config;
use config::memory_budget::MemoryBudget;
use datadir::data_dir::private_dir;
use datadir::takeover::Layout;
use datadir::{DataDir, Origin};
use raftlog::{Dial, MemoryLog, Node};
use resources::MemoryLimits;
use state::MemberRole;
use tokio::sync::{mpsc, oneshot, watch};

use super::check_files::CheckedFiles;
use super::forced_start::{self, ForcedStart};
use super::ports::Ports;
use super::root_password::RootPassword;
use super::running_member::{GONE, RunningMember, Threads};
use super::starting::{Joined, Serving, Starting, limits};
use super::tasks::Tasks;
use super::{Environment, Server, check_files, sole_member};
use crate::apply::Applier;
use crate::audit::{AuditFile, AuditLog};
use crate::cluster::bootstrap;
use crate::cluster::clock_drift;
use crate::cluster::membership::Membership;
use crate::cluster::membership::joining::JoinHandler;
use crate::cluster::peer;
use crate::cluster::peer_client::PeerClient;
use crate::cluster::versions;
use crate::error::{Error, Result};
use crate::member::MemberState;
use crate::member::disk::Disk;
use crate::member::parts::Parts;
use crate::services::CertificateLogin;
use crate::services::peer_handler::PeerHandler;
use crate::standby::{SourceDialer, first_copy};
use crate::transport::listener::Listener;
use crate::transport::serve;

/// The size of the recent log entries kept in memory, from which they are applied.
const LOG_CACHE_BYTES: usize = 4 * 1024 * 1024;

/// Starts a member, and returns when it serves clients.
///
/// # Errors
/// Fails if the data directory cannot be used, or the member does not belong to its cluster.
pub(super) async fn start(
    config: Config,
    environment: Environment,
    dial: Arc<dyn Dial>,
    mut ports: Ports,
) -> Result<Server> {
    let metrics = std::mem::take(&mut ports.metrics);
    let memory = ports.memory.clone();
    let (hand_over, handed_over) = oneshot::channel();
    let (started, handle) = oneshot::channel();
    let opening = Box::pin(async {
        let source_dialer =
            SourceDialer::new(&config.standby, environment.network.clone().map(|network| network as _))?;
        let (server, starting) = open(config, environment, dial, ports, &source_dialer).await?;
        tokio::spawn(server.supervise(starting, handed_over, source_dialer, started));
        Ok::<_, Error>(())
    });
    // Large files, other members or a source may take long. Respond to probes meanwhile, so that a supervisor does not
    // restart this member.
    serve::metrics_during(&metrics, &memory, crate::http::serve_waiting, opening).await?;
    drop(hand_over.send(metrics));
    handle.await.unwrap_or(Err(GONE))
}

/// Checks the files, finds the cluster, and opens the state and the log.
async fn open(
    config: Config,
    environment: Environment,
    dial: Arc<dyn Dial>,
    ports: Ports,
    source_dialer: &SourceDialer,
) -> Result<(RunningMember, Starting)> {
    let mut config = Arc::new(config);
    let given = Arc::clone(&config);
    let host = environment.host;
    let (given_state, given_log) = environment.disks.unzip();
    let mut restorer = bootstrap::Restorer::new(&given, host)?;
    if given_state.is_none() {
        crate::migrate::convert_restored(&config).await?;
    }
    Box::pin(bootstrap::retire_old_data(&config, host, &*dial, ports.peers.empty(), &mut restorer)).await?;
    let open_dir = if config.force_new_cluster { DataDir::open_to_force } else { DataDir::open };
    let mut data_dir = open_dir(&config.data_dir)?;
    let has_files = given_state.is_none();
    let mut files = CheckedFiles::default();
    if has_files {
        let config = Arc::clone(&config);
        let runtime = tokio::runtime::Handle::current();
        // The check reads the whole log.
        let checked = host::Host::REAL.blocking(move || {
            data_dir.check_log(config.wal_dir.as_deref())?;
            let files = runtime.block_on(check_files::check(&config, &data_dir))?;
            // The remains of a snapshot may fill the disk, so nothing is written before this.
            raftlog::clear_snapshots(&data_dir.member)?;
            DiskBackend::clear_remains(&data_dir.state)?;
            Ok::<_, Error>((data_dir, files))
        });
        (data_dir, files) = checked.await.map_err(|_| Error::Task { name: "start", how: "panicked" })??;
    }
    let forced = match &given_log {
        _ if !config.force_new_cluster => None,
        // The memberships of a log in memory are unknown until it is open.
        Some(log) => Some(ForcedStart { may_lack_writes: log.last().is_some() }),
        None => ForcedStart::of(&data_dir, &files).await?,
    };
    if config.force_new_cluster && forced.is_none() {
        data_dir.check_not_diverged()?;
        Arc::make_mut(&mut config).force_new_cluster = false;
    }
    let state_size = files.state_size;
    config.wal_dir.as_deref().map_or(Ok(()), private_dir)?;
    // A data directory of 0.1.0 may still have this file, which only took up space.
    drop(std::fs::remove_file(data_dir.member.join("RESERVE")));
    let audit_file = AuditFile::open(host, &config)?;
    let (identity, origin) =
        Box::pin(bootstrap::identity(&config, &data_dir, host, &*dial, &ports.peers, restorer)).await?;
    Box::pin(first_copy::create(source_dialer, host, &data_dir, (identity, &origin), given_state.clone()))
        .await?;
    let limits = if host.is_simulated() { None } else { MemoryLimits::of_process() };
    let limit = limits.map(|limits| limits.max);
    let shared = Arc::clone(&config);
    let budget = MemoryBudget::new(&config, limits, state_size.total_bytes);
    for flag in limit.iter().flat_map(|limit| budget.excessive_flags(*limit)) {
        tracing::warn!(
            flag,
            limit_bytes = limit,
            "a flag allows more memory than the member has, so the kernel may kill it; remove the flag"
        );
    }
    tracing::info!(state_bytes = state_size.total_bytes, "loading the index of the keys");
    let opened = host.blocking(move || {
        let backend = given_state.map_or_else(|| open_state(&shared, &data_dir, state_size, &budget), Ok)?;
        let parts = Parts::open(host, &shared, backend, identity, budget).map_err(check_files::explain)?;
        Ok::<_, Error>((parts, data_dir))
    });
    let (parts, data_dir) = opened.await.map_err(|_| Error::Task { name: "start", how: "panicked" })??;
    if parts.member.members.role() == MemberRole::Removed && !config.force_new_cluster {
        return Err(Error::Removed);
    }
    if has_files && files.member_id().is_none() {
        sole_member::check_unused(&config, &origin)?;
    }
    let members = &parts.member.members;
    versions::check(members.version().as_deref(), members.downgrade().as_deref())?;
    announce(&config, &data_dir, &parts.member);
    parts.member.memory.last().log();
    let member = Arc::clone(&parts.member);
    if let Some(file) = audit_file {
        let id = member.member_id;
        let revision = member.reader.revision();
        let audit = AuditLog::start(host, id, revision, file, &config.audit_reads, budget.audit)?;
        member.audit.get_or_init(|| Arc::new(audit));
    }
    let source = LogSource { given: given_log, origin, forced };
    let (mut server, starting) = open_log(config, source, Arc::clone(&dial), ports, data_dir, parts).await?;
    server.tasks.spawn("clock drift", clock_drift::watch(member, dial));
    Ok((server, starting))
}

fn open_state(
    config: &Config,
    data_dir: &DataDir,
    size: Size,
    budget: &MemoryBudget,
) -> Result<Arc<dyn Backend>> {
    let options =
        backend::Options { cache_bytes: budget.block_cache, write_buffer_bytes: budget.write_buffer };
    let is_full = Disk::new(host::Host::REAL, config).pauses_compactions(size);
    let open = if is_full { DiskBackend::open_paused } else { DiskBackend::open };
    Ok(Arc::new(open(&data_dir.state, options)?))
}

fn announce(config: &Config, data_dir: &DataDir, member: &MemberState) {
    let local = member.member_id.to_string();
    let cluster = member.cluster_id.to_string();
    if data_dir.initialized {
        tracing::info!(data_dir = %config.data_dir.display(), "server has already been initialized");
        tracing::info!(
            local_member_id = local,
            cluster_id = cluster,
            current_rev = member.reader.revision(),
            "restarting local member"
        );
    } else {
        tracing::info!(data_dir = %config.data_dir.display(), "Initialize and start etcd server");
        tracing::info!(local_member_id = local, cluster_id = cluster, "starting local member");
    }
}

/// What a log begins with.
struct LogSource {
    /// A simulated log.
    given: Option<MemoryLog>,
    origin: Origin,
    forced: Option<ForcedStart>,
}

/// Opens the log and connects the components that use it. After `Node::open`, any error must shut the node
/// down.
async fn open_log(
    config: Arc<Config>,
    source: LogSource,
    dial: Arc<dyn Dial>,
    ports: Ports,
    data_dir: DataDir,
    parts: Parts,
) -> Result<(RunningMember, Starting)> {
    let LogSource { given: given_log, origin, forced } = source;
    let Parts { machine, member, compactor } = parts;
    let Ports { mut peers, clients, connections_max, memory, security, .. } = ports;
    // The hub starts at the store's current revision; entries replayed from the log are published to it.
    let hub = hub(&config, &member);
    let applier = Applier::new(machine, Arc::clone(&member)).warn_above(config.warning_apply_duration);
    let peer_handler = PeerHandler::new(Arc::clone(&member));
    let mut log = log_config(&config, &data_dir, &member, forced);
    log.bootstrap = origin.founders();
    let is_first_start = !log.bootstrap.is_empty() && !data_dir.has_had_log();
    let is_founding = is_first_start && log.bootstrap.len() == 1;
    let root_password = config.auth_root_password_file.clone().map(|file| RootPassword {
        file,
        users: config.auth_root_users.clone(),
        is_first_start,
        is_founding,
    });
    if !log.bootstrap.is_empty() {
        member.life.found();
    }
    log.dial = Arc::clone(&dial);
    log.answer = Some(Arc::clone(&peer_handler) as Arc<dyn raftlog::RequestHandler>);
    // `check_files` has read the log of each state that it has found.
    log.is_log_checked = member.applied.index() > 0;
    log.received_bytes_max = member.memory.last().budget.received;
    log.skip_url_verification = config.peer_skip_url_verification;
    if origin.joined {
        let contact = |peer_urls| raftlog::Member { peer_urls };
        log.contacts = origin.members.iter().map(|one| (one.id, contact(one.peer_urls.clone()))).collect();
    }
    let node = match given_log {
        None => Node::open(log, applier).await?,
        Some(given) => Box::pin(Node::open_in_memory(member.host, given, log, applier)).await?,
    };
    // Record the log's location before the log is used.
    let mut recorded = data_dir.remember_log(config.wal_dir.as_deref());
    if config.force_new_cluster {
        // The forced membership is durable now.
        recorded = recorded.and_then(|()| data_dir.remember_forced());
    }
    if let Err(error) = recorded {
        drop(node.shutdown().await);
        return Err(error.into());
    }
    if forced.is_some() {
        forced_start::complete(&member, &node).await;
    }
    // As in etcd, tokens become invalid when the member restarts. So tokens assigned by entries that are
    // already in the log are rejected, whether these are committed or not.
    let last = node.status().last.map_or(0, |last| last.index);
    member.users.tokens.begin_after(last);
    member.proposals.connect(node.clone());
    let membership = Membership::new(&config, Arc::clone(&member), node.clone());
    peer_handler.connect(Arc::clone(&membership));
    let founders = founders(&config, &origin, &member);
    let layout = Layout { data_dir: config.data_dir.clone(), wal_dir: None };
    peers.serve(peer::PeerSource {
        member: Arc::clone(&member),
        node: node.clone(),
        log: node.peer_service(),
        join_handler: JoinHandler::new(&config, Arc::clone(&membership), dial, origin.invited),
        replayed: node.status().committed.map(|committed| committed.index),
        initial: origin.members,
        earlier_request: origin.earlier_request,
        takeover: layout.finished().map(|record| record.attempt),
        request_timeout: config.request_timeout(),
    });
    let initialized = data_dir.initialized;
    let (stopping, stop) = watch::channel(false);
    let (alive, open_calls) = mpsc::channel(1);
    let (in_process, accepted) = mpsc::unbounded_channel();
    let server = RunningMember {
        addresses: Vec::new(),
        in_process,
        node: node.clone(),
        watches: member.watches.clone(),
        proposals: Arc::clone(&member.proposals),
        compactions: member.compactions.clone(),
        membership: Arc::clone(&membership),
        peer_handler,
        role: member.signals.role(),
        diverged: member.diverged.subscribe(),
        damage: member.damage.found(),
        open_calls,
        stopping,
        serving: Vec::new(),
        peers,
        tasks: Tasks::new(),
        threads: Threads::default(),
        tracer: None,
        audit: member.audit.get().cloned(),
        data_dir,
        config_file: config.config_file.clone(),
    };
    let peer_client = PeerClient::new(node.clone(), config.request_timeout());
    let certificate_login = CertificateLogin::new(&config);
    let joined = Joined {
        config,
        certificate_login,
        member,
        node,
        membership,
        peer_client,
        memory,
        security,
        connections_max,
    };
    let serving = Serving { clients, in_process: Listener::in_process(accepted), stop, alive };
    Ok((server, Starting { joined, founders, initialized, root_password, hub, compactor, serving }))
}

fn log_config(
    config: &Config,
    data_dir: &DataDir,
    member: &MemberState,
    forced: Option<ForcedStart>,
) -> raftlog::Config {
    let mut log = raftlog::Config::new(member.member_id.get(), member.cluster_id.get(), &data_dir.member);
    log.log_dir.clone_from(&config.wal_dir);
    log.advertised_urls.clone_from(&config.initial_advertise_peer_urls);
    log.heartbeat = config.heartbeat_interval;
    log.election_timeout = config.election_timeout;
    log.snapshot_entries = config.snapshot_count;
    log.pre_vote = config.pre_vote;
    log.early_election = config.initial_election_tick_advance;
    log.immediate_failover = config.immediate_failover;
    log.keep_entries = config.snapshot_catchup_entries;
    log.cache_bytes = LOG_CACHE_BYTES;
    if let Some(forced) = forced {
        let own = member.members.get(member.member_id.get()).unwrap_or_else(|| own_record(config, member));
        log.force_new_cluster = Some(forced.entry(member, own));
    }
    log
}

fn hub(config: &Config, member: &MemberState) -> ::watch::Hub {
    let identity = ::watch::Identity { cluster_id: member.cluster_id, member_id: member.member_id };
    let mut options = ::watch::Options::new(identity);
    options.fragment_bytes = limits(config).receive_bytes;
    options.history_bytes = member.host.limit("history bytes", options.history_bytes / 16) * 16;
    ::watch::Hub::new(member.reader.clone(), options)
}

/// The initial members of a new cluster; none if this member joins an existing one.
fn founders(config: &Config, origin: &Origin, member: &MemberState) -> Vec<Member> {
    if origin.joined {
        return Vec::new();
    }
    if origin.members.is_empty() {
        // Data directories of older versions do not contain the initial members.
        return vec![own_record(config, member)];
    }
    origin.members.iter().cloned().map(Member::from).collect()
}

/// The record of this member according to its flags.
fn own_record(config: &Config, member: &MemberState) -> Member {
    Member {
        id: member.member_id.get(),
        name: config.name.clone(),
        peer_ur_ls: config.initial_advertise_peer_urls.clone(),
        ..Member::default()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Duration;

    use backend::Table;

    use super::*;
    use crate::transport::security::Security;
    use crate::transport::serve::{Capacity, Traffic};

    /// Starts a member that must fail, and returns the error text.
    async fn refuses(config: &Config) -> String {
        match Box::pin(Server::start(config.clone())).await {
            Err(Error::DataDir(why)) => why,
            other => panic!("{other:?}"),
        }
    }

    /// If `--wal-dir` was forgotten after a crash and the state had never been flushed, the member started
    /// with an empty keyspace and its old ids.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_missing_log_is_not_replaced_by_an_empty_one() {
        let dir = tempfile::tempdir().unwrap();
        let wal_dir = dir.path().join("wal");
        let config = Config { wal_dir: Some(wal_dir.clone()), ..Config::on_free_ports(dir.path()) };
        Server::start(config.clone()).await.unwrap().shutdown().await.unwrap();
        fs::remove_dir_all(config.data_dir.join("member/state")).unwrap();

        let forgotten = refuses(&Config { wal_dir: None, ..config.clone() }).await;
        let named = config.data_dir.join("member/log");
        let before = wal_dir.join("log");
        let told = format!("is not in {}; it was in {}. Mount", named.display(), before.display());
        assert!(forgotten.contains(&told), "{forgotten}");
        let unmounted = dir.path().join("disk");
        fs::rename(&wal_dir, &unmounted).unwrap();
        assert!(refuses(&config).await.contains("--wal-dir"));
        assert!(!wal_dir.exists(), "nothing is created at the mount point");

        // The log may be moved.
        let moved = Config { wal_dir: Some(unmounted), ..config };
        Server::start(moved).await.unwrap().shutdown().await.unwrap();
    }

    /// Regression: a restored state has the ids of the old one, so the old log in `--wal-dir` was replayed onto it.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_log_is_refused_with_the_state_of_another_life() {
        let dir = tempfile::tempdir().unwrap();
        let config = |state: &str, log: &str| Config {
            wal_dir: Some(dir.path().join(log)),
            ..Config::on_free_ports(&dir.path().join(state))
        };
        for (state, log) in [("old", "old-log"), ("new", "new-log")] {
            Server::start(config(state, log)).await.unwrap().shutdown().await.unwrap();
        }
        let refused = Box::pin(Server::start(config("new", "old-log"))).await.unwrap_err().to_string();
        assert!(refused.contains("different lives of the cluster"), "{refused}");
        Server::start(config("new", "new-log")).await.unwrap().shutdown().await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_member_older_than_its_cluster_version_does_not_start() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::on_free_ports(dir.path());
        Server::start(config.clone()).await.unwrap().shutdown().await.unwrap();
        let state = config.data_dir.join("member/state");
        let backend = DiskBackend::open(state, backend::Options::default()).unwrap();
        let mut tx = backend.begin();
        tx.put(Table::Cluster, b"version", b"99.0.0");
        backend.commit(tx).unwrap();
        backend.flush().unwrap();
        drop(backend);
        assert!(refuses(&config).await.starts_with("invalid downgrade; server version is lower"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_reserve_file_of_earlier_versions_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::on_free_ports(dir.path());
        let reserve = config.data_dir.join("member/RESERVE");
        fs::create_dir_all(reserve.parent().unwrap()).unwrap();
        fs::write(&reserve, [0; 1000]).unwrap();
        let server = Server::start(config).await.unwrap();
        assert!(!reserve.exists());
        server.shutdown().await.unwrap();
    }

    /// Regression: all local users could read the log in an existing `--wal-dir`.
    #[tokio::test(flavor = "multi_thread")]
    async fn values_are_private_inside_open_directories() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let config = Config { wal_dir: Some(dir.path().join("wal")), ..Config::on_free_ports(dir.path()) };
        let open = |name| {
            fs::create_dir_all(dir.path().join(name)).unwrap();
            fs::set_permissions(dir.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
        };
        let names = ["data", "wal", "data/member", "wal/log"];
        // The second round has the directories of an earlier version, or of a copy.
        for opened in [2, 4] {
            names.into_iter().take(opened).for_each(open);
            Server::start(config.clone()).await.unwrap().shutdown().await.unwrap();
            let modes =
                names.map(|name| fs::metadata(dir.path().join(name)).unwrap().permissions().mode() & 0o777);
            assert_eq!(modes, [0o755, 0o755, 0o700, 0o700]);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_comment_in_a_directory_is_refused_before_anything_is_created() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::on_free_ports(dir.path());
        let commented = dir.path().join("disk # the SSD");
        config.client_tls.auto = true;
        for config in [
            Config { data_dir: commented.clone(), ..config.clone() },
            Config { wal_dir: Some(commented), ..config },
        ] {
            assert!(refuses(&config).await.contains("seems to include a comment"));
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    /// If the last step of a start failed, the log and its lock stayed open until the process ended.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_failed_start_leaves_nothing_running() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::on_free_ports(dir.path());
        let security = Security::prepare(&config).unwrap();
        let mut ports = Ports::bind(&config, &security, Capacity::of_process().unwrap(), None).unwrap();
        ports.clients.push((Listener::without_address(&dir.path().join("socket")), Traffic::Both));
        let failed = start(config.clone(), Environment::default(), security.dial, ports).await;
        assert!(matches!(failed, Err(Error::Io { .. })), "{failed:?}");
        Server::start(config).await.unwrap().shutdown().await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_client_in_the_process_is_served_until_the_shutdown() {
        let dir = tempfile::tempdir().unwrap();
        let server = Server::start(Config::on_free_ports(dir.path())).await.unwrap();
        let options = server.client_options().ready_timeout(Duration::from_millis(1));
        let client = client::Client::connect(options).await.unwrap();
        // The value is larger than the buffer of the connection.
        let value = vec![7; 1 << 20];
        client.put("key", value.clone()).await.unwrap();
        assert_eq!(client.get("key").await.unwrap().kvs[0].value, value);
        server.shutdown().await.unwrap();
        client.get("key").await.unwrap_err();
    }
}
