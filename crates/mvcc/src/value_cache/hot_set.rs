//! The part of the value cache that holds only values that are read again and again.
//!
//! The first reads of a value reserve its room, but keep no copy. So a list of a large store costs little memory, and the
//! values that the set tracks all fit into its budget.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{ENTRY_BYTES, cost};
use crate::Revision;

/// The read that makes a value hot. A Kubernetes API server that starts reads many objects twice.
const HOT_READS: u8 = 3;
/// A value leaves the set at this call of [`HotSet::age`] after its last read.
pub(super) const AGE_MAX: u8 = 6;

/// How a key is read. An update keeps it.
#[derive(Clone, Copy)]
pub(crate) struct Heat {
    misses: u8,
    /// The calls of [`HotSet::age`] since the last read.
    age: u8,
}

#[derive(Default)]
pub(super) struct HotSet {
    entries: BTreeMap<Revision, Entry>,
    /// The memory if all entries had their messages.
    reserved_bytes: usize,
    pub(super) bytes: usize,
}

struct Entry {
    message: Option<Arc<[u8]>>,
    cost: usize,
    heat: Heat,
}

impl Entry {
    fn bytes(&self) -> usize {
        if self.message.is_some() { self.cost } else { ENTRY_BYTES }
    }
}

impl HotSet {
    pub(super) fn peek(&self, revision: Revision) -> Option<&Arc<[u8]>> {
        self.entries.get(&revision)?.message.as_ref()
    }

    pub(super) fn read(&mut self, revision: Revision) -> Option<Arc<[u8]>> {
        let entry = self.entries.get_mut(&revision)?;
        entry.heat.age = 0;
        entry.message.clone()
    }

    /// Counts a read from the backend.
    pub(super) fn count_miss(&mut self, revision: Revision, message: &[u8], bytes_max: usize) {
        let Some(entry) = self.entries.get_mut(&revision) else {
            let entry = Entry { message: None, cost: cost(message), heat: Heat { misses: 1, age: 0 } };
            self.add(revision, entry, bytes_max);
            return;
        };
        entry.heat.misses = entry.heat.misses.saturating_add(1);
        if entry.heat.misses >= HOT_READS && entry.message.is_none() {
            entry.message = Some(message.into());
            self.bytes += entry.cost - ENTRY_BYTES;
        }
    }

    /// Adds the successor of a value that was in the set. Returns whether the set now has its message.
    pub(super) fn inherit(
        &mut self,
        revision: Revision,
        message: &[u8],
        heat: Heat,
        bytes_max: usize,
    ) -> bool {
        let is_hot = heat.misses >= HOT_READS;
        let entry = Entry { message: is_hot.then(|| message.into()), cost: cost(message), heat };
        self.add(revision, entry, bytes_max) && is_hot
    }

    fn add(&mut self, revision: Revision, entry: Entry, bytes_max: usize) -> bool {
        let has_room = self.reserved_bytes + entry.cost <= bytes_max;
        if has_room {
            self.reserved_bytes += entry.cost;
            self.bytes += entry.bytes();
            if let Some(old) = self.entries.insert(revision, entry) {
                self.release(&old);
            }
        }
        has_room
    }

    pub(super) fn remove(&mut self, revision: Revision) -> Option<(Option<Arc<[u8]>>, Heat)> {
        let entry = self.entries.remove(&revision)?;
        self.release(&entry);
        Some((entry.message, entry.heat))
    }

    fn release(&mut self, entry: &Entry) {
        self.reserved_bytes -= entry.cost;
        self.bytes -= entry.bytes();
    }

    pub(super) fn shrink_to(&mut self, bytes_max: usize) {
        while self.reserved_bytes > bytes_max
            && let Some((_, oldest)) = self.entries.pop_first()
        {
            self.release(&oldest);
        }
    }

    /// Ages at most `limit` entries, beginning at `from`. Returns where to continue.
    pub(super) fn age(&mut self, from: Option<Revision>, limit: usize) -> Option<Revision> {
        let from = from.or_else(|| self.entries.keys().next().copied())?;
        let mut entries = self.entries.range_mut(from..);
        let mut unread = Vec::new();
        for (revision, entry) in entries.by_ref().take(limit) {
            entry.heat.age += 1;
            if entry.heat.age >= AGE_MAX {
                unread.push(*revision);
            }
        }
        let next = entries.next().map(|(revision, _)| *revision);
        for revision in unread {
            self.remove(revision);
        }
        next
    }
}
