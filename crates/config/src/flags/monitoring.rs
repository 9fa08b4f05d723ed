//! Flags for metrics and warnings about slow requests.

use super::table::{Flag, Kind, flag, flags};
use super::value::{boolean, duration, put, sorted_list, urls_or_none};

pub(super) const FLAGS: &[Flag] = flags! {
    "listen-metrics-urls", Kind::Urls, "", [listen_metrics_urls: urls_or_none],
        "Additional URLs to serve /metrics and /health on.";
    "metrics", Kind::Choice(&["basic", "extensive"]), "basic", [extensive_metrics: |v| Ok(v == "extensive")],
        "Metrics to export; extensive adds a latency histogram for each gRPC method.";
    "prefix-metrics", Kind::List, "", [prefix_metrics: sorted_list],
        "Prefixes whose key count and size are exported as metrics, such as \
         /registry/pods/,/registry/events/ (only in etcd-rs).";
    "enable-pprof", Kind::Switch, "false", [enable_pprof: boolean],
        "Serve CPU profiles on the client URLs, below /debug/pprof/.";
    "console", Kind::Switch, "false", [console: boolean],
        "Serve the console, a web page that shows the cluster, on the client URLs at /console/ (only in etcd-rs).";
    "console-write", Kind::Switch, "false", [console_write: boolean],
        "Serve the console with forms that change keys and quotas (only in etcd-rs).";
    "warning-apply-duration", Kind::Duration, "100ms", [warning_apply_duration: duration],
        "Log a warning if applying a batch of log entries takes longer.";
    "warning-unary-request-duration", Kind::Duration, "300ms", [warning_unary_request_duration: duration],
        "Log a warning if a request takes longer.";
};
