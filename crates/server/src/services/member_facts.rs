//! Collects what the [diagnosis] needs to know about this member.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ::state::prefix_quotas;
use api::etcdrs::v1::TopRequest;
use diagnosis::{ClientRate, DiskSpace, History, Listeners, MemberFacts, Share};

use super::{GrpcServer, top};
use crate::net::serve;
use crate::state::MemberState;

pub(super) async fn collect(server: &GrpcServer) -> MemberFacts {
    let (member, config, recent) = (&server.member, &server.config, server.trends.facts().await);
    let (disk, memory) = (member.disk.last(), member.memory.last());
    let peers = server.node.metrics().peers;
    let last_compaction = member.compactions.times.last.load(Ordering::Relaxed);
    let shared = Arc::clone(member);
    let counting = member.host.blocking(move || (serve::open_files(), Some(clients(&shared))));
    let (open_files, clients) = counting.await.unwrap_or_default();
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
        links: peers.iter().map(|(id, peer)| (*id, peer.is_active)).collect(),
        clients,
        quota: Some(Share { used: member.reader.live_bytes() as f64, limit: quota }),
        fullest_prefix: fullest_prefix(member),
        disk: (config.disk_reserve_bytes > 0).then(|| DiskSpace {
            free: disk.free() as f64,
            missing: disk.decision.missing as f64,
            snapshot_missing: disk.facts.snapshot_missing as f64,
            is_full: member.disk.is_scarce(),
        }),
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
            is_automatic: matches!(config.auto_compaction.retention(), Ok(Some(_))),
        }),
        certificates: Some(server.security.certificates()),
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

fn clients(member: &MemberState) -> Vec<ClientRate> {
    let (calls, window) = member.client_sampler.recent();
    let all = TopRequest { limit: i64::MAX, ..TopRequest::default() };
    top::clients(&all, &calls, window.as_secs_f64()).into_iter().map(ClientRate::from).collect()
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
