//! A client that watches: its queue of responses and its watches.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use serve::{ClientMemory, ConnectionId};
use tokio::sync::Notify;
use tonic::Status;

use super::Watches;
use super::source::Topic;
use crate::frames::Answer;
use crate::messages::COUNTED_MAX;

/// A queue takes events until it has this many bytes. So a client takes at most this much memory and one more
/// response.
const QUEUE_BYTES: usize = 256 * 1024;
/// What an entry takes besides the response, which is often shared.
const ENTRY_BYTES: usize = 128;

/// A watch stream of a client.
#[derive(Debug)]
pub(super) struct Subscriber {
    pub(super) id: u64,
    pub(super) connection: ConnectionId,
    memory: ClientMemory,
    /// Locked only briefly.
    watches: Mutex<Watches>,
    queue: Mutex<Queue>,
    /// Notified when there is room again.
    drained: Notify,
    /// Whether the stream has ended, so that no watch may be opened for it any more.
    has_left: AtomicBool,
}

#[derive(Debug, Default)]
struct Queue {
    answers: VecDeque<Answer>,
    bytes: usize,
    waker: Option<Waker>,
    /// Watches that have left their shared watch because the queue was full.
    behind: Vec<Resume>,
    /// Why the stream ends after the queued responses.
    end: Option<Status>,
}

/// A watch that continues once its client has read more.
#[derive(Clone, Debug)]
pub(super) struct Resume {
    pub(super) watch_id: i64,
    pub(super) topic: Arc<Topic>,
    /// The first revision that the client has not been sent.
    pub(super) next: i64,
    pub(super) wants_progress: bool,
}

impl Queue {
    fn has_room(&self) -> bool {
        self.bytes < QUEUE_BYTES
    }

    fn add(&mut self, response: Bytes, watch_id: i64) {
        // Otherwise the other watches of a slow client could put the end off forever.
        if self.end.is_some() {
            return;
        }
        self.bytes += response.len() + ENTRY_BYTES;
        self.answers.push_back(Answer { response, watch_id: Some(watch_id) });
    }
}

/// Releases the lock, then wakes the connection.
fn wake(mut queue: MutexGuard<'_, Queue>) {
    let waker = queue.waker.take();
    drop(queue);
    if let Some(waker) = waker {
        waker.wake();
    }
}

impl Subscriber {
    pub(super) fn new(id: u64, connection: ConnectionId, memory: ClientMemory) -> Self {
        Self {
            id,
            connection,
            memory,
            watches: Mutex::default(),
            queue: Mutex::default(),
            drained: Notify::new(),
            has_left: AtomicBool::new(false),
        }
    }

    pub(super) fn watches(&self) -> MutexGuard<'_, Watches> {
        self.watches.lock()
    }

    pub(super) fn has_left(&self) -> bool {
        self.has_left.load(Ordering::Relaxed)
    }

    /// Called with the hub's lock, like [`has_left`](Self::has_left).
    pub(super) fn set_left(&self) {
        self.has_left.store(true, Ordering::Relaxed);
    }

    /// Counts the client's part of a response as memory of its connection, until the response is sent.
    fn counted(&self, response: Bytes, sharers: usize) -> Bytes {
        self.memory.reserve(ENTRY_BYTES + (response.len() / sharers).min(COUNTED_MAX)).hold(response)
    }

    /// Queues the answer to a request. Requests are only read while there is room.
    pub(super) fn push(&self, response: Bytes, watch_id: i64) {
        let mut queue = self.queue.lock();
        queue.add(self.counted(response, 1), watch_id);
        wake(queue);
    }

    /// Queues events, all or none: without room the watch is kept as `behind`, to continue from there.
    /// `sharers` is the number of watches that get the same bytes.
    pub(super) fn offer(
        &self,
        responses: &[Bytes],
        sharers: usize,
        watch_id: i64,
        behind: impl FnOnce() -> Resume,
    ) -> bool {
        let mut queue = self.queue.lock();
        if !queue.has_room() {
            queue.behind.push(behind());
            return false;
        }
        for response in responses {
            queue.add(self.counted(response.clone(), sharers), watch_id);
        }
        wake(queue);
        true
    }

    /// Ends the stream after the queued responses.
    pub(super) fn end(&self, status: Status) {
        let mut queue = self.queue.lock();
        queue.end.get_or_insert(status);
        wake(queue);
    }

    pub(super) fn is_ending(&self) -> bool {
        self.queue.lock().end.is_some()
    }

    pub(super) fn has_room(&self) -> bool {
        self.queue.lock().has_room()
    }

    /// Waits until there is room again after the queue was full.
    pub(super) async fn drained(&self) {
        self.drained.notified().await;
    }

    /// The watches to continue.
    pub(super) fn take_behind(&self) -> Vec<Resume> {
        std::mem::take(&mut self.queue.lock().behind)
    }

    /// Forgets a watch that waits to continue.
    pub(super) fn forget_behind(&self, watch_id: i64) {
        self.queue.lock().behind.retain(|resume| resume.watch_id != watch_id);
    }

    pub(super) fn poll_next(&self, cx: &Context<'_>) -> Poll<Option<Result<Answer, Status>>> {
        let mut queue = self.queue.lock();
        let Some(answer) = queue.answers.pop_front() else {
            if let Some(status) = queue.end.clone() {
                return Poll::Ready(Some(Err(status)));
            }
            queue.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let had_room = queue.has_room();
        queue.bytes -= answer.response.len() + ENTRY_BYTES;
        let is_drained = !had_room && queue.has_room();
        drop(queue);
        if is_drained {
            self.drained.notify_one();
        }
        Poll::Ready(Some(Ok(answer)))
    }
}
