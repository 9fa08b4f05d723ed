//! Limits the memory of requests.
//!
//! A connection may have any number of calls, and a client may send their messages interleaved. So the received bytes
//! of all requests count against one limit. When that memory gets scarce, the reader of a large message pauses, and flow
//! control holds the client back. The reader resumes in its turn, which reserves memory for the whole message:
//!
//! ```text
//! read, and count what arrives ──► pause, and count one stream window ──► turn: read the rest ──► respond
//! ```
//!
//! There is no deadlock. Turns have their own memory, and a call with a turn waits for no further memory. The window of
//! a connection exceeds the windows of all paused calls, so they hold back no other call.
//!
//! A declared length reserves nothing before the turn, and timeouts end a call whose client never sends the rest.

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use api::status::{self, Status};
use config::memory_budget::ReceiveWindows;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Sleep, sleep};

use super::{Admission, ConnectionId, Pool, PoolPermit, SMALL_BYTES};

/// The timeout from a message's first byte to its last. The largest request by default, 2 MiB, needs 280
/// kbit/s.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout while more than half of the limit is used. A client that wants to keep the memory filled must
/// then send all data again every ten seconds.
const SCARCE_TIMEOUT: Duration = Duration::from_secs(10);
/// While other connections wait for a turn, a call with a turn must receive these bytes in each such interval.
const PACE_BYTES: usize = 64 * 1024;
const PACE_INTERVAL: Duration = Duration::from_secs(2);
/// The client of a paused call may have gone silent. If its first turn brings nothing new within this time, the call returns
/// the turn and queues again with its next bytes. So a queue of silent clients drains quickly.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// The memory for all requests. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct RequestMemory {
    received: Pool,
    turns: Pool,
    windows: ReceiveWindows,
    /// A permit for each call that may pause.
    pauses: Arc<Semaphore>,
}

impl RequestMemory {
    pub(super) fn new(bytes: usize, windows: ReceiveWindows) -> Self {
        let pauses = Arc::new(Semaphore::new(windows.paused_calls));
        let memory = Self { received: Pool::new(0), turns: Pool::new(0), windows, pauses };
        memory.resize(bytes);
        memory
    }

    pub(super) fn resize(&self, bytes: usize) {
        self.received.resize(bytes - bytes / 8);
        self.turns.resize(bytes / 8);
    }

    pub(super) fn used(&self) -> usize {
        self.received.used() + self.turns.used()
    }

    /// Whether a connection should wait before it receives `rest` more. Half of the memory is for paused calls. A
    /// connection gets a quarter of what is free of the other half, so a smaller request always finds room.
    fn is_scarce_for(&self, connection: ConnectionId, rest: usize) -> bool {
        let paused = (self.windows.paused_calls - self.pauses.available_permits()) * self.windows.stream;
        let free = (self.received.capacity() / 2).saturating_sub(self.received.used().saturating_sub(paused));
        self.received.held(connection).saturating_add(rest) > free / 4
    }
}

/// The part of the memory for requests that one call holds.
pub(crate) struct Partial<'a> {
    /// Borrowed in unary calls, so that they do not touch a reference count that all threads share.
    memory: Cow<'a, RequestMemory>,
    connection: ConnectionId,
    /// What counts as received, beyond the turn.
    bytes: usize,
    /// The timeout of the current message. It is set when the reader has to wait for the rest.
    late: Option<Pin<Box<Sleep>>>,
    turn: Option<Box<UploadTurn>>,
}

enum UploadTurn {
    Awaited { grant: BoxFuture<'static, PoolPermit>, is_first: bool, _pause: OwnedSemaphorePermit },
    Granted(GrantedTurn),
    Returned { received: usize },
}

struct GrantedTurn {
    _permit: PoolPermit,
    reserved: usize,
    /// What the call has of its message, and the memory of that.
    received: usize,
    held: usize,
    /// The call is too slow unless it has received `goal` bytes when `due`.
    goal: usize,
    due: Pin<Box<Sleep>>,
    is_probe: bool,
}

const fn interval(is_probe: bool) -> Duration {
    if is_probe { PROBE_INTERVAL } else { PACE_INTERVAL }
}

impl<'a> Partial<'a> {
    pub(crate) const fn new(admission: &'a Admission, connection: ConnectionId) -> Self {
        Self { memory: Cow::Borrowed(&admission.requests), connection, bytes: 0, late: None, turn: None }
    }

    /// Moves the part to a value that a stream can own.
    pub(crate) fn take(&mut self) -> Partial<'static> {
        let memory = Cow::Owned(RequestMemory::clone(&self.memory));
        let connection = self.connection;
        let bytes = std::mem::take(&mut self.bytes);
        Partial { memory, connection, bytes, late: self.late.take(), turn: self.turn.take() }
    }

    /// Sets the part of this call. Returns `false` and changes nothing if the connection may not hold that much.
    pub(crate) fn hold(&mut self, mut bytes: usize) -> bool {
        if let Some(UploadTurn::Granted(turn)) = self.turn.as_deref_mut() {
            turn.held = bytes;
            bytes = bytes.saturating_sub(turn.reserved);
        }
        let pool = &self.memory.received;
        if bytes < self.bytes {
            pool.release(self.connection, self.bytes - bytes);
        } else if bytes > self.bytes && !pool.try_grow(self.connection, self.bytes, bytes - self.bytes) {
            return false;
        }
        self.bytes = bytes;
        true
    }

    /// Ready when the caller may read more of a message, of which it has `received` a part and lacks the `rest`.
    ///
    /// # Errors
    /// The message has timed out, or the memory does not even suffice for a pause.
    pub(crate) fn poll_turn(
        &mut self,
        cx: &mut Context<'_>,
        received: usize,
        rest: usize,
    ) -> Poll<Result<(), Status>> {
        let connection = self.connection;
        let whole = received.saturating_add(rest);
        let window = self.memory.windows.stream;
        let is_first = self.turn.is_none();
        let has_resumed = matches!(self.turn.as_deref(), Some(UploadTurn::Returned { received: before }) if received > *before);
        // The client sends one window in any case.
        if (is_first || has_resumed)
            && rest > window
            && self.memory.is_scarce_for(connection, rest)
            && let Ok(pause) = Arc::clone(&self.memory.pauses).try_acquire_owned()
        {
            if !self.hold(self.bytes.max(received) + window) {
                return Poll::Ready(Err(status::REQUEST_TOO_MANY_REQUESTS));
            }
            let turns = self.memory.turns.clone();
            let grant = async move { turns.acquire(connection, whole).await }.boxed();
            self.turn = Some(Box::new(UploadTurn::Awaited { grant, is_first, _pause: pause }));
            self.late = Some(Box::pin(sleep(MESSAGE_TIMEOUT)));
        }
        match self.turn.as_deref_mut() {
            Some(UploadTurn::Awaited { grant, is_first, .. }) => {
                let Poll::Ready(permit) = grant.poll_unpin(cx) else { return self.poll_late(cx).map(Err) };
                let is_probe = *is_first;
                let goal = received + if *is_first { window + 1 } else { PACE_BYTES };
                let due = Box::pin(sleep(interval(is_probe)));
                let turn =
                    GrantedTurn { _permit: permit, reserved: whole, received, held: 0, goal, due, is_probe };
                self.turn = Some(Box::new(UploadTurn::Granted(turn)));
                self.hold(self.bytes.saturating_sub(window));
            }
            Some(UploadTurn::Granted(turn)) => {
                turn.received = received;
                if received >= turn.goal {
                    turn.goal = received + PACE_BYTES;
                    turn.is_probe = false;
                    turn.due.set(sleep(PACE_INTERVAL));
                }
            }
            Some(UploadTurn::Returned { .. }) | None => {}
        }
        Poll::Ready(Ok(()))
    }

    /// Completes when the current message times out.
    pub(crate) fn poll_late<E: From<Status>>(&mut self, cx: &mut Context<'_>) -> Poll<E> {
        let RequestMemory { received: pool, turns, .. } = &*self.memory;
        while let Some(UploadTurn::Granted(turn)) = self.turn.as_deref_mut()
            && turn.due.poll_unpin(cx).is_ready()
        {
            // A late timer means that the member has paused, which is not the client's fault.
            if turn.due.deadline().elapsed() < PACE_INTERVAL / 4 && turns.keeps_out_a_connection() {
                if !std::mem::take(&mut turn.is_probe) {
                    return Poll::Ready(status::TIMEOUT.into());
                }
                let held = turn.held;
                let received = turn.received;
                if pool.used() + held <= pool.capacity() / 8 * 7
                    && pool.try_grow(self.connection, self.bytes, held - self.bytes)
                {
                    self.bytes = held;
                    self.late = None;
                    self.turn = Some(Box::new(UploadTurn::Returned { received }));
                    break;
                }
            }
            turn.due.set(sleep(interval(turn.is_probe)));
        }
        let late = self.late.get_or_insert_with(|| {
            let is_scarce = pool.used() > pool.capacity() / 2;
            Box::pin(sleep(if is_scarce { SCARCE_TIMEOUT } else { MESSAGE_TIMEOUT }))
        });
        ready!(late.poll_unpin(cx));
        Poll::Ready(status::TIMEOUT.into())
    }

    /// Ends the current message. `left` is the size of the data after it. A turn lasts while the message is handled.
    pub(crate) fn ended(&mut self, left: usize) {
        self.late = None;
        // The part becomes smaller, so this cannot fail.
        self.hold(left);
    }

    /// Ends the turn of a message in a stream.
    pub(crate) fn end_turn(&mut self) {
        self.turn = None;
    }
}

/// How much an HTTP body may still bring within its `limit`. One of unknown length counts as small until it is not.
pub(crate) fn unread_bytes(body: &impl http_body::Body, received: usize, limit: usize) -> usize {
    let declared = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
    declared.unwrap_or(if received < SMALL_BYTES { 0 } else { limit }).min(limit.saturating_sub(received))
}

impl Drop for Partial<'_> {
    fn drop(&mut self) {
        self.hold(0);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use host::Host;
    use tokio::time::Instant;

    use super::*;

    const MIB: usize = 1 << 20;

    /// 56 MiB for received bytes, and 8 MiB for turns.
    fn admission() -> Admission {
        Admission::new(Host::REAL, 0)
            .with_requests(64 * MIB, ReceiveWindows { stream: 64 << 10, paused_calls: 100 })
    }

    #[test]
    fn a_connection_leaves_memory_for_the_requests_of_others() {
        let admission = admission();
        let call = |connection| Partial::new(&admission, ConnectionId::new(connection));
        let mut first = call(1);
        let mut second = call(1);
        let mut other = call(2);
        assert!(first.hold(49 * MIB - 1000));
        assert!(!second.hold(1001) && second.hold(1000));
        assert!(other.hold(1000) && !call(2).hold(4 * MIB) && other.hold(7 * MIB));
        assert!(!call(3).hold(1));
        drop((first, second));
        assert!(!other.hold(56 * MIB + 1) && other.hold(56 * MIB));
    }

    fn may_read(call: &mut Partial<'_>, received: usize, whole: usize) -> bool {
        poll_fn(|cx| call.poll_turn(cx, received, whole - received)).now_or_never() == Some(Ok(()))
    }

    /// Regression: each of 300 silent clients used a whole interval before the put of another client had its turn.
    #[tokio::test(start_paused = true)]
    async fn a_silent_client_returns_its_turn_at_once_and_may_continue_later() {
        let admission = admission();
        let [mut silent, mut other] = [1, 2].map(|n| Partial::new(&admission, ConnectionId::new(n)));
        assert!(may_read(&mut silent, 1000, 8 * MIB) && !may_read(&mut other, 0, 8 * MIB));
        tokio::time::timeout(2 * PROBE_INTERVAL, poll_fn(|cx| silent.poll_late::<Status>(cx)))
            .await
            .unwrap_err();
        assert!(may_read(&mut other, 0, 8 * MIB));
        assert_eq!(admission.request_bytes(), 8 * MIB + 1000);
        assert!(may_read(&mut silent, 1000, 8 * MIB) && !may_read(&mut silent, 2000, 8 * MIB));
        drop(other);
        assert!(may_read(&mut silent, 2000, 8 * MIB));
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_loses_its_turn_only_if_it_stalls_while_another_connection_waits() {
        for (interval_bytes, other_waits, lasts) in [
            (0, true, PACE_INTERVAL),
            (PACE_BYTES / 4, true, PACE_INTERVAL),
            (2 * PACE_BYTES, true, MESSAGE_TIMEOUT),
            (0, false, MESSAGE_TIMEOUT),
        ] {
            let admission = admission();
            let begun = Instant::now();
            let [mut upload, mut other, mut small] =
                [1, 2, 3].map(|n| Partial::new(&admission, ConnectionId::new(n)));
            assert!(may_read(&mut upload, 0, 8 * MIB));
            assert!(!other_waits || !may_read(&mut other, 0, 8 * MIB));
            assert!(may_read(&mut small, 0, MIB));
            let mut received = MIB;
            assert!(may_read(&mut upload, received, 8 * MIB));
            while tokio::time::timeout(PACE_INTERVAL / 4, poll_fn(|cx| upload.poll_late::<Status>(cx)))
                .await
                .is_err()
            {
                received += interval_bytes / 4;
                assert!(may_read(&mut upload, received, 8 * MIB));
            }
            assert_eq!(begun.elapsed(), lasts);
            drop(upload);
            assert!(may_read(&mut other, 0, 8 * MIB));
            drop(other);
            assert_eq!(admission.request_bytes(), 0);
        }
    }

    #[test]
    fn a_part_that_moves_to_a_stream_is_released_once() {
        let admission = Admission::new(Host::REAL, 0);
        let mut call = Partial::new(&admission, ConnectionId::default());
        assert!(call.hold(1000));
        let stream = call.take();
        drop(call);
        assert_eq!(admission.requests.used(), 1000);
        drop(stream);
        assert_eq!(admission.requests.used(), 0);
    }
}
