//! A client's stream and its watchers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use crate::outbox::Outbox;
use crate::progress::Hold;

/// Identifies an open stream of a hub. After the stream is closed, the id may be reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub(crate) usize);

/// An open stream of a client.
pub(crate) struct Stream {
    pub(crate) outbox: Arc<dyn Outbox>,
    /// Whether responses were pushed since the last flush.
    touched: bool,
    /// The watchers' ids and their indices in the hub.
    pub(crate) watchers: BTreeMap<i64, usize>,
    /// The ids of the watchers that a compaction has cancelled. As in etcd, such an id stays in use and blocks the progress
    /// responses of the stream until the client cancels it.
    pub(crate) compacted: BTreeSet<i64>,
    /// The next id to assign to a watcher without a requested id.
    next_id: i64,
    /// Watchers in state `Waiting`, ordered by their next revision.
    pub(crate) waiting: BTreeSet<(i64, usize)>,
    /// Progress requests to answer when these revisions are published, in ascending order.
    pub(crate) delayed_progress: Vec<i64>,
    pub(crate) hold: Option<Hold>,
}

impl Stream {
    pub(crate) fn new(outbox: Arc<dyn Outbox>) -> Self {
        Self {
            outbox,
            touched: false,
            watchers: BTreeMap::new(),
            compacted: BTreeSet::new(),
            next_id: 0,
            waiting: BTreeSet::new(),
            delayed_progress: Vec::new(),
            hold: None,
        }
    }

    /// The open stream at this index.
    pub(crate) fn at(streams: &mut [Option<Self>], at: usize) -> &mut Self {
        streams[at].as_mut().expect("a watcher's stream is open")
    }

    /// Whether events of this revision must wait for a progress response.
    pub(crate) fn holds(&self, revision: i64) -> bool {
        self.hold.as_ref().is_some_and(|hold| hold.revision < revision)
    }

    /// Marks the stream to be flushed.
    pub(crate) fn touch(&mut self, at: usize, touched: &mut Vec<usize>) {
        if !self.touched {
            self.touched = true;
            touched.push(at);
        }
    }

    pub(crate) fn flush(&mut self) {
        self.touched = false;
        self.outbox.flush();
    }

    /// Chooses the id of a new watcher: the requested one, or for 0 the next free one. `None` if the
    /// requested id is in use.
    pub(crate) fn choose_id(&mut self, asked: i64) -> Option<i64> {
        if asked != 0 {
            return (!self.has_id(asked)).then_some(asked);
        }
        while self.has_id(self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Some(self.next_id - 1)
    }

    fn has_id(&self, id: i64) -> bool {
        self.watchers.contains_key(&id) || self.compacted.contains(&id)
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream")
            .field("watchers", &self.watchers)
            .field("waiting", &self.waiting.len())
            .finish_non_exhaustive()
    }
}
