//! The part of the history that may have been compacted, archived for the check.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use api::etcdserverpb as pb;

use super::record;
use crate::Cluster;
use crate::linear::Event;

/// The timeout of a compaction. The member may still complete it.
const COMPACT_TIMEOUT: Duration = Duration::from_secs(2);

/// The archived history.
#[derive(Debug, Default)]
pub(super) struct Archive {
    kept: Mutex<ArchivedEvents>,
}

/// All events up to a revision.
#[derive(Debug, Default)]
pub(super) struct ArchivedEvents {
    pub(super) events: Vec<Event>,
    /// The history up to this revision may be compacted.
    pub(super) compacted: i64,
}

impl Archive {
    /// Archives and compacts the history up to a revision that all watchers have received.
    pub(super) async fn compact(&self, cluster: &Cluster, through: usize, revision: i64) {
        let from = self.kept.lock().unwrap_or_else(PoisonError::into_inner).compacted + 1;
        if revision < from {
            return;
        }
        let events = record::history(&cluster.session(through), from, revision).await;
        {
            let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
            kept.events.extend(events);
            kept.compacted = revision;
        }
        let request = pb::CompactionRequest { revision, physical: false };
        let mut kv = cluster[through].kv();
        // If the compaction fails, the history is just kept longer.
        drop(tokio::time::timeout(COMPACT_TIMEOUT, kv.compact(request)).await);
    }

    /// Returns the archived events.
    pub(super) fn take(&self) -> ArchivedEvents {
        std::mem::take(&mut self.kept.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
