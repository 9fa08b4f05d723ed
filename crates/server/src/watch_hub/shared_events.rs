//! Keeps one copy of large events for all outboxes.
//!
//! Equal events are found by their content. So watchers share them whether they get them from a commit or later from
//! the history, and whatever their ranges are. Comparing costs less than the copy that it saves.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::unsent::{UnsentCharge, UnsentMemory};

/// Events and lines of this size or more are shared.
pub(super) const SHARED_BYTES: usize = 64 * 1024;
/// How many bytes at the beginning are hashed. They contain the first key and its revision.
const HASHED_BYTES: usize = 1024;

/// One copy of events.
#[derive(Debug)]
pub(super) struct HeldEvents {
    pub(super) bytes: Vec<u8>,
    _charge: UnsentCharge,
}

/// Lets [`Bytes`] own shared events.
pub(super) struct EventBytes(pub(super) Arc<HeldEvents>);

impl AsRef<[u8]> for EventBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

/// Keeps one copy of equal lines that the JSON gateway sends to watchers.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedLines(Arc<Mutex<SharedEvents>>);

impl SharedLines {
    pub(crate) fn share(&self, line: Vec<u8>) -> Bytes {
        if line.len() < SHARED_BYTES {
            return line.into();
        }
        Bytes::from_owner(EventBytes(self.0.lock().get(&[&line])))
    }
}

/// The events that outboxes hold, by length and hash.
#[derive(Debug, Default)]
pub(super) struct SharedEvents {
    held: BTreeMap<(usize, u64), Weak<HeldEvents>>,
    pub(super) memory: Arc<UnsentMemory>,
    /// The entries of sent events are removed when there are this many entries.
    sweep_at: usize,
}

impl SharedEvents {
    /// Returns the concatenation of `parts`.
    pub(super) fn get(&mut self, parts: &[&[u8]]) -> Arc<HeldEvents> {
        let key = key(parts);
        if let Some(events) = self.held.get(&key).and_then(Weak::upgrade)
            && parts.iter().try_fold(&events.bytes[..], |rest, part| rest.strip_prefix(*part)).is_some()
        {
            return events;
        }
        if self.held.len() >= self.sweep_at {
            self.held.retain(|_, events| events.strong_count() > 0);
            self.sweep_at = 2 * self.held.len() + 16;
        }
        let mut charge = UnsentCharge::new(&self.memory);
        // One huge response to a paused client must not slow down all other streams.
        charge.raise_to(key.0.min(self.memory.limit.load(Ordering::Relaxed) / 4));
        let events = Arc::new(HeldEvents { bytes: parts.concat(), _charge: charge });
        self.held.insert(key, Arc::downgrade(&events));
        events
    }
}

fn key(parts: &[&[u8]]) -> (usize, u64) {
    let mut length = 0;
    let mut hasher = DefaultHasher::new();
    for part in parts {
        hasher.write(&part[..HASHED_BYTES.saturating_sub(length).min(part.len())]);
        length += part.len();
    }
    (length, hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_events_are_shared() {
        let mut shared = SharedEvents::default();
        let events = vec![7; 3000];
        for at in [0, 1, HASHED_BYTES - 1, HASHED_BYTES, 2999] {
            let first = shared.get(&[&events]);
            assert!(Arc::ptr_eq(&first, &shared.get(&[&events[..at], &events[at..]])));
            let mut other = events.clone();
            other[at] = 8;
            assert_eq!(shared.get(&[&other]).bytes, other);
        }
    }

    #[test]
    fn sent_events_are_forgotten() {
        let mut shared = SharedEvents::default();
        for number in 0..1000_u32 {
            shared.get(&[&number.to_be_bytes()]);
        }
        assert!(shared.held.len() <= 16);
    }
}
