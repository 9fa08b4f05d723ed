//! Outboxes with responses for clients, and the streams that send them.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use api::etcdserverpb::WatchCreateRequest;
use bytes::{Bytes, BytesMut};
use host::Host;
use watch::Outbox;

use super::inbox::{HubHandle, Message, StreamRequest};
use super::shared_events::{EventBytes, SHARED_BYTES, SharedEvents};
use crate::grpc::pieces::PIECE_BYTES;
use crate::grpc::{SEND_BYTES, frame, push_frame};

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
    shared_events: Arc<Mutex<SharedEvents>>,
    /// [`SHARED_BYTES`], or less in a simulation.
    shared_bytes: usize,
}

/// Bytes of an outbox that precede its open buffer.
#[derive(Debug)]
enum OutboxPart {
    Own(Bytes),
    /// Shared events, and how many of their bytes were taken.
    Shared(Arc<Vec<u8>>, usize),
}

#[derive(Debug, Default)]
struct OutboxBuffer {
    bytes_max: usize,
    /// The responses up to the last shared events, and their size.
    parts: VecDeque<OutboxPart>,
    parts_bytes: usize,
    /// The responses after those.
    frames: BytesMut,
    /// The size of the requests that the hub has not processed yet.
    requests: usize,
    /// The task of the connection, if it waits for responses, or for space for requests.
    waker: Option<Waker>,
    /// Whether the hub has found the outbox full. The outbox then accepts no events until it is nearly empty, because
    /// the hub reads a chunk of history for each refill.
    starved: bool,
    /// Whether the hub has stopped.
    ended: bool,
    /// The size of a response that exceeded the limit. The stream ends after the responses before it.
    too_large: Option<usize>,
}

impl OutboxBuffer {
    fn len(&self) -> usize {
        self.parts_bytes + self.frames.len()
    }

    /// Appends a response that consists of `own` and `events`.
    fn push_shared(&mut self, own: &[&[u8]], events: Arc<Vec<u8>>) {
        let own = own.concat();
        self.frames.extend_from_slice(&frame::prefix(own.len() + events.len()));
        self.frames.extend_from_slice(&own);
        self.parts_bytes += self.frames.len() + events.len();
        self.parts.extend([OutboxPart::Own(self.frames.split().freeze()), OutboxPart::Shared(events, 0)]);
    }

    /// Takes the next bytes, which may end within a response.
    fn take_piece(&mut self) -> Bytes {
        let piece = match self.parts.pop_front() {
            None => return self.frames.split().freeze(),
            Some(OutboxPart::Own(bytes)) => bytes,
            Some(OutboxPart::Shared(events, taken)) => {
                // A connection counts what it takes against its limit. It must not be closed for memory that it shares.
                let is_shared = Arc::strong_count(&events) > 1;
                let end = if is_shared { events.len().min(taken + PIECE_BYTES) } else { events.len() };
                if end < events.len() {
                    self.parts.push_front(OutboxPart::Shared(Arc::clone(&events), end));
                }
                Bytes::from_owner(EventBytes(events)).slice(taken..end)
            }
        };
        self.parts_bytes -= piece.len();
        piece
    }

    fn take_all(&mut self) -> Bytes {
        if self.parts.is_empty() {
            return self.take_piece();
        }
        let mut all = BytesMut::with_capacity(self.len());
        while self.len() > 0 {
            all.extend_from_slice(&self.take_piece());
        }
        all.freeze()
    }

    fn has_room_for_events(&mut self) -> bool {
        let has_room = !self.starved && self.len() < self.bytes_max;
        self.starved |= !has_room;
        has_room
    }

    fn has_room_for_requests(&self) -> bool {
        self.len() + self.requests < self.bytes_max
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

impl StreamOutbox {
    pub(super) fn new(host: Host, shared_events: Arc<Mutex<SharedEvents>>) -> Self {
        let bytes_max = host.limit("outbox bytes", OUTBOX_BYTES);
        let buffer = Mutex::new(OutboxBuffer { bytes_max, ..OutboxBuffer::default() });
        Self { buffer, shared_events, shared_bytes: host.limit("shared event bytes", SHARED_BYTES) }
    }

    fn append<'a>(&'a self, mut buffer: MutexGuard<'a, OutboxBuffer>, response: &[&[u8]]) {
        let bytes = response.iter().map(|part| part.len()).sum();
        if bytes > SEND_BYTES {
            buffer.too_large = Some(bytes);
        }
        match response {
            _ if buffer.too_large.is_some() => {}
            [header, id, events @ ..] if bytes - header.len() - id.len() >= self.shared_bytes => {
                // The connection must not wait for the lock meanwhile. Only this thread appends, so the order stays.
                drop(buffer);
                let events = self.shared_events.lock().unwrap_or_else(PoisonError::into_inner).get(events);
                buffer = self.buffer();
                buffer.push_shared(&[header, id], events);
            }
            _ => push_frame(&mut buffer.frames, response),
        }
        if buffer.len() >= WAKE_BYTES {
            wake(buffer);
        }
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
        self.append(self.buffer(), response);
    }

    fn offer(&self, response: &[&[u8]]) -> bool {
        let mut buffer = self.buffer();
        let has_room = buffer.has_room_for_events();
        if has_room {
            self.append(buffer, response);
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
        self.poll_with(cx, OutboxBuffer::take_all)
    }

    /// Like [`poll_take`](Self::poll_take), but shared events come in pieces and are not copied.
    pub(crate) fn poll_piece(&self, cx: &Context<'_>) -> Poll<Option<Bytes>> {
        self.poll_with(cx, OutboxBuffer::take_piece)
    }

    fn poll_with(&self, cx: &Context<'_>, take: fn(&mut OutboxBuffer) -> Bytes) -> Poll<Option<Bytes>> {
        let mut buffer = self.outbox.buffer();
        if buffer.len() == 0 {
            if buffer.ended || buffer.too_large.is_some() {
                return Poll::Ready(None);
            }
            buffer.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let frames = take(&mut buffer);
        let starved = buffer.len() <= buffer.bytes_max / 4 && std::mem::take(&mut buffer.starved);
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

    /// Regression: each paused watcher held its own copy of a large event.
    #[test]
    fn outboxes_share_large_events_and_send_the_same_bytes_as_without_sharing() {
        let (watches, cx) = (Watches::new(Host::REAL, usize::MAX), Context::from_waker(Waker::noop()));
        for size in [SHARED_BYTES - 1, SHARED_BYTES, 2 * PIECE_BYTES, 3 * OUTBOX_BYTES] {
            let events: Vec<u8> = (0..=250).cycle().take(size).collect();
            let streams = [0, 1, 2].map(|id| {
                let (stream, mut expected) = (watches.open(), BytesMut::new());
                for response in
                    [&[&b"before"[..]][..], &[b"header", &[id], &events[..9], &events[9..]], &[b"after"]]
                {
                    stream.outbox.push(response);
                    push_frame(&mut expected, response);
                }
                (stream, expected)
            });
            if size >= SHARED_BYTES {
                assert_eq!(Arc::strong_count(&watches.shared_events.lock().unwrap().get(&[&events])), 3 + 1);
            }
            let [(whole, expected), in_pieces @ ..] = streams;
            assert_eq!(whole.outbox.has_room(), size < OUTBOX_BYTES);
            assert!(whole.poll_take(&cx) == Poll::Ready(Some(expected.freeze())));
            for (stream, expected) in in_pieces {
                let mut received = Vec::new();
                while let Poll::Ready(Some(piece)) = stream.poll_piece(&cx) {
                    received.extend_from_slice(&piece);
                }
                assert!(received == expected && stream.outbox.has_room(), "{size}");
            }
        }
    }

    #[test]
    fn a_too_large_response_ends_its_stream_after_the_previous_responses() {
        let watches = Watches::new(Host::REAL, usize::MAX);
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
