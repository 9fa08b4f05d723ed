//! Members without a log or sockets, for tests.

use std::sync::Arc;

use api::{ClusterId, MemberId};
use backend::{Backend, MemBackend};
use bytes::Bytes;
use config::Config;
use config::memory_budget::MemoryBudget;
use raftlog::{Application as _, Entry};

use super::Applier;
use crate::member::Identity;
use crate::member::MemberState;
use crate::member::parts::Parts;

pub(crate) fn budget() -> MemoryBudget {
    MemoryBudget::new(&Config::default(), None, 0)
}

/// The components of member `id`, with the state in `backend`.
pub(crate) fn parts(id: u64, backend: &Arc<MemBackend>) -> Parts {
    let identity = Identity::new(MemberId::new(id), ClusterId::new(2));
    let backend = Arc::clone(backend) as Arc<dyn Backend>;
    Parts::open(host::Host::REAL, &Config::default(), backend, identity, budget()).unwrap()
}

/// A member that applies entries from the test.
pub(crate) struct Member {
    pub(crate) state: Arc<MemberState>,
    applier: Applier,
    next_index: u64,
}

impl Member {
    /// Opens member `id` with the state in `backend`.
    pub(crate) fn new(id: u64, backend: &Arc<MemBackend>) -> Self {
        let Parts { machine, member: state, .. } = parts(id, backend);
        let next_index = machine.meta().last().map_or(0, |last| last.index + 1);
        Self { applier: Applier::new(machine, Arc::clone(&state)), state, next_index }
    }

    /// Applies `data` as the next entry of the log.
    pub(crate) fn apply(&mut self, term: u64, data: Bytes) {
        let entry = Entry { term, index: self.next_index, data, membership: None };
        self.applier.apply(&[entry]).unwrap();
        self.next_index += 1;
    }
}
