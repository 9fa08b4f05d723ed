//! Collects what the [diagnosis] needs to know about this member.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::etcdrs::v1::TopRequest;
use api::etcdrs::v1::standby_status_response::Role;
use api::etcdserverpb::Member;
use bytes::Bytes;
use config::url::Url;
use datadir::takeover::Layout;
use diagnosis::{ClientRate, CpuTime, DiskSpace, History, Listeners, MemberFacts, Replication, Share};
use futures_util::future::{join_all, join3};
use http::Method;
use raftlog::Dial as _;
use resources::cgroup;
use state::prefix_quotas;
use tokio::time::timeout;

use super::{standby, top};
use crate::cluster::http_client::fetch;
use crate::maintenance::member_reports;
use crate::member::MemberState;
use crate::services::GrpcServer;
use crate::transport::serve;

/// The member that asks waits for two seconds.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(750);
/// kube-apiserver first compacts after two intervals of five minutes.
const KUBERNETES_DELAY_SECONDS: f64 = 900.0;

pub(crate) async fn collect(server: &GrpcServer) -> MemberFacts {
    let member = &server.member;
    let config = &server.config;
    let (recent, handshake_errors, links) =
        join3(server.trends.facts(), Box::pin(handshake_errors(server)), Box::pin(links(server))).await;
    let standby = standby::known_status(server);
    let is_standby = !matches!(standby.role(), Role::Primary | Role::Fenced);
    let disk = member.disk.last();
    let memory = member.memory.last();
    let last_compaction = member.compactions.times.last.load(Ordering::Relaxed);
    let shared = Arc::clone(member);
    let layout = Layout { data_dir: config.data_dir.clone(), wal_dir: None };
    let counting = member.host.blocking(move || {
        let machine = cgroup::machine_memory(&std::fs::read_to_string(cgroup::MEMINFO).unwrap_or_default());
        let lacks_memory_limit = machine.is_some_and(|bytes| memory.budget.has_all_of(bytes));
        let previous = layout.has_previous().then(|| layout.previous().display().to_string());
        (
            serve::open_files(),
            Some(clients(&shared)),
            lacks_memory_limit,
            shared.host.cores() as f64,
            previous,
        )
    });
    let (open_files, clients, lacks_memory_limit, cores, previous_data) = counting.await.unwrap_or_default();
    let quota = member.quota.limit().unwrap_or(0) as f64;
    let limits = [
        ("--quota-backend-bytes", quota),
        ("--max-request-bytes", config.max_request_bytes as f64),
        ("--max-txn-ops", config.max_txn_ops as f64),
        (diagnosis::HEARTBEAT, config.heartbeat_interval.as_millis() as f64),
        ("--election-timeout", config.election_timeout.as_millis() as f64),
        (diagnosis::MEMORY_LIMIT, memory.budget.limit.unwrap_or(0) as f64),
    ];
    MemberFacts {
        leader: Some(server.node.status().leader.unwrap_or(0)),
        is_stuck: server.node.is_stuck(),
        links,
        handshake_errors,
        cpu: recent.cpu.map(|cpu| CpuTime { cores, ..cpu }),
        clients,
        leases: Some(member.lessor.len() as f64),
        lacks_memory_limit,
        quota: Some(Share { used: member.reader.live_bytes() as f64, limit: quota }),
        history_bytes: Some(history_bytes(member) as f64),
        fullest_prefix: fullest_prefix(member),
        disk: (config.disk_reserve_bytes > 0).then(|| DiskSpace {
            free: disk.free() as f64,
            missing: disk.decision.missing as f64,
            snapshot_missing: disk.facts.snapshot_missing as f64,
            is_full: member.disk.is_scarce(),
        }),
        previous_data,
        memory: memory
            .budget
            .limit
            .map(|_| Share { used: memory.keys as f64, limit: memory.budget.keys_max() as f64 }),
        files: open_files.map(|open| Share { used: open as f64, limit: server.connections_max as f64 }),
        history: Some(History {
            revision: member.reader.revision() as f64,
            compact_revision: member.reader.compact_revision() as f64,
            keys: member.reader.keys() as f64,
            compacted_at: last_compaction as f64,
            is_automatic: is_standby || matches!(config.auto_compaction.retention(), Ok(Some(_))),
            may_be_automatic: recent.uptime_seconds < KUBERNETES_DELAY_SECONDS && has_kubernetes(member),
        }),
        certificates: Some(server.security.certificates()),
        reload_errors: Some(server.security.reload_errors()),
        replication: Some(Replication {
            lag_seconds: standby.lag_seconds,
            has_stopped: standby.role() == Role::Stopped,
            is_breached: server.standby.breach().is_some(),
        }),
        listeners: Some(Listeners {
            client_urls: [&config.listen_client_urls[..], &config.listen_client_http_urls].concat(),
            peer_urls: config.listen_peer_urls.clone(),
            verifies_clients: Some(config.client_tls.settings.verifies_clients()),
            verifies_peers: Some(config.peer_tls.settings.verifies_clients()),
        }),
        limits: limits.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
        ..recent
    }
}

pub(crate) fn has_kubernetes(member: &MemberState) -> bool {
    member.reader.usage(b"/registry/", b"/registry0").keys > 0
}

/// Whether this member reaches each peer. Followers call each other only once per election timeout, so the last failure may
/// be from before the peer's start. Such a peer is called again.
async fn links(server: &GrpcServer) -> BTreeMap<u64, bool> {
    let links = server.node.metrics().peers.into_iter().map(|(id, peer)| async move {
        (id, peer.is_active || member_reports::ask(&server.node, id, HANDSHAKE_TIMEOUT).await.is_some())
    });
    join_all(links).await.into_iter().collect()
}

/// Opens a new connection to each active peer, because existing connections survive a bad certificate renewal.
async fn handshake_errors(server: &GrpcServer) -> BTreeMap<u64, String> {
    let mut peers = server.member.members.list();
    let links = server.node.metrics().peers;
    peers.retain(|peer| links.get(&peer.id).is_some_and(|link| link.is_active));
    let errors = peers.iter().map(|peer| async {
        Some((peer.id, timeout(HANDSHAKE_TIMEOUT, handshake_error(server, peer)).await.ok()??))
    });
    join_all(errors).await.into_iter().flatten().collect()
}

/// `None` if one URL works, or accepts no connection: a firewall may allow only the other direction.
async fn handshake_error(server: &GrpcServer, peer: &Member) -> Option<String> {
    let dial = &*server.security.dial;
    let mut last = None;
    for url in &peer.peer_ur_ls {
        let url = Url::parse(url).ok().filter(|url| url.scheme().is_tls())?;
        // A peer that rejects this member's certificate says so only after the handshake.
        let error =
            fetch(dial, &url, Method::GET, "/raft/probing", Bytes::new(), HANDSHAKE_TIMEOUT).await.err()?;
        if dial.dial(url.to_string()).await.is_err_and(|error| error.kind() != io::ErrorKind::InvalidData) {
            return None;
        }
        last = Some(error);
    }
    last
}

fn clients(member: &MemberState) -> Vec<ClientRate> {
    let (calls, window) = member.client_sampler.recent();
    let all = TopRequest { limit: i64::MAX, ..TopRequest::default() };
    top::clients(&all, &calls, window.as_secs_f64()).into_iter().map(ClientRate::from).collect()
}

/// An estimate that reads no history: a live key takes about 30 bytes besides its name and value.
fn history_bytes(member: &MemberState) -> u64 {
    let live = member.reader.usage(b"\0", b"\0");
    member.reader.live_bytes().saturating_sub(live.bytes + 30 * live.keys)
}

/// The used share of the fullest quota of a prefix.
fn fullest_prefix(member: &MemberState) -> f64 {
    let quotas = member.prefix_quotas.read().to_vec();
    let limits = quotas.iter().flat_map(|(quota, history)| {
        let keys = prefix_quotas::range(quota);
        let usage = member.reader.usage(&keys.key, &keys.range_end);
        [(usage.bytes, quota.bytes), (usage.keys, quota.keys), *history]
    });
    limits.filter(|(_, limit)| *limit > 0).map(|(used, limit)| used as f64 / limit as f64).fold(0.0, f64::max)
}
