//! Raises the cluster version when all members run a newer machine.
//!
//! **Safety** does not rest on the reports, which may be outdated. A member proposes a command only after it has applied
//! the version that the command needs. So that version precedes the command in the log, and a member with older code stops
//! there. A snapshot carries the version, too. A late or repeated entry changes nothing, because the version never falls.
//!
//! **Progress.** Each upgraded member asks until the cluster has its version. A member that is down delays only the new
//! commands, until it returns or is removed.

use tokio::sync::watch;
use tokio::time::sleep;

use super::replica_entry::ReplicaEntry;
use super::standing::{self, MemberReport, Standing};
use crate::config::Config;
use crate::node::Node;

/// Tries once to raise the cluster to `wanted`, and returns the members that prevent it.
pub(super) async fn raise(
    node: &Node,
    config: &Config,
    standing: &watch::Sender<Standing>,
    wanted: u32,
) -> Vec<u64> {
    let current = || standing.borrow().cluster_version;
    while current() < wanted {
        let reports = standing::reports(node, config.election_timeout).await;
        let version = |report: &Option<MemberReport>| report.as_ref().map_or(0, |report| report.version);
        let oldest = reports.values().map(version).min().unwrap_or(0);
        if oldest <= current() {
            return reports
                .iter()
                .filter(|(_, report)| version(report) < wanted)
                .map(|(id, _)| *id)
                .collect();
        }
        if node.propose(ReplicaEntry::Version(oldest).encode()).await.is_err() {
            sleep(config.heartbeat).await;
        }
    }
    Vec::new()
}
