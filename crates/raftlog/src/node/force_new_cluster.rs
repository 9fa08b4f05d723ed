//! Makes a member the only one in its cluster after the majority was lost permanently.
//!
//! ```text
//! log before   ├── applied ──┤── known to be committed ──┤── other entries ──┤
//! log after    ├── applied ──┤── committed ──────────────────────────────────┤ new membership: only this member
//! ```
//!
//! The new membership is a normal entry, appended to the log and marked as committed, so the application
//! receives it like any other. All entries before it become committed too, as if this member had been
//! elected. This is necessary because the commit position is only written together with later entries: after
//! a crash, the last entries may have been acknowledged although the log does not show it. Membership changes
//! among them are overridden. In no other case is an entry committed without a majority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::{IOFlushed, RaftLogStorage};

use crate::application::Applied;
use crate::config::Member;
use crate::error::{Error, Result};
use crate::log_store::{LogStore, check};
use crate::types::{self, CommittedLeaderId, Data, LogEntry, Payload, RaftMembership};

/// Changes `log` so that replaying it makes member `id` the only one. Does nothing if the log was never used.
pub(crate) async fn force(
    log: &mut LogStore,
    applied: &Applied,
    id: u64,
    member: Member,
    data: Bytes,
) -> Result<()> {
    let Some(end) = log.positions().last else { return Ok(()) };
    let failed = |error: std::io::Error| Error::Core(format!("cannot force a new cluster: {error}"));
    // The log may have newer URLs than the state. The snapshot with which this member joined may not list it at all.
    let memberships = check::memberships(log, applied).await?;
    let member =
        memberships.into_iter().rev().find_map(|mut known| known.members.remove(&id)).unwrap_or(member);
    tracing::warn!(member = %format!("{id:x}"), after = %end, "forcing a new cluster with this member only");
    let membership = RaftMembership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, member)]))
        .map_err(|error| Error::Core(error.to_string()))?;
    let entry = LogEntry {
        leader: CommittedLeaderId::new(end.term),
        index: end.index + 1,
        is_outline: false,
        payload: Payload { data: Data(data), membership: Some(Arc::new(membership)) },
    };
    let position = types::to_raft(entry.position());
    log.append([entry], IOFlushed::noop()).await.map_err(failed)?;
    log.save_committed(Some(position)).await.map_err(failed)?;
    log.synced().await
}
