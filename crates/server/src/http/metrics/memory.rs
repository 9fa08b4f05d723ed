//! The metrics of the memory budget.

use super::page::Page;
use crate::services::GrpcServer;

pub(super) fn write(page: &mut Page, server: &GrpcServer, watches: watch::Stats) {
    let member = &server.member;
    let check = server.member.memory.last();
    page.gauge(
        "etcd_rs_memory_limit_bytes",
        "Memory that the member divides.",
        check.budget.limit.unwrap_or(0),
    );
    page.about("etcd_rs_memory_budget_bytes", "gauge", "Memory that a part of the member may take.");
    for (part, bytes) in check.parts() {
        page.line(format_args!("etcd_rs_memory_budget_bytes{{part=\"{part}\"}} {bytes}"));
    }
    page.about("etcd_rs_memory_used_bytes", "gauge", "Memory that a part of the member takes.");
    for (part, bytes) in [
        ("write_buffers", member.backend.get().size().map_or(0, |size| size.unflushed_bytes)),
        ("keys", check.keys as u64),
        ("old_indexes", member.reader.old_index_bytes()),
        ("value_cache", member.reader.cache_stats().bytes as u64),
        ("requests", server.admission.request_bytes() as u64),
        ("responses", server.admission.response_bytes() as u64),
        ("watch_outboxes", member.watches.unsent_bytes() as u64),
    ] {
        page.line(format_args!("etcd_rs_memory_used_bytes{{part=\"{part}\"}} {bytes}"));
    }
    page.gauge("etcd_rs_index_bytes", "Memory of the index of live keys.", member.reader.index_bytes());
    let refusals = member.counters.memory_refusals.get() + watches.oversized_total;
    page.counter(
        "etcd_rs_memory_refusals_total",
        "Requests and watchers that the member had no memory for.",
        refusals,
    );
}
