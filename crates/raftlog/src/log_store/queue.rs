//! The queue of the writer thread.

use std::mem;

use openraft::storage::IOFlushed;
use tokio::sync::{Notify, oneshot};

use super::disk::Meta;
use crate::application::LogId;
use crate::error::Error;
use crate::sync::Mutex;
use crate::types::{LogEntry, TypeConfig};

/// A change to the log. Changes are written in the order in which they were queued.
pub(crate) enum Step {
    /// New entries, and the callback to call when they are durable. `epoch` is the one of
    /// [`Durable`](super::durable::Durable).
    Append { entries: Vec<LogEntry>, bytes: usize, flushed: IOFlushed<TypeConfig>, epoch: u64 },
    /// Deletes the entries from this index on.
    Truncate { from: u64 },
    /// A value that must be durable before openraft continues.
    Meta { meta: Meta, value: Vec<u8>, done: oneshot::Sender<Result<(), Error>> },
}

impl Step {
    /// The approximate number of bytes to write.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Append { bytes, .. } => *bytes,
            Self::Truncate { .. } | Self::Meta { .. } => 64,
        }
    }
}

/// Positions that need not be durable at once. They cause no write of their own, but are added to the next
/// batch. Only the newest values matter.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DeferredPositions {
    pub(crate) committed: Option<LogId>,
    pub(crate) purged: Option<LogId>,
}

/// The work for one pass of the writer.
#[derive(Default)]
pub(crate) struct Drain {
    pub(crate) steps: Vec<Step>,
    pub(crate) deferred: DeferredPositions,
    /// Whether the queue is closed, so that nothing follows.
    pub(crate) last: bool,
}

#[derive(Default)]
struct QueuedSteps {
    drain: Drain,
    bytes: usize,
}

/// The queue between openraft and the writer thread. Its length is limited by the limit on pending proposals.
#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<QueuedSteps>,
    filled: Notify,
}

impl Queue {
    /// Adds a change.
    pub(crate) fn push(&self, step: Step) {
        self.push_for_later(step);
        self.filled.notify_one();
    }

    /// Adds a change without waking the writer. The next batch contains the change.
    pub(crate) fn push_for_later(&self, step: Step) {
        let mut state = self.state.lock();
        state.bytes += step.bytes();
        state.drain.steps.push(step);
    }

    /// Changes the positions to add to the next batch.
    pub(crate) fn defer(&self, change: impl FnOnce(&mut DeferredPositions)) {
        change(&mut self.state.lock().drain.deferred);
    }

    pub(crate) fn deferred(&self) -> DeferredPositions {
        self.state.lock().drain.deferred
    }

    /// Lets the writer finish the queued work and end.
    pub(crate) fn close(&self) {
        self.state.lock().drain.last = true;
        self.filled.notify_one();
    }

    /// The approximate number of queued bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Waits for changes and takes all of them.
    pub(crate) async fn take(&self) -> Drain {
        loop {
            if let Some(drain) = self.try_take() {
                return drain;
            }
            self.filled.notified().await;
        }
    }

    fn try_take(&self) -> Option<Drain> {
        let mut state = self.state.lock();
        let Drain { deferred, last, .. } = state.drain;
        if state.drain.steps.is_empty() && !last {
            return None;
        }
        state.bytes = 0;
        Some(mem::replace(&mut state.drain, Drain { steps: Vec::new(), deferred, last }))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn numbers(steps: Vec<Step>) -> impl Iterator<Item = u64> {
        steps.into_iter().map(|step| match step {
            Step::Truncate { from } => from,
            Step::Append { .. } | Step::Meta { .. } => unreachable!("the tests only queue truncations"),
        })
    }

    /// The queue is not closed, because closing would make up for a lost wakeup.
    #[test]
    fn racing_pushes_wake_the_writer_and_arrive_once_in_order() {
        testing::races::check(|| {
            let queue = Arc::new(Queue::default());
            for numbers in [0..3, 10..13] {
                let queue = Arc::clone(&queue);
                testing::races::spawn(move || numbers.for_each(|from| queue.push(Step::Truncate { from })));
            }
            let mut taken = Vec::new();
            while taken.len() < 6 {
                taken.extend(numbers(testing::races::block_on(queue.take()).steps));
            }
            // The stable sort keeps the order of each thread's steps.
            taken.sort_by_key(|number| number / 10);
            assert_eq!(taken, [0, 1, 2, 10, 11, 12]);
            assert_eq!(queue.bytes(), 0);
        });
    }

    #[test]
    fn a_racing_close_loses_no_step_and_no_deferred_position() {
        testing::races::check(|| {
            let queue = Arc::new(Queue::default());
            let log = Arc::clone(&queue);
            let position = |index| Some(LogId { term: 1, index });
            testing::races::spawn(move || {
                log.defer(|deferred| deferred.purged = position(0));
                for index in 0..2 {
                    log.push(Step::Truncate { from: index });
                    log.defer(|deferred| deferred.committed = position(index));
                }
                log.close();
            });
            let mut taken = Vec::new();
            let deferred = loop {
                let drain = testing::races::block_on(queue.take());
                taken.extend(numbers(drain.steps));
                if drain.last {
                    break drain.deferred;
                }
            };
            assert_eq!(taken, [0, 1]);
            assert_eq!(deferred, DeferredPositions { committed: position(1), purged: position(0) });
        });
    }
}
