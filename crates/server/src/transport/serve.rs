//! The settings of a member's ports. The crate `etcd-rs-serve` serves their connections.

pub(crate) use serve::{
    HEAD_TIMEOUT, MemoryLimit, Port, file_limit, metrics, metrics_during, raise_file_limit,
};

use config::Config;
use config::memory_budget::MemoryBudget;

use crate::error::{Error, Result};

/// File descriptors reserved for the member itself, in addition to the files of its tables. Without them the
/// log would fail, and the member would stop.
const OWN_FILES: u64 = 130;
/// The maximum number of connections on the peer port. Each member needs only a few.
const PEERS_MAX: usize = 256;

/// How many connections the process can serve, by its limit of file descriptors.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    pub(crate) clients: usize,
    pub(crate) peers: usize,
}

impl Capacity {
    /// # Errors
    /// The limit of file descriptors leaves none for connections.
    pub(crate) fn of_process() -> Result<Self> {
        // While a snapshot is installed, the files of the old and the new state are open.
        let tables = 2 * u64::from(backend::open_files_max());
        match file_limit().saturating_sub(OWN_FILES + tables) {
            0 => Err(Error::config("file descriptor limit of etcd process is too low; please set higher")),
            connections => {
                let connections = usize::try_from(connections).unwrap_or(usize::MAX);
                let peers = PEERS_MAX.min(connections / 4);
                Ok(Self { clients: connections - peers, peers })
            }
        }
    }
}

/// The number of open file descriptors, if `/proc` has it.
pub(crate) fn open_files() -> Option<usize> {
    // One of the descriptors is open only for reading this directory.
    Some(std::fs::read_dir("/proc/self/fd").ok()?.count().saturating_sub(1))
}

/// The protocols that a client port serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traffic {
    Both,
    Grpc,
    Http,
}

impl Traffic {
    /// The name in etcd's log messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Both => "grpc+http",
            Self::Grpc => "grpc",
            Self::Http => "http",
        }
    }
}

/// A port for clients.
pub(crate) fn client_port(
    config: &Config,
    budget: &MemoryBudget,
    traffic: Traffic,
    connections_max: usize,
) -> Port {
    let port = Port::clients(connections_max, config.max_concurrent_streams)
        .receive_window(budget.windows.stream, budget.windows.paused_calls)
        .limit_unsent(budget.windows.stream)
        .ping(config.grpc_keepalive_interval, config.grpc_keepalive_timeout);
    // Keep `:authority` on HTTP-only ports, because `--host-whitelist` checks it.
    if traffic == Traffic::Http { port } else { port.for_grpc() }
}
