//! Creates a cluster from an existing state that does not come from its own log: a restored backup, or data
//! migrated from another system.
//!
//! ```text
//! state   all existing data, applied as entry 0 │
//! log                                           │ 1: initial members ──► further entries
//! ```
//!
//! openraft creates a cluster with an empty log, and sends later members this log from its beginning. They
//! would not receive the existing state. So entry 0 is marked as purged, and new members receive a snapshot
//! of the state.
//!
//! Members that know terms of the previous cluster would treat a lower term as outdated. So entry 0 has the
//! last of these terms, and so has this member's vote: the first election is for the next term.

use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};

use crate::application::Applied;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::log_store::LogStore;
use crate::types::{self, CommittedLeaderId, Data, LogEntry, Payload, RaftMembership, Vote};

/// Creates the cluster of `config.bootstrap` if there is such a state and no log yet. Returns whether it did.
pub(crate) async fn begin(log: &mut LogStore, applied: &Applied, config: &Config) -> Result<bool> {
    // A state that comes from a log contains a membership from entry 0 on.
    let Applied { last: Some(last), membership: None } = applied else { return Ok(false) };
    let is_unused = log.positions().last.is_none_or(|found| found == *last);
    if last.index != 0 || !is_unused || !config.bootstrap.contains_key(&config.id) {
        return Ok(false);
    }
    let failed = |error: std::io::Error| Error::Core(format!("cannot create a cluster: {error}"));
    let membership = RaftMembership::from(config.bootstrap.clone());
    let founders = LogEntry {
        leader: CommittedLeaderId::new(last.term),
        index: 1,
        is_outline: false,
        payload: Payload { data: Data::default(), membership: Some(Arc::new(membership)) },
    };
    // Save the vote first: once there is a log, this function does nothing any more.
    log.save_vote(&Vote::new(last.term, config.id)).await.map_err(failed)?;
    log.purge(types::to_raft(*last)).await.map_err(failed)?;
    log.append([founders], IOFlushed::noop()).await.map_err(failed)?;
    log.synced().await?;
    Ok(true)
}
