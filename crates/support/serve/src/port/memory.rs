//! Memory held for clients: the heads of their open calls, and responses that are not sent yet.
//!
//! A client decides how fast it reads and how many calls it makes meanwhile, and what waits for it takes
//! memory in the server. So the memory is counted for each connection and for all together. A connection may
//! hold as much as is left for the others, and is closed if it holds more. So a single slow client may hold
//! much, while many share the limit, and clients that read their responses always find room.
//!
//! ```text
//! request ──► its head ──► CountedBody ──► Piece ──► JoinedWrites ──► socket
//!             └─ until the response ends ──┘                     └─ released
//! ```
//!
//! Responses without a body are not counted. Their number is limited by the number of open calls on a
//! connection.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::future::{AbortHandle, AbortRegistration};
use http::{Extensions, Request};
use http_body::{Body, Frame, SizeHint};

use crate::request::ConnectionId;

/// The step, in bytes, in which a connection's memory is added to the total. Most connections hold less than
/// one step and do not touch the shared counter.
const STEP_BYTES: isize = 64 * 1024;
/// The limit of a server: 512 MiB.
const STEPS_MAX: isize = 8192;
/// The estimated overhead of a header field.
const FIELD_BYTES: usize = 100;
/// The estimated overhead of a piece of a response in HTTP/2: its frame, and the frames of the headers and
/// trailers.
const FRAMES_BYTES: usize = 1024;
/// A larger piece counts with this size. The size of one response says nothing about whether the client reads, and
/// hyper takes the next piece of a stream before the previous one is sent.
const COUNTED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The memory held by all connections of a server, and its limit. Clones share the count.
#[derive(Clone, Debug)]
pub struct MemoryLimit {
    steps: Arc<AtomicIsize>,
    max: isize,
    /// The number of connections so far.
    connections: Arc<AtomicU64>,
}

impl MemoryLimit {
    pub(super) fn of_steps(max: isize) -> Self {
        Self { steps: Arc::default(), max, connections: Arc::default() }
    }
}

impl Default for MemoryLimit {
    fn default() -> Self {
        Self::of_steps(STEPS_MAX)
    }
}

/// The memory held by one connection.
#[derive(Debug)]
pub(super) struct ConnectionMemory {
    pub(super) id: ConnectionId,
    total: MemoryLimit,
    bytes: AtomicIsize,
    /// The number of calls so far. Only the connection's own task changes it.
    calls: AtomicUsize,
    connection: AbortHandle,
}

impl ConnectionMemory {
    /// Creates the counter of a new connection. The connection must run with the returned registration, so
    /// that it can be closed.
    pub(super) fn new(total: MemoryLimit) -> (Arc<Self>, AbortRegistration) {
        let (connection, end) = AbortHandle::new_pair();
        let id = ConnectionId::new(total.connections.fetch_add(1, Ordering::Relaxed) + 1);
        (
            Arc::new(Self { id, total, bytes: AtomicIsize::new(0), calls: AtomicUsize::new(0), connection }),
            end,
        )
    }

    /// Counts the head of a call until its response ends.
    pub(super) fn call<B>(self: &Arc<Self>, request: &Request<B>) -> Reservation {
        self.calls.store(self.calls.load(Ordering::Relaxed).wrapping_add(1), Ordering::Relaxed);
        let path = request.uri().path_and_query().map_or(0, |path| path.as_str().len());
        let fields = request.headers().iter();
        let fields = fields.map(|(name, value)| FIELD_BYTES + name.as_str().len() + value.len());
        Reservation::new(self, FIELD_BYTES + path + fields.sum::<usize>())
    }

    /// Whether there is no open call and no unsent data.
    pub(super) fn is_idle(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) == 0
    }

    /// Whether the connection had a call.
    pub(super) fn was_used(&self) -> bool {
        self.calls.load(Ordering::Relaxed) > 0
    }

    /// Waits until a whole interval has passed without a call; forever if it is `None`.
    pub(super) async fn unused(&self, interval: Option<Duration>) {
        let Some(interval) = interval else { return std::future::pending().await };
        loop {
            let before = self.calls.load(Ordering::Relaxed);
            tokio::time::sleep(interval).await;
            if self.is_idle() && self.calls.load(Ordering::Relaxed) == before {
                return;
            }
        }
    }

    /// Closes the connection, which releases all of its memory.
    pub(super) fn end(&self) {
        self.connection.abort();
    }

    pub(super) fn has_ended(&self) -> bool {
        self.connection.is_aborted()
    }

    fn add(&self, bytes: isize) {
        let own = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let steps = own / STEP_BYTES;
        let more = steps - (own - bytes) / STEP_BYTES;
        if more == 0 {
            return;
        }
        let all = self.total.steps.fetch_add(more, Ordering::Relaxed) + more;
        if more > 0 && steps > self.total.max - all && !self.has_ended() {
            tracing::warn!(bytes = own, "closing connection: the client does not read its responses");
            self.end();
        }
    }
}

/// Counts what a handler buffers for a client as memory of the client's connection. Clones share the count. The
/// default belongs to no connection and has no limit.
#[derive(Clone, Debug)]
pub struct ClientMemory(pub(super) Arc<ConnectionMemory>);

impl ClientMemory {
    /// Memory that counts towards a limit like a connection of its own.
    #[must_use]
    pub fn new(total: MemoryLimit) -> Self {
        Self(ConnectionMemory::new(total).0)
    }

    /// The memory of the request with these extensions, or the default if its port
    /// [lends](crate::Port::lending_memory) none.
    #[must_use]
    pub fn of(extensions: &Extensions) -> Self {
        extensions.get().cloned().unwrap_or_default()
    }

    /// Counts bytes, and closes the connection if it now holds too much.
    #[must_use]
    pub fn reserve(&self, bytes: usize) -> Reservation {
        Reservation::new(&self.0, bytes)
    }

    /// The number of bytes that the connection holds.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.bytes.load(Ordering::Relaxed).cast_unsigned()
    }
}

impl Default for ClientMemory {
    fn default() -> Self {
        Self::new(MemoryLimit::of_steps(isize::MAX))
    }
}

/// Counts bytes until it is dropped.
#[derive(Debug)]
pub struct Reservation {
    held: Arc<ConnectionMemory>,
    bytes: isize,
}

impl Reservation {
    pub(super) fn new(held: &Arc<ConnectionMemory>, bytes: usize) -> Self {
        let bytes = bytes.cast_signed();
        held.add(bytes);
        Self { held: Arc::clone(held), bytes }
    }

    /// Counts more bytes, unless the connection would hold over three quarters of what is left for the others.
    /// So the connection stays open, and has room for its responses.
    #[must_use]
    pub fn try_grow(&mut self, bytes: usize) -> bool {
        let held = &self.held;
        let bytes = bytes.cast_signed();
        let own = held.bytes.load(Ordering::Relaxed);
        let steps = (own + bytes) / STEP_BYTES;
        let more = steps - own / STEP_BYTES;
        if more > 0 && steps > (held.total.max - held.total.steps.load(Ordering::Relaxed) - more) / 4 * 3 {
            return false;
        }
        held.add(bytes);
        self.bytes += bytes;
        true
    }

    /// Returns the same bytes, which keep this reservation until their last slice is dropped.
    #[must_use]
    pub fn hold(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Piece { bytes, _claim: self })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.held.add(-self.bytes);
    }
}

/// A response body whose bytes are counted until they are sent.
#[derive(Debug)]
pub(super) struct CountedBody<B> {
    body: B,
    call: Reservation,
}

impl<B> CountedBody<B> {
    pub(super) fn new(body: B, call: Reservation) -> Self {
        Self { body, call }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for CountedBody<B> {
    type Data = Piece;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Piece>, Self::Error>>> {
        let Self { body, call } = &mut *self;
        let claim =
            |bytes: &Bytes| Reservation::new(&call.held, FRAMES_BYTES + bytes.len().min(COUNTED_BYTES_MAX));
        let frame = Pin::new(body).poll_frame(cx);
        frame.map_ok(|frame| frame.map_data(|bytes| Piece { _claim: claim(&bytes), bytes }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Bytes that wait to be sent.
#[derive(Debug)]
pub(super) struct Piece {
    bytes: Bytes,
    _claim: Reservation,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Buf for Piece {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, Full};

    use super::*;

    #[test]
    fn a_reservation_that_cannot_grow_leaves_the_connection_open() {
        let memory = ClientMemory::new(MemoryLimit::of_steps(28));
        let mut reservation = memory.reserve(0);
        while reservation.try_grow(1024) {}
        assert_eq!(memory.bytes(), 13 * STEP_BYTES.cast_unsigned() - 1024);
        assert!(!memory.0.has_ended());
        let slice = reservation.hold(Bytes::from_static(b"ab")).slice(1..);
        assert!(!memory.0.is_idle());
        drop(slice);
        assert!(memory.0.is_idle());
    }

    #[test]
    fn connections_may_hold_as_much_as_is_left_for_others() {
        let total = MemoryLimit::of_steps(10);
        let step = STEP_BYTES.cast_unsigned();
        let (one, _) = ConnectionMemory::new(total.clone());
        let (other, _) = ConnectionMemory::new(total.clone());
        let (small, _) = ConnectionMemory::new(total.clone());
        let half = Reservation::new(&one, 5 * step);
        let fifth = Reservation::new(&other, 2 * step);
        assert!(!one.has_ended() && !other.has_ended());
        let more = Reservation::new(&other, step);
        assert!(other.has_ended(), "it holds three steps, and two are left");
        let few = Reservation::new(&small, step - 1);
        assert!(!one.has_ended() && !small.has_ended(), "the others stay open");
        drop((half, fifth, more, few));
        assert!(one.is_idle() && other.is_idle() && small.is_idle());
        assert_eq!(total.steps.load(Ordering::Relaxed), 0);
    }

    /// Regression: one watch response above 256 MiB closed the connection of a client that read at full speed.
    #[tokio::test]
    async fn only_many_unread_responses_close_a_connection_whatever_their_size() {
        for mib in [64, 200, 300, 1024] {
            let (memory, _end) = ConnectionMemory::new(MemoryLimit::default());
            let response = Bytes::from(vec![0; mib << 20]);
            let mut unread = Vec::new();
            while !memory.has_ended() {
                let mut body = CountedBody::new(Full::new(response.clone()), Reservation::new(&memory, 0));
                unread.push(body.frame().await);
            }
            assert_eq!(unread.len(), 5, "{mib} MiB");
        }
    }
}
