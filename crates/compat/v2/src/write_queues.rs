//! Queues the writes of a member that compete for one path: appends to a directory, and replacements of a node.
//!
//! Of such concurrent writes, only one commits. Each other one would write a failed transaction to the log, and start over, so
//! the work would grow with the square of their number. The transaction alone keeps a write correct, so a queue is no lock.
//!
//! A write stays in its queue as long as the queue moves. Without a leader nothing moves, and each write fails one timeout
//! after its arrival, instead of waiting for the timeouts of all others.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use api::status::TIMEOUT;
use futures_util::future::{Either, select};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::error::{Error, Number};
use crate::member::Member;
use crate::node::Event;
use crate::path::NodePath;
use crate::request::{KeyRequest, Operation};
use crate::write::write;

#[derive(Debug, Default)]
pub(crate) struct WriteQueues(Mutex<BTreeMap<NodePath, Arc<WriteQueue>>>);

#[derive(Debug)]
struct WriteQueue {
    /// Held by the first write. Tokio's lock is fair.
    first: tokio::sync::Mutex<()>,
    /// When the cluster has last decided on an attempt of the first write.
    moved: Mutex<Instant>,
}

/// The use of a queue by one write. The last one removes the queue.
struct QueueUse<'a> {
    queues: &'a WriteQueues,
    path: &'a NodePath,
    /// `None` only during the drop.
    queue: Option<Arc<WriteQueue>>,
}

impl Drop for QueueUse<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        self.queue = None;
        if queues.get(self.path).is_some_and(|queue| Arc::strong_count(queue) == 1) {
            queues.remove(self.path);
        }
    }
}

impl WriteQueues {
    /// Serves a write. Returns its revision with the event.
    pub(crate) async fn write(
        &self,
        member: &impl Member,
        request: &KeyRequest,
    ) -> Result<(i64, Event), Error> {
        // Any other write has a condition, which mostly refuses it after its first defeat.
        if !matches!(request.operation, Operation::CreateInOrder | Operation::Set | Operation::Update) {
            return write(member, request, &|| ()).await;
        }
        let arrived = Instant::now();
        let empty =
            || Arc::new(WriteQueue { first: tokio::sync::Mutex::default(), moved: Mutex::new(arrived) });
        let queue = Arc::clone(self.0.lock().entry(request.path.clone()).or_insert_with(empty));
        let queue_use = QueueUse { queues: self, path: &request.path, queue: Some(queue) };
        let queue = queue_use.queue.as_deref().expect("the queue was just set");

        let note_move = || *queue.moved.lock() = Instant::now();
        // The box keeps the future of each request small.
        let attempts = Box::pin(async {
            let written = write(member, request, &note_move).await;
            if !written.as_ref().is_err_and(|error| error.number == Number::RaftInternal) {
                note_move();
            }
            written
        });
        // A write that need not wait has the timeouts of its own calls.
        if let Ok(_first) = queue.first.try_lock() {
            return attempts.await;
        }
        let queued = async {
            let _first = queue.first.lock().await;
            attempts.await
        };
        let deadline = || arrived.max(*queue.moved.lock()) + member.request_timeout();
        let stalled = async {
            while Instant::now() < deadline() {
                sleep_until(deadline()).await;
            }
        };
        // As after any timeout, a write that has begun may still be committed.
        match select(pin!(stalled), pin!(queued)).await {
            Either::Left(_) => Err(Error::new(Number::RaftInternal, TIMEOUT.text(), 0)),
            Either::Right((written, _)) => written,
        }
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}
