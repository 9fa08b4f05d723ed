//! Metrics of the process, from `/proc` if it exists.

use std::fs;

use rustix::process::{Resource, getrlimit};

use super::Page;
use crate::transport::serve;

pub(super) fn write(page: &mut Page) {
    let files = serve::file_limit();
    page.gauge("process_max_fds", "Maximum number of open file descriptors.", files);
    page.gauge("os_fd_limit", "The file descriptor limit.", files);
    if let Some(open) = serve::open_files() {
        page.gauge("process_open_fds", "Number of open file descriptors.", open);
        page.gauge("os_fd_used", "The number of used file descriptors.", open);
    }
    let traffic = fs::read_to_string("/proc/self/net/netstat").unwrap_or_default();
    for (name, help, field) in [
        ("receive", "Bytes received by all processes in the network namespace.", "InOctets"),
        ("transmit", "Bytes sent by all processes in the network namespace.", "OutOctets"),
    ] {
        if let Some(bytes) = ip_statistic(&traffic, field) {
            page.counter(&format!("process_network_{name}_bytes_total"), help, bytes);
        }
    }
    let memory = getrlimit(Resource::As).current.unwrap_or(u64::MAX);
    page.gauge("process_virtual_memory_max_bytes", "Maximum amount of virtual memory available.", memory);
    let Some(usage) = fs::read_to_string("/proc/self/stat").ok().and_then(|stat| Usage::parse(&stat)) else {
        return;
    };
    let ticks = rustix::param::clock_ticks_per_second() as f64;
    let bytes = rustix::param::page_size() as u64;
    page.counter(
        "process_cpu_seconds_total",
        "Total user and system CPU time spent in seconds.",
        usage.cpu as f64 / ticks,
    );
    page.gauge("process_resident_memory_bytes", "Resident memory size in bytes.", usage.pages * bytes);
    page.gauge("process_virtual_memory_bytes", "Virtual memory size in bytes.", usage.virtual_bytes);
    if let Some(boot) = fs::read_to_string("/proc/stat").ok().and_then(|stat| boot_time(&stat)) {
        let started = boot as f64 + usage.started as f64 / ticks;
        page.gauge(
            "process_start_time_seconds",
            "Start time of the process since unix epoch in seconds.",
            started,
        );
    }
}

/// The fields of `/proc/self/stat`. Times are in clock ticks, and `started` counts from the start of the
/// system.
#[derive(Debug, PartialEq, Eq)]
struct Usage {
    cpu: u64,
    started: u64,
    virtual_bytes: u64,
    pages: u64,
}

impl Usage {
    fn parse(stat: &str) -> Option<Self> {
        // The name of the program is in parentheses, and may itself contain some.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        Some(Self {
            cpu: field(14)? + field(15)?,
            started: field(22)?,
            virtual_bytes: field(23)?,
            pages: field(24)?,
        })
    }
}

/// Reads an IP statistic. For each protocol the table has a line of names and a line of values.
fn ip_statistic(netstat: &str, name: &str) -> Option<u64> {
    let mut lines = netstat.lines().filter_map(|line| line.strip_prefix("IpExt: "));
    let names = lines.next()?;
    let numbers = lines.next()?;
    let at = names.split(' ').position(|found| found == name)?;
    numbers.split(' ').nth(at)?.parse().ok()
}

/// Returns when the system was started, in seconds since 1970.
fn boot_time(stat: &str) -> Option<u64> {
    stat.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_names_may_contain_parentheses() {
        let stat =
            "7 (a) b) S 1 7 7 0 -1 4194560 95 0 0 0 11 22 0 0 20 0 4 0 333 4444 55 18446744073709551615";
        let expected = Usage { cpu: 33, started: 333, virtual_bytes: 4444, pages: 55 };
        assert_eq!(Usage::parse(stat), Some(expected));
        assert_eq!(Usage::parse("7 (a)"), None);
        assert_eq!(boot_time("cpu 1\nbtime 1700000000\n"), Some(1_700_000_000));
    }

    #[test]
    fn ip_statistics_are_found_by_name() {
        let netstat = "TcpExt: InOctets A\nTcpExt: 1 2\nIpExt: A InOctets OutOctets\nIpExt: 3 4 5\n";
        assert_eq!(ip_statistic(netstat, "InOctets"), Some(4));
        assert_eq!(ip_statistic(netstat, "OutOctets"), Some(5));
        assert_eq!(ip_statistic(netstat, "InPkts"), None);
        assert_eq!(ip_statistic("IpExt: A\n", "A"), None);
    }
}
