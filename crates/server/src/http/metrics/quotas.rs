//! The metrics of quotas.
//!
//! `/metrics` needs no login. So while authentication is enabled, a label names a prefix only if
//! `--prefix-metrics` does.

use state::prefix_quotas::range;

use super::page::{Page, escaped};
use crate::services::GrpcServer;

/// The values of the label `resource`.
const RESOURCES: [&str; 3] = ["bytes", "keys", "history"];

pub(super) fn write(page: &mut Page, server: &GrpcServer) {
    let member = &server.member;
    let refusals = &server.member.refusals;
    let name = "etcd_rs_quota_refusals_total";
    page.about(name, "counter", "Writes through this member that a quota refused.");
    let kinds = RESOURCES.into_iter().zip([&refusals.bytes, &refusals.keys, &refusals.history]);
    for (resource, kind) in kinds.chain([("store", &refusals.store)]) {
        page.line(format_args!("{name}{{resource=\"{resource}\"}} {}", kind.count.get()));
    }

    let quotas = member.prefix_quotas.read().to_vec();
    let view = member.reader.read();
    let are_public = !member.users.enabled();
    let mut fullest = [0.0_f64; RESOURCES.len()];
    let mut named = Vec::new();
    for (quota, history) in &quotas {
        let keys = range(quota);
        let usage = view.usage(&keys.key, &keys.range_end);
        let label = std::str::from_utf8(&quota.prefix).ok();
        let label = label.filter(|prefix| {
            are_public || server.config.prefix_metrics.iter().any(|listed| listed == prefix)
        });
        let limits = [(usage.bytes, quota.bytes), (usage.keys, quota.keys), *history];
        for (at, (used, limit)) in limits.into_iter().enumerate().filter(|(_, (_, limit))| *limit > 0) {
            fullest[at] = fullest[at].max(used as f64 / limit as f64);
            let labels =
                |prefix| format!("{{prefix=\"{}\",resource=\"{}\"}}", escaped(prefix), RESOURCES[at]);
            named.extend(label.map(|prefix| (labels(prefix), used, limit)));
        }
    }
    let name = "etcd_rs_quota_fullest_ratio";
    page.about(name, "gauge", "Used share of the fullest quota of a prefix.");
    for (resource, ratio) in RESOURCES.into_iter().zip(fullest) {
        page.line(format_args!("{name}{{resource=\"{resource}\"}} {ratio}"));
    }
    if named.is_empty() {
        return;
    }
    page.about("etcd_rs_quota_used", "gauge", "What a prefix uses of its quota.");
    for (labels, used, _) in &named {
        page.line(format_args!("etcd_rs_quota_used{labels} {used}"));
    }
    page.about("etcd_rs_quota_limit", "gauge", "Limit of the quota of a prefix.");
    for (labels, _, limit) in &named {
        page.line(format_args!("etcd_rs_quota_limit{labels} {limit}"));
    }
}
