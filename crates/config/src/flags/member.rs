//! Flags for a single member: name, directories, listeners and Raft timing.

use super::table::{Flag, Kind, flag, flags};
use super::value::{boolean, millis, number, path, put, text, unless_zero, urls, urls_or_none};

fn memory_limit(value: &str) -> Result<Option<usize>, String> {
    match if value.is_empty() { 0 } else { number(value)? } {
        0 => Ok(None),
        bytes if bytes < 32 << 20 => {
            Err("expected at least 32MiB; a number without a unit means bytes".to_owned())
        }
        bytes => Ok(Some(bytes)),
    }
}

pub(super) const FLAGS: &[Flag] = flags! {
    "name", Kind::Text, "default", [name: text],
        "Name of this member.";
    "data-dir", Kind::Path, "", [data_dir: |v| Ok(v.into())],
        "Data directory [default: NAME.etcd].";
    "wal-dir", Kind::Path, "", [wal_dir: path],
        "Directory of the write-ahead log, for example on a dedicated disk [default: in the data directory].";
    "listen-client-urls", Kind::Urls, "http://localhost:2379", [listen_client_urls: urls],
        "URLs to serve clients on. Port 0 takes a free port.";
    "listen-client-http-urls", Kind::Urls, "", [listen_client_http_urls: urls_or_none],
        "URLs to serve HTTP clients on. If set, --listen-client-urls serve only gRPC.";
    "listen-peer-urls", Kind::Urls, "http://localhost:2380", [listen_peer_urls: urls],
        "URLs to listen on for peer traffic.";
    "heartbeat-interval", Kind::Number("MILLISECONDS"), "100", [heartbeat_interval: millis],
        "Time between two heartbeats of the leader.";
    "election-timeout", Kind::Number("MILLISECONDS"), "1000", [election_timeout: millis],
        "Time without a heartbeat after which a follower starts an election; at least five heartbeat intervals.";
    "initial-election-tick-advance", Kind::Switch, "true", [initial_election_tick_advance: boolean],
        "Let a restarted member campaign within one election timeout. Otherwise it waits for one to two, which gives a distant leader time to reach it.";
    "immediate-failover", Kind::Switch, "true", [immediate_failover: boolean],
        "Replace a leader at once when its peer port refuses connections, not after an election timeout (only in etcd-rs).";
    "snapshot-count", Kind::Number("ENTRIES"), "10000", [snapshot_count: |v| unless_zero(number(v), 10_000)],
        "Number of committed log entries after which the state is saved and the log is truncated.";
    "snapshot-catchup-entries", Kind::Number("ENTRIES"), "5000",
        [snapshot_catchup_entries: |v| unless_zero(number(v), 5000)],
        "Number of log entries kept after truncation, so that a slow follower needs no snapshot. A log of 512 MiB keeps fewer.";
    "memory-limit-bytes", Kind::Size, "", [memory_limit_bytes: memory_limit],
        "Memory limit of the member, at least 32MiB. Default: the cgroup's limit, or the machine's memory \
         (only in etcd-rs).";
    "backend-cache-bytes", Kind::Size, "33554432", [cache_bytes: |value| number(value).map(Some)],
        "Memory for the block cache of the database. If unset, it scales with the data size and the memory \
         limit (only in etcd-rs).";
    "value-cache-bytes", Kind::Size, "", [value_cache_bytes: |v| (!v.is_empty()).then(|| number(v)).transpose()],
        "Size of the cache of current values; 0 disables it. Default: 32MiB, and up to a quarter of the memory \
         limit for values that are read often (only in etcd-rs).";
    "socket-reuse-port", Kind::Switch, "false", [socket_reuse_port: boolean],
        "Set SO_REUSEPORT on listeners, so that another process can listen on the same ports.";
};
