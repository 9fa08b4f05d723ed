//! Outboxes with responses for clients, and the streams that send them.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use api::etcdserverpb::WatchCreateRequest;
use bytes::{Bytes, BytesMut};
use host::Host;
use watch::Outbox;

use super::inbox::{HubHandle, Message, StreamRequest};
use crate::grpc::{SEND_BYTES, push_frame};

/// An outbox accepts events until it has this many bytes. Requests are read while the queued requests and
/// responses together are smaller than this.
const OUTBOX_BYTES: usize = 1024 * 1024;
/// From this size on the connection is woken at once instead of after the hub's turn. Otherwise the outbox
/// could fill up meanwhile.
const WAKE_BYTES: usize = OUTBOX_BYTES / 4;

/// The responses for one client that are not sent yet.
#[derive(Debug)]
pub(super) struct StreamOutbox {
    /// Held only briefly to add, take or check responses.
    buffer: Mutex<OutboxBuffer>,
}

#[derive(Debug, Default)]
struct OutboxBuffer {
    bytes_max: usize,
    frames: BytesMut,
    /// The size of the requests that the hub has not processed yet.
    requests: usize,
    /// The task of the connection, if it waits for responses, or for space for requests.
    waker: Option<Waker>,
    /// Whether the hub could not add events since the responses were last taken.
    starved: bool,
    /// Whether the hub has stopped.
    ended: bool,
    /// The size of a response that exceeded the limit. The stream ends after the responses before it.
    too_large: Option<usize>,
}

impl OutboxBuffer {
    fn has_room_for_events(&mut self) -> bool {
        let has_room = self.frames.len() < self.bytes_max;
        self.starved |= !has_room;
        has_room
    }

    fn has_room_for_requests(&self) -> bool {
        self.frames.len() + self.requests < self.bytes_max
    }
}

/// Releases the lock, then wakes the connection.
fn wake(mut buffer: MutexGuard<'_, OutboxBuffer>) {
    let waker = buffer.waker.take();
    drop(buffer);
    if let Some(waker) = waker {
        waker.wake();
    }
}

fn append(mut buffer: MutexGuard<'_, OutboxBuffer>, response: &[&[u8]]) {
    let bytes = response.iter().map(|part| part.len()).sum();
    if bytes > SEND_BYTES {
        buffer.too_large = Some(bytes);
    }
    if buffer.too_large.is_none() {
        push_frame(&mut buffer.frames, response);
    }
    if buffer.frames.len() >= WAKE_BYTES {
        wake(buffer);
    }
}

impl StreamOutbox {
    pub(super) fn new(host: Host) -> Self {
        let bytes_max = host.limit("outbox bytes", OUTBOX_BYTES);
        Self { buffer: Mutex::new(OutboxBuffer { bytes_max, ..OutboxBuffer::default() }) }
    }

    fn buffer(&self) -> MutexGuard<'_, OutboxBuffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Frees the space of a processed request.
    pub(super) fn answered(&self, bytes: usize) {
        let mut buffer = self.buffer();
        let had_room = buffer.has_room_for_requests();
        buffer.requests -= bytes;
        if !had_room && buffer.has_room_for_requests() {
            wake(buffer);
        }
    }

    pub(super) fn end(&self) {
        let mut buffer = self.buffer();
        buffer.ended = true;
        wake(buffer);
    }
}

impl Outbox for StreamOutbox {
    fn push(&self, response: &[&[u8]]) {
        append(self.buffer(), response);
    }

    fn offer(&self, response: &[&[u8]]) -> bool {
        let mut buffer = self.buffer();
        let has_room = buffer.has_room_for_events();
        if has_room {
            append(buffer, response);
        }
        has_room
    }

    fn has_room(&self) -> bool {
        self.buffer().has_room_for_events()
    }

    fn flush(&self) {
        wake(self.buffer());
    }
}

/// The watch stream of one client, as used by its connection.
#[derive(Debug)]
pub(crate) struct Stream {
    id: u64,
    hub_handle: Arc<HubHandle>,
    outbox: Arc<StreamOutbox>,
}

impl Stream {
    pub(super) fn new(id: u64, hub_handle: Arc<HubHandle>, outbox: Arc<StreamOutbox>) -> Self {
        Self { id, hub_handle, outbox }
    }

    pub(crate) fn create(&self, request: WatchCreateRequest) {
        self.ask(StreamRequest::Create(request));
    }

    /// Rejects a watch for which the user lacks the permission.
    pub(crate) fn deny(&self, request: WatchCreateRequest, reason: String) {
        self.ask(StreamRequest::Deny(request, reason));
    }

    pub(crate) fn cancel(&self, watch_id: i64) {
        self.ask(StreamRequest::Cancel(watch_id));
    }

    pub(crate) fn progress(&self) {
        self.ask(StreamRequest::Progress);
    }

    fn ask(&self, request: StreamRequest) {
        self.outbox.buffer().requests += request.weight();
        self.hub_handle.send(Message::Request(self.id, request));
    }

    /// Ready when further requests may be read.
    pub(crate) fn poll_room(&self, cx: &Context<'_>) -> Poll<()> {
        let mut buffer = self.outbox.buffer();
        if buffer.has_room_for_requests() {
            return Poll::Ready(());
        }
        buffer.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// The size of the response that exceeded the limit, if this is why the stream ended.
    pub(crate) fn too_large(&self) -> Option<usize> {
        self.outbox.buffer().too_large
    }

    /// All queued responses. `None` when the hub has stopped, or after a response that is too large.
    pub(crate) fn poll_take(&self, cx: &Context<'_>) -> Poll<Option<Bytes>> {
        let mut buffer = self.outbox.buffer();
        if buffer.frames.is_empty() {
            if buffer.ended || buffer.too_large.is_some() {
                return Poll::Ready(None);
            }
            buffer.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let frames = buffer.frames.split().freeze();
        let starved = std::mem::take(&mut buffer.starved);
        drop(buffer);
        if starved {
            self.hub_handle.send(Message::Room);
        }
        Poll::Ready(Some(frames))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.hub_handle.send(Message::Close(self.id));
        self.hub_handle.streams.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::super::Watches;
    use super::*;

    #[test]
    fn a_too_large_response_ends_its_stream_after_the_previous_responses() {
        let watches = Watches::new(Host::REAL);
        let stream = watches.open();
        stream.outbox.push(&[b"small"]);
        let part = vec![0; 1024 * 1024];
        let parts = vec![&part[..]; 4096];
        stream.outbox.push(&parts);
        stream.outbox.push(&[b"late"]);
        let cx = Context::from_waker(Waker::noop());
        assert!(matches!(stream.poll_take(&cx), Poll::Ready(Some(frames)) if frames.ends_with(b"small")));
        assert!(matches!(stream.poll_take(&cx), Poll::Ready(None)));
        assert_eq!(stream.too_large(), Some(4 << 30));
    }
}
