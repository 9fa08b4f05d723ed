use std::sync::Arc;

use backend::Backend;
use host::Host;
use raftlog::MemoryLog;

use crate::transport::listener::Network;

/// What a member runs on. The default is this machine, with its network and disks.
///
/// A test or a simulation replaces these parts and passes the result to [`Server::start_in`](crate::Server::start_in).
/// The monotonic clock comes from the current tokio runtime.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    pub(super) host: Host,
    pub(super) network: Option<Arc<dyn Network>>,
    pub(super) disks: Option<(Arc<dyn Backend>, MemoryLog)>,
}

impl Environment {
    /// Replaces the threads, the wall clock and the random numbers.
    #[must_use]
    pub fn with_host(self, host: Host) -> Self {
        Self { host, ..self }
    }

    /// Replaces the listeners on TCP addresses, and the connections to other members.
    #[must_use]
    pub fn with_network(self, network: Arc<dyn Network>) -> Self {
        Self { network: Some(network), ..self }
    }

    /// Replaces the databases of the state and the log. The data directory keeps its small files, and the snapshots
    /// in transfer.
    #[must_use]
    pub fn with_disks(self, state: Arc<dyn Backend>, log: MemoryLog) -> Self {
        Self { disks: Some((state, log)), ..self }
    }
}
