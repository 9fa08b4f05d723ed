//! Outboxes with responses for clients, and the streams that send them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker, ready};

use api::etcdserverpb::WatchCreateRequest;
use bytes::{Bytes, BytesMut};
use host::Host;
use parking_lot::{Mutex, MutexGuard};
use watch::Outbox;

use super::WatchUser;
use super::inbox::{HubHandle, Message, StreamRequest};
use super::shared_events::{EventBytes, HeldEvents, SHARED_BYTES, SharedEvents};
use super::unsent::{UnsentCharge, UnsentMemory};
use crate::grpc::pieces::PIECE_BYTES;
use crate::grpc::{SEND_BYTES, frame, push_frame};

/// A stream accepts events until this many bytes are unsent, or fewer if [memory](UnsentMemory) is scarce. Requests are
/// read while the queued requests and responses together are smaller than this.
const OUTBOX_BYTES: usize = 2 * 1024 * 1024;
/// The memory of a piece in the connection, besides its bytes.
const PIECE_OVERHEAD_BYTES: usize = 512;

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
    Own(Bytes, UnsentCharge),
    /// Shared events, and how many of their bytes were taken.
    Shared(Arc<HeldEvents>, usize),
}

#[derive(Debug, Default)]
struct OutboxBuffer {
    bytes_max: usize,
    /// The responses up to the last shared events.
    parts: VecDeque<OutboxPart>,
    /// The responses after those, and their memory.
    frames: BytesMut,
    charge: UnsentCharge,
    /// What is in this buffer, or in the connection.
    unsent: UnsentBytes,
    /// The size of the requests that the hub has not processed yet.
    requests: usize,
    has_paused_requests: bool,
    /// The task of the connection, if it waits for responses, or for space for requests.
    waker: Option<Waker>,
    /// Whether the hub has found the outbox full. The outbox then accepts no events until it is nearly empty, because
    /// the hub reads a chunk of history for each refill.
    starved: bool,
    /// Whether the hub has stopped, or has ended this stream.
    ended: bool,
    /// The size of a response that exceeded the limit. The stream ends after the responses before it.
    too_large: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default)]
struct UnsentBytes {
    own: usize,
    shared: usize,
}

/// Bytes that the connection has taken. They count as unsent until this is dropped.
#[derive(Debug)]
struct TakenPiece {
    bytes: Bytes,
    size: UnsentBytes,
    charge: Option<UnsentCharge>,
    outbox: Arc<StreamOutbox>,
    hub_handle: Arc<HubHandle>,
}

impl AsRef<[u8]> for TakenPiece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for TakenPiece {
    fn drop(&mut self) {
        self.bytes = Bytes::new();
        self.charge = None;
        let mut buffer = self.outbox.buffer.lock();
        buffer.unsent.own -= self.size.own;
        buffer.unsent.shared -= self.size.shared;
        let starved = buffer.len() <= buffer.limit() / 4 && std::mem::take(&mut buffer.starved);
        resume_requests(buffer);
        if starved {
            self.hub_handle.send(Message::Room);
        }
    }
}

impl OutboxBuffer {
    fn len(&self) -> usize {
        self.unsent.own + self.unsent.shared
    }

    fn limit(&self) -> usize {
        self.bytes_max.min(self.charge.memory.stream_bytes())
    }

    fn is_drained(&self) -> bool {
        self.parts.is_empty() && self.frames.is_empty()
    }

    fn push_own(&mut self, write: impl FnOnce(&mut BytesMut)) {
        let before = self.frames.len();
        write(&mut self.frames);
        self.unsent.own += self.frames.len() - before;
        self.charge.raise_to(PIECE_OVERHEAD_BYTES + self.frames.capacity());
    }

    /// Appends a response that consists of `own` and `events`.
    fn push_shared(&mut self, own: &[&[u8]], events: Arc<HeldEvents>) {
        let own = own.concat();
        self.push_own(|frames| {
            frames.extend_from_slice(&frame::prefix(own.len() + events.bytes.len()));
            frames.extend_from_slice(&own);
        });
        self.unsent.shared += events.bytes.len();
        let frames = self.take_frames();
        self.parts.extend([frames, OutboxPart::Shared(events, 0)]);
    }

    /// An idle stream keeps no buffer.
    fn take_frames(&mut self) -> OutboxPart {
        OutboxPart::Own(std::mem::take(&mut self.frames).freeze(), self.charge.take())
    }

    /// Takes the next bytes, which may end within a response.
    fn take_piece(&mut self) -> (Bytes, UnsentBytes, Option<UnsentCharge>) {
        match self.parts.pop_front().unwrap_or_else(|| self.take_frames()) {
            OutboxPart::Own(bytes, charge) => {
                self.unsent.own += PIECE_OVERHEAD_BYTES;
                let size = UnsentBytes { own: PIECE_OVERHEAD_BYTES + bytes.len(), shared: 0 };
                (bytes, size, Some(charge))
            }
            OutboxPart::Shared(events, taken) => {
                // A connection counts what it takes against its limit. It must not be closed for memory that it shares.
                let is_shared = Arc::strong_count(&events) > 1;
                let length = events.bytes.len();
                let end = if is_shared { length.min(taken + PIECE_BYTES) } else { length };
                if end < length {
                    self.parts.push_front(OutboxPart::Shared(Arc::clone(&events), end));
                }
                let size = UnsentBytes { own: 0, shared: end - taken };
                (Bytes::from_owner(EventBytes(events)).slice(taken..end), size, None)
            }
        }
    }

    fn take_all(&mut self) -> (Bytes, UnsentBytes, Option<UnsentCharge>) {
        if self.parts.is_empty() {
            return self.take_piece();
        }
        let mut all = BytesMut::with_capacity(self.len());
        let mut size = UnsentBytes::default();
        while !self.is_drained() {
            let (bytes, UnsentBytes { own, shared }, _) = self.take_piece();
            all.extend_from_slice(&bytes);
            size = UnsentBytes { own: size.own + own, shared: size.shared + shared };
        }
        self.charge.raise_to(all.capacity());
        (all.freeze(), size, Some(self.charge.take()))
    }

    /// Small events may follow large ones. Otherwise a large delete would make the other watchers of its stream lag.
    fn has_room_for_events(&mut self, are_small: bool) -> bool {
        let has_room = !self.starved && self.limit() > if are_small { self.unsent.own } else { self.len() };
        self.starved |= !has_room;
        has_room
    }

    fn has_room_for_requests(&self) -> bool {
        self.len() + self.requests < self.bytes_max
    }
}

/// Wakes the connection if it may read requests again.
fn resume_requests(mut buffer: MutexGuard<'_, OutboxBuffer>) {
    if buffer.has_room_for_requests() && std::mem::take(&mut buffer.has_paused_requests) {
        wake(buffer);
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
    pub(super) fn new(
        host: Host,
        shared_events: Arc<Mutex<SharedEvents>>,
        memory: &Arc<UnsentMemory>,
    ) -> Self {
        let bytes_max = host.limit("outbox bytes", OUTBOX_BYTES);
        let buffer = Mutex::new(OutboxBuffer {
            bytes_max,
            charge: UnsentCharge::new(memory),
            ..OutboxBuffer::default()
        });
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
                let events = self.shared_events.lock().get(events);
                buffer = self.buffer.lock();
                buffer.push_shared(&[header, id], events);
            }
            _ => buffer.push_own(|frames| push_frame(frames, response)),
        }
        // The outbox could fill up before the hub's turn ends.
        if buffer.len() >= buffer.limit() / 8 {
            wake(buffer);
        }
    }

    /// Frees the space of a processed request.
    pub(super) fn answered(&self, bytes: usize) {
        let mut buffer = self.buffer.lock();
        buffer.requests -= bytes;
        resume_requests(buffer);
    }

    pub(super) fn end(&self) {
        let mut buffer = self.buffer.lock();
        buffer.ended = true;
        wake(buffer);
    }
}

impl Outbox for StreamOutbox {
    fn push(&self, response: &[&[u8]]) {
        self.append(self.buffer.lock(), response);
    }

    fn offer(&self, response: &[&[u8]]) -> bool {
        let mut buffer = self.buffer.lock();
        let has_room = buffer
            .has_room_for_events(response.iter().map(|part| part.len()).sum::<usize>() < self.shared_bytes);
        if has_room {
            self.append(buffer, response);
        }
        has_room
    }

    fn has_room(&self) -> bool {
        self.buffer.lock().has_room_for_events(false)
    }

    fn history_bytes(&self) -> usize {
        self.buffer.lock().limit()
    }

    fn flush(&self) {
        wake(self.buffer.lock());
    }
}

/// The watch stream of one client, as used by its connection.
#[derive(Debug)]
pub(crate) struct Stream {
    id: u64,
    hub_handle: Arc<HubHandle>,
    outbox: Arc<StreamOutbox>,
    /// The last result of [`poll_take`](Self::poll_take), without its bytes.
    converted: Mutex<Option<TakenPiece>>,
}

impl Stream {
    pub(super) fn new(id: u64, hub_handle: Arc<HubHandle>, outbox: Arc<StreamOutbox>) -> Self {
        Self { id, hub_handle, outbox, converted: Mutex::default() }
    }

    /// Creates a watch, which lasts while the user may read its keys.
    pub(crate) fn create(&self, request: WatchCreateRequest, user: WatchUser) {
        self.ask(StreamRequest::Create(request, user));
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

    /// Tells the synced watchers their progress, and then ends the stream.
    pub(crate) fn end(&self) {
        self.hub_handle.send(Message::End(self.id));
    }

    fn ask(&self, request: StreamRequest) {
        self.outbox.buffer.lock().requests += request.weight();
        self.hub_handle.send(Message::Request(self.id, request));
    }

    /// Ready when further requests may be read.
    pub(crate) fn poll_room(&self, cx: &Context<'_>) -> Poll<()> {
        let mut buffer = self.outbox.buffer.lock();
        if buffer.has_room_for_requests() {
            return Poll::Ready(());
        }
        buffer.waker = Some(cx.waker().clone());
        buffer.has_paused_requests = true;
        Poll::Pending
    }

    /// The size of the response that exceeded the limit, if this is why the stream ended.
    pub(crate) fn too_large(&self) -> Option<usize> {
        self.outbox.buffer.lock().too_large
    }

    /// All queued responses, which count as unsent until the next call.
    /// `None` when the hub has ended the stream, or after a response that is too large.
    pub(crate) fn poll_take(&self, cx: &Context<'_>) -> Poll<Option<Bytes>> {
        let mut converted = self.converted.lock();
        *converted = None;
        *converted = ready!(self.poll_with(cx, OutboxBuffer::take_all));
        Poll::Ready(converted.as_mut().map(|piece| std::mem::take(&mut piece.bytes)))
    }

    /// Like [`poll_take`](Self::poll_take), but shared events come in pieces and are not copied. A piece counts as
    /// unsent until it is dropped.
    pub(crate) fn poll_piece(&self, cx: &Context<'_>) -> Poll<Option<Bytes>> {
        self.poll_with(cx, OutboxBuffer::take_piece).map(|piece| piece.map(Bytes::from_owner))
    }

    fn poll_with(
        &self,
        cx: &Context<'_>,
        take: fn(&mut OutboxBuffer) -> (Bytes, UnsentBytes, Option<UnsentCharge>),
    ) -> Poll<Option<TakenPiece>> {
        let mut buffer = self.outbox.buffer.lock();
        if buffer.is_drained() {
            if buffer.ended || buffer.too_large.is_some() {
                return Poll::Ready(None);
            }
            buffer.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let (bytes, size, charge) = take(&mut buffer);
        let outbox = Arc::clone(&self.outbox);
        let hub_handle = Arc::clone(&self.hub_handle);
        Poll::Ready(Some(TakenPiece { bytes, size, charge, outbox, hub_handle }))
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
        let watches = Watches::new(Host::REAL, usize::MAX);
        let cx = Context::from_waker(Waker::noop());
        for size in [SHARED_BYTES - 1, SHARED_BYTES, 2 * PIECE_BYTES, 3 * OUTBOX_BYTES] {
            let events: Vec<u8> = (0..=250).cycle().take(size).collect();
            let streams = [0, 1, 2].map(|id| {
                let stream = watches.open();
                let mut expected = BytesMut::new();
                for response in
                    [&[&b"before"[..]][..], &[b"header", &[id], &events[..9], &events[9..]], &[b"after"]]
                {
                    stream.outbox.push(response);
                    push_frame(&mut expected, response);
                }
                (stream, expected)
            });
            if size >= SHARED_BYTES {
                assert_eq!(Arc::strong_count(&watches.shared_events.lock().get(&[&events])), 3 + 1);
            }
            let [(whole, expected), in_pieces @ ..] = streams;
            assert!(whole.outbox.buffer.lock().has_room_for_events(true));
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
