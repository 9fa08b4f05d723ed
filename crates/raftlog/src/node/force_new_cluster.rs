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
use crate::log_store::LogStore;
use crate::types::{self, CommittedLeaderId, Data, LogEntry, Payload, RaftMembership, record};

/// Changes `log` so that replaying it makes member `id` the only one. Does nothing if the log was never used.
pub(crate) async fn force(
    log: &mut LogStore,
    applied: &Applied,
    id: u64,
    mut member: Member,
    data: Bytes,
) -> Result<()> {
    let Some(end) = log.positions().last else { return Ok(()) };
    let failed = |error: std::io::Error| Error::Core(format!("cannot force a new cluster: {error}"));
    if let Some(known) = applied.membership.as_deref() {
        let known = record::decode_stored_membership(known).map_err(|e| Error::Core(e.to_string()))?;
        if let Some(known) = known.membership().get_node(&id) {
            member = known.clone();
        }
    }
    // The log may have newer URLs. The snapshot with which this member joined may not list it at all.
    let mut next = applied.last.map_or(0, |last| last.index + 1);
    while next <= end.index {
        let entries = log.read(next, end.index + 1).await?;
        next = entries.last().map_or(end.index, |entry| entry.index) + 1;
        if let Some(known) =
            entries.iter().rev().find_map(|entry| entry.payload.membership.as_ref()?.get_node(&id))
        {
            member = known.clone();
        }
    }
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
