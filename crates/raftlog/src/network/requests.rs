//! The requests on a stream of entries. They end when the response stream is dropped.
//!
//! HTTP/2 keeps sending requests although the responses are no longer read. If it stops polling the input during a read
//! of the log, that input keeps the lock of the log reader, and the next purge and all commands after it wait. So
//! openraft's input is dropped together with the responses, whatever the connection is doing. openraft reads the responses
//! of a closed stream to their end, which [takes a bounded time](super::answers):
//!
//! ```text
//! openraft ── Requests ──► the other member
//!    ▲           ▲ dropped
//!    │           End
//!    └───────── responses ◄── the other member
//! ```

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_util::{Stream, StreamExt};
use parking_lot::{Mutex, MutexGuard};

#[derive(Debug)]
struct SharedInput<S> {
    /// The requests from openraft; `None` after the end.
    input: Option<S>,
    /// The task that waits for the next request.
    reader: Option<Waker>,
}

/// The requests, as read by the connection.
#[derive(Debug)]
pub(super) struct Requests<S>(Arc<Mutex<SharedInput<S>>>);

/// Ends the requests when it is dropped.
#[derive(Debug)]
pub(super) struct End<S>(Arc<Mutex<SharedInput<S>>>);

impl<S> Requests<S> {
    pub(super) fn new(input: S) -> (Self, End<S>) {
        let shared = Arc::new(Mutex::new(SharedInput { input: Some(input), reader: None }));
        (Self(Arc::clone(&shared)), End(shared))
    }
}

fn lock<S>(shared: &Mutex<SharedInput<S>>) -> MutexGuard<'_, SharedInput<S>> {
    shared.lock()
}

impl<S: Stream + Unpin> Stream for Requests<S> {
    type Item = S::Item;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<S::Item>> {
        let mut shared = lock(&self.0);
        let Some(input) = &mut shared.input else { return Poll::Ready(None) };
        let next = input.poll_next_unpin(context);
        shared.reader = next.is_pending().then(|| context.waker().clone());
        next
    }
}

impl<S> Drop for End<S> {
    fn drop(&mut self) {
        let mut shared = lock(&self.0);
        let input = shared.input.take();
        let reader = shared.reader.take();
        drop(shared);
        drop(input);
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;

    #[tokio::test]
    async fn requests_end_when_the_response_stream_is_dropped() {
        let (sender, input) = mpsc::unbounded_channel();
        let (mut requests, end) = Requests::new(UnboundedReceiverStream::new(input));
        sender.send(1).unwrap();
        assert_eq!(requests.next().await, Some(1));
        // `join` polls this after the next request is being waited for.
        let dropped = async {
            drop(end);
            sender.is_closed()
        };
        assert_eq!(future::join(requests.next(), dropped).await, (None, true));
    }
}
