//! Remembers how many committed entries each other member has had on its disk.
//!
//! No member drops a committed entry, so a process with fewer entries runs on an older copy of the data. The leader knows
//! the acknowledgements. Other members know what a member had applied at its last greeting, and it applies only durable
//! entries. A restart forgets both.

use std::collections::BTreeMap;

use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::headers::Greeting;
use crate::application::LogId;
use crate::log_store::LogStore;
use crate::raft::Raft;

pub(crate) struct HeldEntries {
    raft: Raft,
    log: LogStore,
    applied: watch::Receiver<Option<LogId>>,
    indexes: Mutex<BTreeMap<u64, u64>>,
}

fn index(position: Option<LogId>) -> u64 {
    position.map_or(0, |position| position.index)
}

impl HeldEntries {
    pub(crate) fn new(raft: Raft, log: LogStore, applied: watch::Receiver<Option<LogId>>) -> Self {
        Self { raft, log, applied, indexes: Mutex::default() }
    }

    /// The greeting of this process.
    pub(super) fn greeting(&self, was_called: bool) -> Greeting {
        let applied = index(*self.applied.borrow());
        Greeting { was_called, applied, last: index(self.log.positions().last).max(applied) }
    }

    /// Notes that a member has had the entries up to `index`, and returns the highest such index.
    pub(super) fn note(&self, member: u64, index: u64) -> u64 {
        let mut indexes = self.indexes.lock();
        *indexes.entry(member).and_modify(|known| *known = index.max(*known)).or_insert(index)
    }

    /// Like [`note`](Self::note), with what the member has acknowledged if this one leads.
    pub(super) fn refresh(&self, member: u64) -> u64 {
        let metrics = self.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        // Both positions are from one moment, so they are in the log of one leader.
        let matched = metrics.replication.as_ref().and_then(|matched| *matched.get(&member)?);
        self.note(member, matched.min(metrics.last_applied).map_or(0, |position| position.index))
    }
}
