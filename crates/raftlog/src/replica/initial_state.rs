//! Makes the first voters agree on one initial state before they take a command or a read.
//!
//! Each has saved its own as entry 0. If all report the same checksum, they agree. Different checksums prove nothing,
//! because equal states may give different bytes. So if one differs or is missing, a member proposes its file in pieces,
//! and all load it.
//!
//! **Safety.** The log decides: the first complete file counts, unless a command precedes it. A member proposes a command
//! only after such a file, or after some member has found all files equal. A file of entry 0 never changes, so late
//! reports and pauses do no harm.
//!
//! **Progress.** It needs only a quorum. Any member proposes its file if the log stands still.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use host::Host;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::replica_entry::ReplicaEntry;
use super::standing::{self, Standing};
use crate::config::Config;
use crate::node::Node;

const PIECE_BYTES: u64 = 1 << 20;
const BACKOFF: Duration = Duration::from_millis(20);

/// Returns when this member has the initial state of its cluster, or `None` if the node stops.
pub(super) async fn agree(
    node: &Node,
    config: &Config,
    mut standing: watch::Receiver<Standing>,
    file: &Path,
) -> Option<()> {
    // The first voters rarely start at the same moment. A command that waits meanwhile must still succeed.
    let patience = (2 * config.election_timeout).min(config.proposal_timeout / 4);
    let begun = Instant::now();
    let mut applied_before = None;
    while !standing.borrow().is_founded {
        let reports = standing::reports(node, patience).await;
        // What a member has applied before its report is applied here, too.
        node.catch_up().await?;
        let checksums: Vec<_> = reports.values().flatten().map(|report| report.initial_checksum).collect();
        let is_complete = checksums.len() == reports.len();
        if checksums.contains(&None) || is_complete && checksums.windows(2).all(|pair| pair[0] == pair[1]) {
            break;
        }
        let mut pause = BACKOFF;
        if is_complete || begun.elapsed() >= patience {
            // All members can load the file of the oldest version.
            let versions = reports.iter().filter_map(|(id, report)| Some((report.as_ref()?.version, *id)));
            let oldest = versions.min();
            let applied = node.status().applied;
            let stands_still = std::mem::replace(&mut applied_before, applied) == applied;
            match oldest.filter(|(_, id)| *id == config.id || stands_still) {
                Some((version, _)) => _ = propose(node, config, version, file).await,
                None => pause = 2 * config.election_timeout,
            }
        }
        drop(timeout(pause, standing.wait_for(|now| now.is_founded)).await);
    }
    Some(())
}

/// Gives up at the first failure, so the pieces of an attempt have no gap.
async fn propose(node: &Node, config: &Config, version: u32, path: &Path) -> Option<()> {
    let unreadable = |error| {
        if !durable::descriptors::are_exhausted(&error) {
            node.fail("reading the initial state", error);
        }
    };
    let file = File::open(path).map_err(unreadable).ok()?;
    let attempt = Host::REAL.random().to_be_bytes();
    node.propose(ReplicaEntry::Version(version).encode()).await.ok()?;
    loop {
        let mut bytes = Vec::new();
        let length = (config.pending_bytes_max / 2).clamp(1, PIECE_BYTES);
        (&file).take(length).read_to_end(&mut bytes).map_err(unreadable).ok()?;
        node.propose(ReplicaEntry::Piece { attempt, bytes: &bytes }.encode()).await.ok()?;
        if bytes.is_empty() {
            return Some(());
        }
    }
}
