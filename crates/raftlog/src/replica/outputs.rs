//! Passes the result of a command from the apply thread to its caller.

use std::collections::BTreeMap;
use std::sync::Arc;

use host::Host;
use parking_lot::Mutex;

use super::replica_entry::CommandTag;

pub(super) struct Outputs<T>(Mutex<AwaitedOutputs<T>>);

struct AwaitedOutputs<T> {
    next_tag: u128,
    places: BTreeMap<CommandTag, Option<T>>,
}

/// The place for the result of a command. Dropping it frees the place.
pub(super) struct Ticket<T> {
    outputs: Arc<Outputs<T>>,
    pub(super) tag: CommandTag,
}

impl<T> Outputs<T> {
    pub(super) fn new() -> Arc<Self> {
        let next_tag = u128::from(Host::REAL.random()) << 64;
        Arc::new(Self(Mutex::new(AwaitedOutputs { next_tag, places: BTreeMap::new() })))
    }

    pub(super) fn register(self: &Arc<Self>) -> Ticket<T> {
        let mut awaited = self.0.lock();
        let tag = awaited.next_tag.to_be_bytes();
        awaited.next_tag += 1;
        awaited.places.insert(tag, None);
        Ticket { outputs: Arc::clone(self), tag }
    }

    pub(super) fn deliver(&self, tag: &CommandTag, output: T) {
        if let Some(place) = self.0.lock().places.get_mut(tag) {
            *place = Some(output);
        }
    }
}

impl<T> Ticket<T> {
    pub(super) fn output(self) -> Option<T> {
        self.outputs.0.lock().places.get_mut(&self.tag)?.take()
    }
}

impl<T> Drop for Ticket<T> {
    fn drop(&mut self) {
        self.outputs.0.lock().places.remove(&self.tag);
    }
}
