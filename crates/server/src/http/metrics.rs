//! `/metrics` in Prometheus' text format, with etcd's names where etcd has the same metric.
//!
//! `docs/reference/logs-and-metrics.md` lists the missing metrics of etcd, with the reasons.

mod audit;
mod calls;
mod certificates;
mod memory;
mod page;
mod process;
mod quotas;
mod standby;

use std::io::Write as _;
use std::sync::atomic::Ordering;

use config::flags::{ETCD_VERSION, Feature, commit};
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use mvcc::RangeOptions;
use raftlog::{PeerMetrics, SnapshotMetrics};

use self::page::{Histograms as _, Page};
use super::{checks, respond};
use crate::grpc::Body;
use crate::member::counters::Promotions;
use crate::services::GrpcServer;

const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Whether `Accept-Encoding` lists gzip, with a weight above 0.
pub(super) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let lists = headers.get_all(header::ACCEPT_ENCODING).into_iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, "1"));
        name.trim().eq_ignore_ascii_case("gzip") && weight.contains(|digit| matches!(digit, '1'..='9'))
    })
}

pub(super) async fn serve(server: &GrpcServer, with_gzip: bool) -> Response<Body> {
    let watches = server.member.watches.stats().await.unwrap_or_default();
    let mut page = Page::default();
    let log = server.node.metrics();
    server_state(&mut page, server, &log);
    in_flight(&mut page, server);
    applied(&mut page, server);
    health(&mut page, server);
    store(&mut page, server, watches);
    memory::write(&mut page, server, watches);
    audit::write(&mut page, &server.member);
    certificates::write(&mut page, server);
    prefixes(&mut page, server);
    quotas::write(&mut page, server);
    standby::write(&mut page, server);
    compactions(&mut page, server);
    leases(&mut page, server);
    disk(&mut page, server, &log);
    network(&mut page, server.member.member_id.get(), &log);
    calls::write(&mut page, &server.metrics, server.config.extensive_metrics);
    if !server.member.host.is_simulated() {
        process::write(&mut page);
    }
    if !with_gzip {
        return respond(StatusCode::OK, CONTENT_TYPE, page.text);
    }
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let packed = encoder.write_all(page.text.as_bytes()).and_then(|()| encoder.finish());
    let mut response = respond(StatusCode::OK, CONTENT_TYPE, packed.expect("a vector takes all bytes"));
    response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response
}

fn server_state(page: &mut Page, server: &GrpcServer, log: &raftlog::Metrics) {
    let member = &server.member;
    // The applied index is read first, so that it is not greater than the committed index.
    let applied = member.applied.index();
    let raft = server.node.status();
    let is_learner = member.members.is_learner();
    let committed = raft.committed.map_or(0, |committed| committed.index);
    page.gauge(
        "etcd_server_has_leader",
        "Whether the member knows a leader.",
        u64::from(raft.leader.is_some()),
    );
    page.gauge("etcd_server_is_leader", "Whether this member is the leader.", u64::from(raft.is_leader));
    page.gauge("etcd_server_is_learner", "Whether this member is a learner.", u64::from(is_learner));
    page.counter("etcd_server_leader_changes_seen_total", "Leader changes seen.", log.leader_changes);
    page.labelled("etcd_server_id", "ID of this member.", "server_id", &member.member_id.to_string());
    page.labelled("etcd_server_version", "Version of the server.", "server_version", ETCD_VERSION);
    page.about("etcd_rs_build_info", "gauge", "Version and commit of etcd-rs.");
    let version = env!("CARGO_PKG_VERSION");
    let git_sha = page::escaped(commit());
    page.line(format_args!("etcd_rs_build_info{{git_sha=\"{git_sha}\",version=\"{version}\"}} 1"));
    if let Some(version) = member.members.version() {
        let minor = version.rsplit_once('.').map_or(version.as_str(), |(minor, _)| minor);
        page.labelled("etcd_cluster_version", "Cluster version.", "cluster_version", minor);
    }
    page.gauge("etcd_server_proposals_committed_total", "Consensus proposals committed.", committed);
    page.gauge("etcd_server_proposals_applied_total", "Consensus proposals applied.", applied);
    page.gauge("etcd_server_proposals_pending", "Pending proposals.", log.proposals_pending);
    page.counter(
        "etcd_server_proposals_failed_total",
        "Proposed requests that failed or timed out.",
        member.proposals.failures.get(),
    );
    page.counter(
        "etcd_server_read_indexes_failed_total",
        "Failed read-index requests.",
        member.counters.read_indexes_failed.get(),
    );
    page.counter(
        "etcd_server_slow_read_indexes_total",
        "Read-index requests that timed out.",
        log.slow_read_indexes,
    );
    page.counter(
        "etcd_server_heartbeat_send_failures_total",
        "Heartbeats that this member, as the leader, sent too late.",
        log.late_heartbeats,
    );
    page.about("etcd_server_feature_enabled", "gauge", "Whether a feature gate is enabled.");
    for Feature { name, stage, enabled } in &member.features {
        let enabled = u64::from(*enabled);
        page.line(format_args!("etcd_server_feature_enabled{{name=\"{name}\",stage=\"{stage}\"}} {enabled}"));
    }
    promotions(page, &member.counters.promotions);
    // Alerts divide the used size by the quota, and extrapolate when it will be reached.
    let quota = member.quota.limit().map_or_else(|| "+Inf".to_owned(), |limit| limit.to_string());
    page.gauge("etcd_server_quota_backend_bytes", "Storage quota in bytes.", quota);
    page.gauge("etcd_debugging_auth_revision", "Auth revision.", member.users.rules().revision());
    page.counter("etcd_rs_failed_logins_total", "Failed logins.", member.refusals.logins.count.get());
    page.gauge("etcd_rs_log_cache_bytes", "Memory used by cached log entries.", log.cache_bytes);
    page.counter("etcd_rs_applied_batches_total", "Applied batches of entries.", log.batches_applied);
    let hash = format!("{:016x}", member.applied.hash());
    page.labelled("etcd_rs_applied_hash", "Rolling hash of all applied entries.", "hash", &hash);
}

/// These are zero on an idle member.
fn in_flight(page: &mut Page, server: &GrpcServer) {
    let entries = server.member.proposals.in_flight();
    let bytes = server.admission.used_bytes();
    page.gauge("etcd_rs_entries_in_flight", "Entries of this member that are not applied yet.", entries);
    page.gauge("etcd_rs_admitted_bytes", "Memory reserved for requests and responses.", bytes);
}

/// The number of learners that were promoted, and that could not be.
fn promotions(page: &mut Page, promotions: &Promotions) {
    page.counter(
        "etcd_server_learner_promote_successes",
        "Learners that this member, as the leader, promoted.",
        promotions.successes.get(),
    );
    let name = "etcd_server_learner_promote_failures";
    let failures = promotions.failures();
    if !failures.is_empty() {
        page.about(name, "counter", "Learners that this member, as the leader, could not promote.");
    }
    for (reason, count) in failures {
        page.line(format_args!("{name}{{Reason={reason:?}}} {count}"));
    }
}

fn applied(page: &mut Page, server: &GrpcServer) {
    let counters = &server.member.counters;
    let name = "etcd_server_apply_duration_seconds";
    page.about(name, "histogram", "Time to apply the batch that contains a request.");
    for ((op, success), times) in counters.applied.get() {
        page.series(name, &format!("op=\"{op}\",success=\"{success}\",version=\"v3\","), &times);
    }
    page.counter(
        "etcd_server_slow_apply_total",
        "Batches that took too long to apply.",
        counters.slow_applies.get(),
    );
    page.gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "Whether a snapshot from another member is being installed.",
        u64::from(counters.installing.load(Ordering::Relaxed)),
    );
}

fn health(page: &mut Page, server: &GrpcServer) {
    let counters = &server.member.counters;
    page.counter("etcd_server_health_success", "Successful /health checks.", counters.health_successes.get());
    page.counter("etcd_server_health_failures", "Failed /health checks.", counters.health_failures.get());
    page.about("etcd_server_healthcheck", "gauge", "Last result of each health check.");
    for (probe, name, outcomes) in checks::outcomes(&counters.checked) {
        if let Some(was_well) = outcomes.was_well {
            let last = u64::from(was_well);
            page.line(format_args!("etcd_server_healthcheck{{name=\"{name}\",type=\"{probe}\"}} {last}"));
        }
    }
    page.about("etcd_server_healthchecks_total", "counter", "Results of each health check.");
    for (probe, name, outcomes) in checks::outcomes(&counters.checked) {
        for (status, count) in [("success", outcomes.successes), ("error", outcomes.errors)] {
            page.line(format_args!(
                "etcd_server_healthchecks_total{{name=\"{name}\",status=\"{status}\",type=\"{probe}\"}} {count}"
            ));
        }
    }
    let alarms = server.standby.alarms();
    if !alarms.is_empty() {
        page.about("etcd_debugging_server_alarms", "gauge", "Raised alarms.");
    }
    for alarm in alarms {
        let id = alarm.member_id;
        let kind = alarm.alarm().as_str_name();
        page.line(format_args!(
            "etcd_debugging_server_alarms{{alarm_type=\"{kind}\",server_id=\"{id:x}\"}} 1"
        ));
    }
}

fn store(page: &mut Page, server: &GrpcServer, watches: watch::Stats) {
    let reader = &server.member.reader;
    let counters = &server.member.counters;
    // Alerts compare the size with the quota, which counts live bytes, and request a defragmentation if less
    // than half of the size is in use. This store does not need to be defragmented, so both metrics report
    // live bytes, and the size of the files has its own metric.
    let live = reader.live_bytes();
    page.gauge("etcd_mvcc_db_total_size_in_bytes", "Live bytes, which count towards the quota.", live);
    page.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Live bytes.", live);
    let size = server.member.backend.get().size().map_or(0, |size| size.total_bytes);
    page.gauge("etcd_rs_state_bytes", "Size of the state's files and write buffers.", size);
    let disk = server.member.disk.last();
    page.gauge("etcd_rs_disk_free_bytes", "Disk space that the member can use.", disk.free());
    page.gauge(
        "etcd_rs_disk_missing_bytes",
        "Disk space that would end the warning of low space.",
        disk.decision.missing,
    );
    page.gauge(
        "etcd_rs_disk_full",
        "Whether the disk has no room for puts.",
        u64::from(server.member.disk.is_scarce()),
    );
    page.gauge(
        "etcd_rs_snapshot_missing_bytes",
        "Disk space that the member waits for to receive a snapshot.",
        disk.facts.snapshot_missing,
    );
    let cache = reader.cache_stats();
    page.gauge("etcd_rs_value_cache_bytes", "Memory used by cached values.", cache.bytes);
    page.gauge("etcd_rs_value_cache_limit_bytes", "Budget for cached values.", cache.bytes_max);
    page.counter("etcd_rs_value_cache_hits_total", "Values read from memory.", cache.hits);
    page.counter("etcd_rs_value_cache_misses_total", "Values that the cache lacked.", cache.misses);
    page.counter("etcd_mvcc_put_total", "Keys put.", counters.puts.get());
    page.gauge(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "Total size of the keys and values put.",
        counters.put_bytes.get(),
    );
    page.counter("etcd_mvcc_delete_total", "Keys deleted.", counters.deletes.get());
    page.counter("etcd_mvcc_range_total", "Ranges read.", counters.ranges.get());
    page.counter("etcd_mvcc_txn_total", "Transactions.", counters.txns.get());
    page.gauge("etcd_debugging_mvcc_keys_total", "Live keys.", reader.keys());
    page.gauge("etcd_debugging_mvcc_current_revision", "Current revision.", reader.revision());
    page.gauge(
        "etcd_debugging_mvcc_compact_revision",
        "Revision of the last compaction.",
        reader.compact_revision(),
    );
    page.gauge(
        "etcd_debugging_mvcc_watch_stream_total",
        "Open watch streams.",
        server.member.watches.streams(),
    );
    page.gauge("etcd_debugging_mvcc_watcher_total", "Watchers.", watches.watchers);
    page.gauge("etcd_debugging_mvcc_slow_watcher_total", "Unsynced watchers.", watches.unsynced);
    page.counter("etcd_debugging_mvcc_events_total", "Events sent to watchers.", watches.events_total);
}

/// The size of the prefixes that `--prefix-metrics` names.
fn prefixes(page: &mut Page, server: &GrpcServer) {
    if server.config.prefix_metrics.is_empty() {
        return;
    }
    let view = server.member.reader.read();
    let usages: Vec<_> = server
        .config
        .prefix_metrics
        .iter()
        .map(|prefix| {
            let range = RangeOptions::prefix(prefix.clone());
            (page::escaped(prefix), view.usage(&range.key, &range.range_end))
        })
        .collect();
    page.about("etcd_rs_prefix_keys", "gauge", "Live keys with this prefix.");
    for (prefix, usage) in &usages {
        page.line(format_args!("etcd_rs_prefix_keys{{prefix=\"{prefix}\"}} {}", usage.keys));
    }
    page.about("etcd_rs_prefix_bytes", "gauge", "Size of the live keys with this prefix and their values.");
    for (prefix, usage) in &usages {
        page.line(format_args!("etcd_rs_prefix_bytes{{prefix=\"{prefix}\"}} {}", usage.bytes));
    }
}

fn compactions(page: &mut Page, server: &GrpcServer) {
    let times = &server.member.compactions.times;
    page.gauge(
        "etcd_debugging_mvcc_db_compaction_last",
        "End of the last compaction, in seconds since 1970.",
        times.last.load(Ordering::Relaxed),
    );
    page.counter(
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "Key revisions deleted by compactions.",
        times.deleted.get(),
    );
    page.milliseconds(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Duration of compactions, including pauses.",
        &times.whole.get(),
    );
    page.milliseconds(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "Duration of compaction steps between two pauses.",
        &times.chunks.get(),
    );
}

fn leases(page: &mut Page, server: &GrpcServer) {
    let counters = &server.member.counters;
    let granted = counters.leases_granted.get();
    page.counter("etcd_debugging_lease_granted_total", "Leases granted.", granted.count());
    let help = "Time to live of granted leases, in seconds.";
    page.histogram("etcd_debugging_lease_ttl_total", help, &granted);
    page.counter("etcd_debugging_lease_revoked_total", "Leases revoked.", counters.leases_revoked.get());
    page.counter("etcd_debugging_lease_renewed_total", "Lease renewals.", counters.leases_renewed.get());
    page.counter(
        "etcd_debugging_server_lease_expired_total",
        "Expired leases.",
        counters.leases_expired.get(),
    );
}

fn disk(page: &mut Page, server: &GrpcServer, log: &raftlog::Metrics) {
    let times = &server.member.counters.times;
    page.gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the raft log.", log.bytes_written);
    for (name, help, histogram) in [
        ("wal_fsync", "Duration of synced writes to the raft log.", &log.fsync),
        ("backend_commit", "Duration of commits to the state.", &times.commits.get()),
        ("backend_defrag", "Duration of defragmentations.", &times.defrags.get()),
        ("backend_snapshot", "Duration of snapshots to clients.", &times.snapshots.get()),
    ] {
        page.histogram(&format!("etcd_disk_{name}_duration_seconds"), help, histogram);
    }
    page.histogram(
        "etcd_mvcc_hash_duration_seconds",
        "Duration of hashing all records.",
        &times.hashes.get(),
    );
    page.histogram(
        "etcd_mvcc_hash_rev_duration_seconds",
        "Duration of hashing the keys at a revision.",
        &times.revision_hashes.get(),
    );
}

/// The connections to other members, which etcd's metrics call peers.
fn network(page: &mut Page, local: u64, log: &raftlog::Metrics) {
    let name = "etcd_network_known_peers";
    page.about(name, "gauge", "Known members, including this one.");
    for id in std::iter::once(&local).chain(log.peers.keys()) {
        page.line(format_args!("{name}{{Local=\"{local:x}\",Remote=\"{id:x}\"}} 1"));
    }
    if log.peers.is_empty() {
        return;
    }
    type Value = fn(&PeerMetrics) -> u64;
    let between: [(&str, &str, &str, Value); 2] = [
        ("active_peers", "gauge", "Whether the last message reached the member.", |peer| {
            u64::from(peer.is_active)
        }),
        ("disconnected_peers_total", "counter", "Disconnects from a member.", |peer| peer.disconnects),
    ];
    let along: [(&str, &str, &str, Value); 3] = [
        ("peer_sent_bytes_total", "To", "Bytes sent to a member.", |peer| peer.bytes_sent),
        ("peer_received_bytes_total", "From", "Bytes received from a member.", |peer| peer.bytes_received),
        ("peer_sent_failures_total", "To", "Failed messages to a member.", |peer| peer.failures),
    ];
    for (name, kind, help, value) in between {
        page.about(&format!("etcd_network_{name}"), kind, help);
        for (id, peer) in &log.peers {
            let value = value(peer);
            page.line(format_args!("etcd_network_{name}{{Local=\"{local:x}\",Remote=\"{id:x}\"}} {value}"));
        }
    }
    for (name, label, help, value) in along {
        page.about(&format!("etcd_network_{name}"), "counter", help);
        for (id, peer) in &log.peers {
            page.line(format_args!("etcd_network_{name}{{{label}=\"{id:x}\"}} {}", value(peer)));
        }
    }
    let name = "etcd_network_peer_round_trip_time_seconds";
    page.about(name, "histogram", "Round-trip time of heartbeats to a member.");
    for (id, peer) in &log.peers {
        page.series(name, &format!("To=\"{id:x}\","), &peer.round_trips);
    }
    snapshots(page, log, "send", "To", |peer| &peer.snapshots_sent);
    snapshots(page, log, "receive", "From", |peer| &peer.snapshots_received);
    page.counter(
        "etcd_rs_snapshots_installed_total",
        "Installed snapshots from other members.",
        log.snapshots_installed,
    );
}

/// The snapshots in one direction.
fn snapshots(
    page: &mut Page,
    log: &raftlog::Metrics,
    way: &str,
    label: &str,
    of: fn(&PeerMetrics) -> &SnapshotMetrics,
) {
    type Value = fn(&SnapshotMetrics) -> u64;
    let numbers: [(&str, &str, &str, Value); 3] = [
        ("success", "counter", "Snapshots that were sent and installed.", |of| of.took.count()),
        ("failures", "counter", "Snapshots that were not sent completely or not installed.", |of| {
            of.failures
        }),
        ("inflights_total", "gauge", "Snapshots in progress.", |of| of.under_way),
    ];
    for (name, kind, help, value) in numbers {
        let name = format!("etcd_network_snapshot_{way}_{name}");
        page.about(&name, kind, help);
        for (id, peer) in &log.peers {
            page.line(format_args!("{name}{{{label}=\"{id:x}\"}} {}", value(of(peer))));
        }
    }
    let name = format!("etcd_network_snapshot_{way}_total_duration_seconds");
    page.about(&name, "histogram", "Time to send and install a snapshot.");
    for (id, peer) in &log.peers {
        page.series(&name, &format!("{label}=\"{id:x}\","), &of(peer).took);
    }
}
