//! Whether the host has the disk space and the memory for a switch, and how long the switch takes.

use std::fs;

use config::Config;
use ctl::printer::si;

use super::Report;
use super::Severity::{Problem, Unchecked};
use super::cluster::MemberMetrics;
use crate::deployment::switch::unit::Unit;

/// The sizing of limits.md.
const BASE_BYTES: u64 = 256 << 20;
const KEY_BYTES: u64 = 80;
/// The members stop etcd, agree, start again and elect a leader in this time.
const FIXED_SECONDS: u64 = 2;
/// One slow core converts this many bytes per second.
const BYTES_PER_SECOND: u64 = 100_000_000;

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the metrics are sizes")]
fn size(metrics: &MemberMetrics, name: &str) -> Option<u64> {
    metrics.value(name).map(|value| value as u64)
}

pub(super) fn data_bytes(metrics: &MemberMetrics) -> Option<u64> {
    size(metrics, "etcd_mvcc_db_total_size_in_use_in_bytes")
}

pub(super) fn examine(
    config: &Config,
    unit: Option<&Unit>,
    metrics: Option<&MemberMetrics>,
    report: &mut Report,
) {
    let keys = metrics.and_then(|metrics| size(metrics, "etcd_debugging_mvcc_keys_total"));
    let (Some(bytes), Some(keys)) = (report.data_bytes, keys) else {
        return report.add(
            Unchecked,
            "resources",
            "disk space and memory, because the member shows no metrics",
            "",
        );
    };
    report.member.pause_seconds = FIXED_SECONDS + bytes.div_ceil(BYTES_PER_SECOND);

    // The member demands this space for its conversion. A rollback also needs space for etcd's log.
    let needed = server::takeover::data_bytes(&config.data_dir) * 2 + config.disk_reserve_bytes + BASE_BYTES;
    if let Some(free) = host::free_disk_bytes(&config.data_dir).filter(|free| *free < needed) {
        let text = format!("the data's disk has {} free, but the switch needs {}", si(free), si(needed));
        report.add(Problem, "disk", text, "Free some space, or compact and defragment etcd.");
    }
    let unit_limit =
        ["MemoryMax", "MemoryLimit"].iter().filter_map(|name| unit?.property(name).parse().ok()).min();
    let limit = host_memory().into_iter().chain(unit_limit).min();
    let needed = BASE_BYTES + keys * KEY_BYTES;
    if let Some(limit) = limit.filter(|limit| *limit < needed) {
        let text = format!("the member has {} of memory, but {keys} keys need {}", si(limit), si(needed));
        report.add(Problem, "memory", text, "Raise the unit's MemoryMax, or use a larger host.");
    }
}

fn host_memory() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    text.lines()
        .find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok())
        .map(|kibibytes| kibibytes << 10)
}
