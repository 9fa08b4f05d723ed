//! A log in memory, for tests and simulations.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::disk::{Disk, DiskChange, Meta};
use crate::application::LogId;
use crate::error::{Error, Result};
use crate::types::{LogEntry, record};

/// The simulated disk of a log. It contains what the node has synced, and outlives the node. Clones are handles
/// to the same disk.
#[derive(Clone, Default)]
pub struct MemoryLog(Arc<Mutex<Contents>>);

#[derive(Clone, Default)]
struct Contents {
    entries: BTreeMap<u64, LogEntry>,
    meta: BTreeMap<Meta, Vec<u8>>,
    /// If the next write fails: whether it reaches the disk nevertheless.
    failing: Option<bool>,
}

impl MemoryLog {
    /// Another disk with what a power failure at this moment would leave.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self(Arc::new(Mutex::new(Contents { failing: None, ..self.0.lock().clone() })))
    }

    /// Lets the next write report an error. If `is_written`, its data is on the disk nevertheless.
    pub fn fail_next_write(&self, is_written: bool) {
        self.0.lock().failing = Some(is_written);
    }

    /// The last entry on the disk, even if it was purged.
    #[must_use]
    pub fn last(&self) -> Option<LogId> {
        let last = self.0.lock().entries.values().next_back().map(LogEntry::position);
        last.max(super::position(self, Meta::Purged).ok().flatten())
    }

    /// The term and the encoded form of an entry on the disk.
    #[must_use]
    pub fn entry(&self, index: u64) -> Option<(u64, Vec<u8>)> {
        let contents = self.0.lock();
        let entry = contents.entries.get(&index)?;
        Some((entry.position().term, prost::Message::encode_to_vec(&record::EntryRecord::new(entry))))
    }

    /// The vote on the disk: its term, its candidate, and whether that candidate has won.
    #[must_use]
    pub fn vote(&self) -> Option<(u64, u64, bool)> {
        let vote = record::decode_vote(self.0.lock().meta.get(&Meta::Vote)?).ok()?;
        Some((vote.leader_id.term, vote.leader_id.voted_for, vote.committed))
    }
}

impl fmt::Debug for MemoryLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryLog").field("last", &self.last()).finish_non_exhaustive()
    }
}

impl Disk for MemoryLog {
    fn write(&self, changes: &[DiskChange<'_>]) -> Result<u64> {
        let mut contents = self.0.lock();
        let failing = contents.failing.take();
        let mut bytes = 0;
        for change in changes.iter().filter(|_| failing != Some(false)) {
            match change {
                DiskChange::Entry(entry) => {
                    bytes += entry.size() as u64;
                    contents.entries.insert(entry.index, (*entry).clone());
                }
                DiskChange::Truncate(from) => drop(contents.entries.split_off(from)),
                DiskChange::Meta(meta, value) => drop(contents.meta.insert(*meta, value.clone())),
            }
        }
        if failing.is_some() {
            let message = "simulated input/output error".to_owned();
            return Err(Error::Io { operation: "writing", path: self.path().to_owned(), message });
        }
        Ok(bytes)
    }

    fn read(&self, from: u64, to: u64, take: &mut dyn FnMut(LogEntry) -> bool) -> Result<()> {
        for (_, entry) in self.0.lock().entries.range(from..to) {
            if !take(entry.clone()) {
                break;
            }
        }
        Ok(())
    }

    fn meta(&self, meta: Meta) -> Result<Option<Vec<u8>>> {
        Ok(self.0.lock().meta.get(&meta).cloned())
    }

    fn reclaim(&self, before: u64) -> Result<()> {
        let mut contents = self.0.lock();
        contents.entries = contents.entries.split_off(&before);
        Ok(())
    }

    fn tables(&self) -> Result<Vec<(u64, usize)>> {
        Ok(self.0.lock().entries.values().map(|entry| (entry.index, entry.size())).collect())
    }

    fn close(&self) {}

    fn path(&self) -> &Path {
        Path::new("memory")
    }
}
