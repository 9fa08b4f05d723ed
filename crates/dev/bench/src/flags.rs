//! Command-line flags.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{Parser, ValueEnum};

use crate::load::faults::Fault;
use crate::load::large::LargeFlags;
use crate::messages;

/// Compares the performance of etcd-rs with that of a real etcd on this machine.
#[derive(Debug, Clone, Parser)]
#[command(name = "etcd-rs-bench", version)]
pub(crate) struct Flags {
    /// The etcd-rs binary to measure.
    #[arg(long, value_name = "PATH", default_value = "target/release/etcd-rs")]
    pub(crate) server: PathBuf,
    /// The etcd binary to compare with [default: $ETCD_REAL/etcd, or the one that scripts/real-etcd
    /// downloads]
    #[arg(long, value_name = "PATH")]
    pub(crate) peer: Option<PathBuf>,
    /// The etcd binary with which the workload `width` compares the v2 API [default: the one that scripts/real-etcd
    /// downloads]
    #[arg(long, value_name = "PATH")]
    pub(crate) v2_peer: Option<PathBuf>,
    /// Measure only one of the two servers.
    #[arg(long, value_enum)]
    pub(crate) alone: Option<Side>,
    /// Run only these workloads.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) only: Vec<LoadName>,
    /// The number of keys for the workloads `keys`, `snapshot` and `large` [default: 1000000, for `large` 300000, with --quick 50000]
    #[arg(long)]
    pub(crate) keys: Option<u64>,
    /// The size of a value in the workload `snapshot`, in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = messages::VALUE_BYTES)]
    pub(crate) snapshot_value: usize,
    /// The duration of each timed workload, in seconds. `fairness` measures six times as long, and `rates` three times.
    /// `kubernetes` has a fixed schedule.
    #[arg(long, default_value_t = 5)]
    pub(crate) seconds: u64,
    /// The updates per second in the workload `large` with --compactions [default: 500]
    #[arg(long, value_name = "RATE", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) steady_rate: Option<u32>,
    /// The updates per second in the workload `rates`.
    #[arg(long, value_delimiter = ',', default_value = "100,300,1000,2000", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rates: Vec<u32>,
    /// Give the workloads `kubernetes` and `rates` objects that do not compress, like encrypted ones.
    #[arg(long)]
    pub(crate) random_objects: bool,
    /// Run only these faults in the workload `faults`.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) faults: Vec<Fault>,
    /// Run one trial of the workload `faults`, which sets this flag.
    #[arg(long, value_enum, hide = true)]
    pub(crate) trial: Option<Fault>,
    /// The binary of an earlier release, with which the workloads `safeguards`, `large` and `width` compare, too.
    #[arg(long, value_name = "PATH")]
    pub(crate) earlier: Option<PathBuf>,
    /// Run only these cells of the workload `safeguards`, or these rows of `width`. Give whole names or some of their
    /// words, as in `disks.free-40` or `list.cold`.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(crate) cells: Vec<String>,
    /// Run one trial of the workload `safeguards`, which sets this flag.
    #[arg(long, hide = true)]
    pub(crate) cell_trial: Option<String>,
    /// The cgroup for the first member of that trial.
    #[arg(long, hide = true)]
    pub(crate) cell_group: Option<PathBuf>,
    /// How often short workloads are repeated; the median is reported. A sweep of `safeguards` fails only in this many runs.
    /// `width` repeats only rows that --cells selects.
    #[arg(long, default_value_t = 3)]
    pub(crate) rounds: usize,
    /// Run a quick check: at most 2 seconds per workload, one round, 50,000 keys, a tenth of the leases and objects.
    /// `kubernetes` runs ten times as fast.
    #[arg(long)]
    pub(crate) quick: bool,
    /// Stop the servers with SIGTERM instead of SIGKILL, so that an instrumented one writes its profile.
    #[arg(long)]
    pub(crate) shut_down: bool,
    /// The directory for the servers' data. Use a real disk to get meaningful figures.
    #[arg(long, value_name = "DIR", default_value = "target/bench/data")]
    pub(crate) data: PathBuf,
    /// The directory for the table and the plots.
    #[arg(long, value_name = "DIR", default_value = "target/bench")]
    pub(crate) out: PathBuf,
    #[command(flatten)]
    pub(crate) large: LargeFlags,
}

/// One of the two servers to compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Side {
    /// etcd-rs.
    Ours,
    /// The real etcd.
    Peer,
}

/// The available workloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LoadName {
    /// Puts with 1, 200 and 1000 requests in flight, and the rate that more cores could reach.
    Put,
    /// Linearizable and serializable reads of single keys, with 1, 200 and 1000 requests in flight.
    Get,
    /// Compare-and-put transactions like those of Kubernetes, with 1, 200 and 1000 requests in flight.
    Txn,
    /// A million keys: load, count, page, compact, defragment, restart, memory.
    Keys,
    /// One answer of 110 MB, at the current and at an older revision.
    List,
    /// A get, a page, a put and a renewal beside a client with 48 large lists, sorts or puts in flight.
    Fairness,
    /// The memory of a new member, and after 500,000 puts and a million reads of one key.
    Memory,
    /// 1000 watchers on one prefix over 10 streams: the highest rate of events, and their delay at a fixed rate.
    Fanout,
    /// A client that puts one key after the other, with up to 10,000 watches on the key over 100 streams.
    Serial,
    /// 10,000 leases kept alive over 100 streams.
    KeepAlive,
    /// 20,000 leases that expire together.
    Expiry,
    /// etcd's published table: puts and reads on three members, with 1 and 1000 clients.
    Cluster,
    /// Puts and reads on three members whose syncs and round trips take milliseconds.
    Cloud,
    /// The CPU time of one member with mTLS: without clients, and under the calls of an API server with 30,000 pods.
    Kubernetes,
    /// Updates of 15,000 large objects on three members with mTLS: idle, saturated and at fixed rates, with the delay of events.
    Rates,
    /// The time from `kill -9` of the leader of three members until the next successful put.
    Failover,
    /// The time without writes while three members take over 100 MB from etcd.
    Takeover,
    /// The time without writes under faults that last: slow disks, silent hosts, one-way links, no DNS.
    Faults,
    /// A grid of tight disks and memory, cut links, restarts and moves, with sweeps of costs and of calls under faults.
    /// Fails if a cell is worse than with etcd or --earlier.
    Safeguards,
    /// Puts and reads with authentication enabled and disabled.
    Auth,
    /// Small puts with and without the audit log.
    Audit,
    /// A million keys: save a snapshot, restore it, start a member from it.
    Snapshot,
    /// The library `Db` beside redb: durable commits of 1 and 64 writers, and files and memory over a million commits.
    Embedded,
    /// The library `Replica` with a state of 200 MB: the longest command during saves and while a member joins.
    Replicas,
    /// The CPU time of each feature through gRPC, JSON, WebSocket, the v2 API, the proxies and the tools, worst ratio first.
    Width,
    /// A large store: start, reads, compaction, a new member, backups and a large delete. Runs only if it is named.
    Large,
}

impl Flags {
    /// Whether this workload is selected.
    pub(crate) fn wants(&self, load: LoadName) -> bool {
        self.only.is_empty() || self.only.contains(&load)
    }

    /// Whether any of these workloads is selected.
    pub(crate) fn wants_any(&self, loads: &[LoadName]) -> bool {
        loads.iter().any(|load| self.wants(*load))
    }

    /// Applies `--quick`, and adds a subdirectory for this process to the data directory.
    pub(crate) fn settled(mut self) -> Self {
        self.data.push(std::process::id().to_string());
        if self.quick {
            self.seconds = self.seconds.min(2);
            self.rounds = 1;
            self.keys.get_or_insert(50_000);
        }
        self
    }

    /// The number of keys for the workloads with many keys.
    pub(crate) fn keys(&self) -> u64 {
        self.keys.unwrap_or(1_000_000)
    }

    /// The duration of a timed workload.
    pub(crate) fn window(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    /// Makes an object of the workloads `kubernetes` and `rates` from a number and a size.
    pub(crate) fn object(&self) -> fn(u64, usize) -> Bytes {
        if self.random_objects { messages::value_of } else { messages::object_of }
    }

    /// Divides a number by ten with `--quick`.
    pub(crate) fn scaled(&self, number: usize) -> usize {
        if self.quick { number / 10 } else { number }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_of_the_large_store_does_not_start_the_default_run() {
        let parses = |line: &str| Flags::try_parse_from(line.split(' ')).is_ok();
        assert!(parses("bench") && parses("bench --only large --compactions 1"));
        assert!(!parses("bench --compactions 1") && !parses("bench --gigabytes 1"));
    }
}
