//! Limits the memory of incomplete messages.
//!
//! Messages and connections are limited, but a connection may have any number of calls, and the data of an
//! incomplete message is kept until the rest arrives. So there is a limit for the memory of all incomplete
//! messages, and a timeout that ends a call whose client never sends the rest.

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use api::status;
use tokio::time::Sleep;

use crate::grpc::Failure;

/// The limit for all incomplete messages of a member, in bytes.
const MAX_BYTES: usize = 512 * 1024 * 1024;
/// The timeout from a message's first byte to its last. The largest request by default, 2 MiB, needs 280
/// kbit/s.
pub(super) const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout while more than half of the limit is used. A client that wants to keep the memory filled must
/// then send all data again every ten seconds.
const SCARCE_TIMEOUT: Duration = Duration::from_secs(10);

/// The bytes that all incomplete messages of a member hold. Clones share the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct PartialMemory {
    held: Arc<AtomicUsize>,
}

/// The share of one call.
#[derive(Debug)]
pub(crate) struct Partial<'a> {
    /// Borrowed in unary calls, so that they do not touch a reference count that all threads share.
    total: Cow<'a, PartialMemory>,
    bytes: usize,
    /// The timeout of the current message. It is set when the reader has to wait for the rest.
    late: Option<Pin<Box<Sleep>>>,
}

impl<'a> Partial<'a> {
    pub(crate) fn new(total: &'a PartialMemory) -> Self {
        Self { total: Cow::Borrowed(total), bytes: 0, late: None }
    }

    /// Moves the share to a value that a stream can own.
    pub(crate) fn take(&mut self) -> Partial<'static> {
        let total = Cow::Owned(PartialMemory::clone(&self.total));
        Partial { total, bytes: std::mem::take(&mut self.bytes), late: self.late.take() }
    }

    /// Sets the share of this call. Returns `false` if it has grown and the limit is exceeded.
    pub(crate) fn hold(&mut self, bytes: usize) -> bool {
        if bytes == self.bytes {
            return true;
        }
        let more = bytes.saturating_sub(self.bytes);
        let held = self.total.held.fetch_add(more, Ordering::Relaxed) + more;
        self.total.held.fetch_sub(self.bytes.saturating_sub(bytes), Ordering::Relaxed);
        self.bytes = bytes;
        more == 0 || held <= MAX_BYTES
    }

    /// Completes with a failure when the current message times out.
    pub(crate) fn poll_late(&mut self, cx: &mut Context<'_>) -> Poll<Failure> {
        let late = self.late.get_or_insert_with(|| {
            let is_scarce = self.total.held.load(Ordering::Relaxed) > MAX_BYTES / 2;
            Box::pin(tokio::time::sleep(if is_scarce { SCARCE_TIMEOUT } else { MESSAGE_TIMEOUT }))
        });
        late.as_mut().poll(cx).map(|()| status::TIMEOUT.into())
    }

    /// Ends the current message. `left` is the size of the data after it.
    pub(crate) fn ended(&mut self, left: usize) {
        self.late = None;
        // The share becomes smaller, so this cannot fail.
        self.hold(left);
    }
}

impl Drop for Partial<'_> {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.total.held.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_memory_is_available_to_other_calls() {
        let total = PartialMemory::default();
        let (mut one, mut other) = (Partial::new(&total), Partial::new(&total));
        assert!(one.hold(MAX_BYTES / 2));
        assert!(!other.hold(MAX_BYTES));
        assert!(other.hold(1000));
        assert!(!one.hold(MAX_BYTES));
        drop(one);
        assert!(other.hold(MAX_BYTES - 1000));
        drop(other);
        assert!(Partial::new(&total).hold(MAX_BYTES - 1000));
    }

    #[test]
    fn a_share_that_moves_to_a_stream_is_released_once() {
        let total = PartialMemory::default();
        let mut call = Partial::new(&total);
        assert!(call.hold(1000));
        let stream = call.take();
        drop(call);
        assert_eq!(total.held.load(Ordering::Relaxed), 1000);
        drop(stream);
        assert_eq!(total.held.load(Ordering::Relaxed), 0);
    }
}
