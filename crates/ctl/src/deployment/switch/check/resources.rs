//! Whether the host has the disk space and the memory for a switch, and how long the switch takes.

use std::fs;

use server::Config;

use super::Report;
use super::Severity::{Problem, Unchecked};
use super::cluster::MemberMetrics;
use crate::printer::si;

/// The sizing of limits.md.
const BASE_BYTES: u64 = 256 << 20;
const KEY_BYTES: u64 = 80;
/// A stopping etcd waits 7 s for open watches. The members then need some seconds to start and to elect a leader.
const FIXED_SECONDS: u64 = 10;
/// One core converts this many bytes per second for one member, and a link of 1 Gbit/s sends them.
const BYTES_PER_SECOND: u64 = 50_000_000;

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the metrics are sizes")]
fn size(metrics: &MemberMetrics, name: &str) -> Option<u64> {
    metrics.value(name).map(|value| value as u64)
}

pub(super) fn data_bytes(metrics: &MemberMetrics) -> Option<u64> {
    size(metrics, "etcd_mvcc_db_total_size_in_use_in_bytes")
}

pub(super) fn examine(config: &Config, metrics: Option<&MemberMetrics>, report: &mut Report) {
    let keys = metrics.and_then(|metrics| size(metrics, "etcd_debugging_mvcc_keys_total"));
    let (Some(bytes), Some(keys)) = (report.data_bytes, keys) else {
        return report.add(
            Unchecked,
            "resources",
            "disk space and memory, because the member shows no metrics",
            "",
        );
    };
    let members = report.member.members.len().max(1) as u64;
    report.member.pause_seconds = FIXED_SECONDS + (bytes * members).div_ceil(BYTES_PER_SECOND);

    // Any host may have to convert the data for all members. A rollback needs a second copy.
    let needed = bytes * 2 * members + config.disk_reserve_bytes + BASE_BYTES;
    if let Ok(disk) = rustix::fs::statvfs(&config.data_dir)
        && disk.f_bavail * disk.f_frsize < needed
    {
        let text = format!(
            "the data's disk has {} free, but the switch needs {}",
            si(disk.f_bavail * disk.f_frsize),
            si(needed)
        );
        report.add(Problem, "disk", text, "Free some space, or compact etcd's history.");
    }
    let unit_limit = report.member.unit.as_ref().and_then(|unit| unit.memory_bytes_max);
    let (limit, needed) = (host_memory().into_iter().chain(unit_limit).min(), BASE_BYTES + keys * KEY_BYTES);
    if let Some(limit) = limit.filter(|limit| *limit < needed) {
        let text = format!("the member has {} of memory, but {keys} keys need {}", si(limit), si(needed));
        report.add(Problem, "memory", text, "Raise the unit's MemoryMax, or use a larger host.");
    }
}

fn host_memory() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    text.lines()
        .find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok())
        .map(|it| it << 10)
}
