//! Limits the memory of requests.
//!
//! Messages and connections are limited, but a connection may have any number of calls, and the data of an
//! incomplete message is kept until the rest arrives. So there is a limit for the memory of all requests, and a
//! timeout that ends a call whose client never sends the rest.

use std::borrow::Cow;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use api::status::{self, Status};
use tokio::time::Sleep;

use super::{Admission, ConnectionId, Pool};

/// The timeout from a message's first byte to its last. The largest request by default, 2 MiB, needs 280
/// kbit/s.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout while more than half of the limit is used. A client that wants to keep the memory filled must
/// then send all data again every ten seconds.
const SCARCE_TIMEOUT: Duration = Duration::from_secs(10);

/// The part of the memory for requests that one call holds.
#[derive(Debug)]
pub(crate) struct Partial<'a> {
    /// Borrowed in unary calls, so that they do not touch a reference count that all threads share.
    pool: Cow<'a, Pool>,
    connection: ConnectionId,
    bytes: usize,
    /// The timeout of the current message. It is set when the reader has to wait for the rest.
    late: Option<Pin<Box<Sleep>>>,
}

impl<'a> Partial<'a> {
    pub(crate) const fn new(admission: &'a Admission, connection: ConnectionId) -> Self {
        Self { pool: Cow::Borrowed(&admission.requests), connection, bytes: 0, late: None }
    }

    /// Moves the part to a value that a stream can own.
    pub(crate) fn take(&mut self) -> Partial<'static> {
        let (pool, connection) = (Cow::Owned(Pool::clone(&self.pool)), self.connection);
        Partial { pool, connection, bytes: std::mem::take(&mut self.bytes), late: self.late.take() }
    }

    /// Sets the part of this call. Returns `false` and changes nothing if the connection may not hold that much.
    pub(crate) fn hold(&mut self, bytes: usize) -> bool {
        if bytes < self.bytes {
            self.pool.release(self.connection, self.bytes - bytes);
        } else if bytes > self.bytes && !self.pool.try_grow(self.connection, self.bytes, bytes - self.bytes) {
            return false;
        }
        self.bytes = bytes;
        true
    }

    /// Completes when the current message times out.
    pub(crate) fn poll_late<E: From<Status>>(&mut self, cx: &mut Context<'_>) -> Poll<E> {
        let late = self.late.get_or_insert_with(|| {
            let is_scarce = self.pool.used() > self.pool.capacity / 2;
            Box::pin(tokio::time::sleep(if is_scarce { SCARCE_TIMEOUT } else { MESSAGE_TIMEOUT }))
        });
        late.as_mut().poll(cx).map(|()| status::TIMEOUT.into())
    }

    /// Ends the current message. `left` is the size of the data after it.
    pub(crate) fn ended(&mut self, left: usize) {
        self.late = None;
        // The part becomes smaller, so this cannot fail.
        self.hold(left);
    }
}

impl Drop for Partial<'_> {
    fn drop(&mut self) {
        self.hold(0);
    }
}

#[cfg(test)]
mod tests {
    use host::Host;

    use super::super::REQUEST_BYTES_MAX;
    use super::*;

    #[test]
    fn a_connection_leaves_memory_for_the_requests_of_others() {
        let admission = Admission::new(Host::REAL, 0);
        let call = |connection| Partial::new(&admission, ConnectionId::new(connection));
        let (mut first, mut second, mut other) = (call(1), call(1), call(2));
        assert!(first.hold(REQUEST_BYTES_MAX / 2 - 1000));
        assert!(!second.hold(1001) && second.hold(1000));
        assert!(other.hold(1000) && other.hold(REQUEST_BYTES_MAX / 2));
        assert!(!call(3).hold(1));
        drop((first, second));
        assert!(!other.hold(REQUEST_BYTES_MAX + 1) && other.hold(REQUEST_BYTES_MAX));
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
