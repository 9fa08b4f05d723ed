//! Flags for the limits of clients, and the APIs that are served.

use std::time::Duration;

use super::table::{Flag, Kind, flag, flags};
use super::value::{boolean, duration, list, number, put, sorted_list, unless_zero};
use crate::page_origin::{ANY, PageOrigin};

fn progress_interval(value: &str) -> Result<Duration, String> {
    Ok(unless_zero(duration(value), Duration::from_secs(600))?.max(Duration::from_millis(100)))
}

fn origins(value: &str) -> Result<Vec<String>, String> {
    let origins = sorted_list(value)?;
    if origins.iter().all(|origin| origin == ANY || PageOrigin::parse(origin).is_some()) {
        return Ok(origins);
    }
    Err("an origin is SCHEME://HOST or SCHEME://HOST:PORT, such as https://admin.example".to_owned())
}

pub(super) const FLAGS: &[Flag] = flags! {
    "max-request-bytes", Kind::Size, "1572864", [max_request_bytes: number],
        "Maximum size of a client request.";
    "max-txn-ops", Kind::Number("OPERATIONS"), "128", [max_txn_ops: number],
        "Maximum number of comparisons, and of operations in each branch, of a transaction.";
    "max-answer-bytes", Kind::Size, "268435456", [answer_bytes_max: |value| number(value).map(Some)],
        "Memory budget for large responses in flight; further responses wait. If unset, at most a quarter of \
         the memory limit (only in etcd-rs).";
    "max-concurrent-streams", Kind::Number("STREAMS"), "4294967295", [max_concurrent_streams: number],
        "Maximum number of concurrent gRPC streams of a connection.";
    "grpc-keepalive-interval", Kind::Duration, "2h0m0s", [grpc_keepalive_interval: duration],
        "Idle time after which the server pings a client (0: never).";
    "grpc-keepalive-timeout", Kind::Duration, "20s", [grpc_keepalive_timeout: duration],
        "Close the connection if a keepalive ping gets no answer within this time (0: never).";
    "watch-progress-notify-interval", Kind::Duration, "0s",
        [watch_progress_notify_interval: progress_interval],
        "Interval of progress notifications to idle watchers that asked for them (0: 10m; at least 100ms).";
    "watch-leaderless-timeout", Kind::Duration, "30s",
        [watch_leaderless_timeout: duration],
        "End all watch streams when the member has been cut off from the cluster's writes for this time, so that \
         clients move to another member (0: never; only in etcd-rs).";
    "enable-grpc-gateway", Kind::Switch, "true", [enable_grpc_gateway: boolean],
        "Serve the API also as JSON over HTTP, under /v3/.";
    "enable-v2", Kind::Switch, "false", [enable_v2: boolean],
        "Serve the v2 API of etcd before 3.6 under /v2/. All members need the same value. Unless an \
         --auto-compaction flag is given, the history is compacted to about the last 10000 v2 changes.";
    "enable-grpc-reflection", Kind::Switch, "false", [enable_grpc_reflection: boolean],
        "Serve gRPC server reflection, which describes the API to tools such as grpcurl (only in etcd-rs).";
    "cors", Kind::Urls, "", [cors: origins],
        "Origins of web pages that may send requests, besides the member's own (*: all).";
    "host-whitelist", Kind::List, "*", [host_whitelist: list],
        "Host names that HTTP requests without TLS may be addressed to (* or empty: all).";
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_needs_a_scheme_and_no_port() {
        for value in
            ["", "*", "https://a.example", "http://a.example:80, http://[::1]:3000/,*", "tauri://localhost"]
        {
            assert!(origins(value).is_ok(), "{value}");
        }
        for value in [
            "a.example",
            "a.example:80",
            "null",
            "http://a.example/page",
            "http://a.example:x",
            "http://u@a.example",
            "https://*.example",
        ] {
            assert!(origins(value).is_err(), "{value}");
        }
    }

    /// Regression: the timeout was off by default, so the watches of a cut-off member stayed silent.
    #[test]
    fn the_help_names_the_default_timeout_of_watches() {
        let flag = FLAGS.iter().find(|flag| flag.name == "watch-leaderless-timeout").unwrap();
        assert_eq!(duration(flag.default), Ok(crate::Config::default().watch_leaderless_timeout));
    }
}
