//! State machines in memory, for tests.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use api::{ClusterId, MemberId};
use backend::{Backend, MemBackend};
use bytes::Bytes;

use crate::{Entry, Event, Observer, Options, Outcome, ReplicatedState, StateMachine};

/// The default settings of member `id`.
pub(crate) fn options(id: u64) -> Options {
    Options::new(MemberId::new(id), ClusterId::new(2))
}

/// The state machine of member `id`, with the state in `backend`.
pub(crate) fn open(id: u64, backend: &Arc<MemBackend>) -> StateMachine {
    StateMachine::open(Arc::clone(backend) as Arc<dyn Backend>, options(id)).unwrap()
}

/// Awaits all responses, and records all events.
#[derive(Default)]
pub(crate) struct Recorder(pub(crate) RefCell<Vec<Event>>);

impl Observer for Recorder {
    fn is_proposer(&self, _proposer: u64) -> bool {
        true
    }

    fn is_awaited(&self, _request_id: u64) -> bool {
        true
    }

    fn notify(&self, event: Event) {
        self.0.borrow_mut().push(event);
    }
}

/// A member that applies entries from the test.
pub(crate) struct Member {
    pub(crate) state: Arc<ReplicatedState>,
    machine: StateMachine,
    recorder: Recorder,
}

impl Member {
    /// Opens member `id` with the state in `backend`.
    pub(crate) fn new(id: u64, backend: &Arc<MemBackend>) -> Self {
        Self::of(open(id, backend))
    }

    pub(crate) fn of(machine: StateMachine) -> Self {
        Self { state: Arc::clone(machine.state()), machine, recorder: Recorder::default() }
    }

    /// Applies `data` as the next entry of the log.
    pub(crate) fn apply(&mut self, term: u64, data: Bytes) -> Outcome {
        let index = self.machine.meta().last().map_or(0, |last| last.index + 1);
        self.machine.apply([Entry::new(term, index, data)], Duration::default, &self.recorder).unwrap()
    }

    /// Whether an entry has caused this event.
    pub(crate) fn has_reported(&self, event: Event) -> bool {
        self.recorder.0.borrow().contains(&event)
    }
}
