//! The channel from the worker to the reader of one watch. It counts the memory of unread responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use api::etcdserverpb::WatchResponse;
use api::mvccpb::Event;
use prost::Message as _;
use tokio::sync::mpsc;

use crate::{Error, Result};

/// The worker pauses a watch that has this many unread bytes, and resumes it at half as many.
pub(super) const UNREAD_BYTES_MAX: usize = 8 << 20;
const RESUME_BYTES: usize = UNREAD_BYTES_MAX / 2;

/// A response shares the receive buffer with the responses of other watches, and would keep all of it alive. So
/// a response below this size is copied if more than this size is unread.
const SHARED_BYTES_MAX: usize = 64 << 10;

/// A response or an error, with its size.
type SizedItem = (Result<WatchResponse>, usize);

pub(super) fn channel() -> (ResponseSender, ResponseReceiver) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let unread = Arc::<AtomicUsize>::default();
    (
        ResponseSender { sender, unread: unread.clone() },
        ResponseReceiver { receiver, unread, has_failed: false },
    )
}

#[derive(Debug)]
pub(crate) struct ResponseSender {
    sender: mpsc::UnboundedSender<SizedItem>,
    unread: Arc<AtomicUsize>,
}

impl ResponseSender {
    pub(super) fn send(&self, mut item: Result<WatchResponse>) {
        let size = item.as_ref().map_or(0, |response| {
            size_of::<SizedItem>() + response.events.capacity() * size_of::<Event>() + response.encoded_len()
        });
        let unread = self.unread.fetch_add(size, Ordering::SeqCst);
        if unread > SHARED_BYTES_MAX && size < SHARED_BYTES_MAX {
            item = item.map(|shared| WatchResponse::decode(&shared.encode_to_vec()[..]).unwrap_or(shared));
        }
        // Fails if the handle was dropped; its Cancel command follows.
        self.sender.send((item, size)).unwrap_or(());
    }

    pub(super) fn is_full(&self) -> bool {
        self.unread.load(Ordering::SeqCst) >= UNREAD_BYTES_MAX
    }

    pub(super) fn may_resume(&self) -> bool {
        self.unread.load(Ordering::SeqCst) <= RESUME_BYTES
    }
}

#[derive(Debug)]
pub(super) struct ResponseReceiver {
    receiver: mpsc::UnboundedReceiver<SizedItem>,
    unread: Arc<AtomicUsize>,
    has_failed: bool,
}

impl ResponseReceiver {
    /// Takes the next item. Calls `resume` if that makes room for a paused watch.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        resume: impl FnOnce(),
    ) -> Poll<Option<Result<WatchResponse>>> {
        let (item, size) = match ready!(self.receiver.poll_recv(cx)) {
            Some(item) => item,
            None if self.has_failed => return Poll::Ready(None),
            // The worker has ended with its runtime.
            None => (Err(Error::Closed), 0),
        };
        self.has_failed |= item.is_err();
        let unread = self.unread.fetch_sub(size, Ordering::SeqCst);
        if unread > RESUME_BYTES && unread - size <= RESUME_BYTES {
            resume();
        }
        Poll::Ready(Some(item))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    /// Regression: a watch whose runtime had shut down ended without an error.
    #[test]
    fn a_watch_ends_with_exactly_one_error() {
        for error in [None, Some(Error::DeadlineExceeded)] {
            let (sender, mut receiver) = channel();
            sender.send(Ok(WatchResponse::default()));
            error.iter().for_each(|error| sender.send(Err(error.clone())));
            drop(sender);
            let mut next = || receiver.poll(&mut Context::from_waker(Waker::noop()), || ());
            assert!(matches!(next(), Poll::Ready(Some(Ok(_)))));
            let Poll::Ready(Some(Err(last))) = next() else { panic!("no error follows the response") };
            assert_eq!(last.to_string(), error.unwrap_or(Error::Closed).to_string());
            assert!(matches!(next(), Poll::Ready(None)));
        }
    }
}
