//! Handles the calls of a connection in batches, in the task of the connection.
//!
//! A busy client sends many calls at once. All that have arrived are accepted, then handled, and their
//! responses are sent with one write. If each response was written alone, a small read would take twice the CPU
//! time, most of it in the kernel.
//!
//! ```text
//! socket ──► hyper ──► Accept ──► Calls ──► hyper ──► JoinedWrites ──► socket
//! ```

use std::cell::RefCell;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::Instant;

use super::writes::Hold;
use crate::self_wakes;

/// If handling a call takes longer than this, the others continue in tasks of their own, so that they can use
/// other cores.
pub(super) const LONG_CALL: Duration = Duration::from_micros(200);

/// A call, until its response has been passed to the connection.
type OpenCall = Pin<Box<dyn Future<Output = ()> + Send>>;

thread_local! {
    /// The calls that were accepted while the current connection was polled.
    static ACCEPTED: RefCell<Vec<OpenCall>> = const { RefCell::new(Vec::new()) };
}

/// The executor for hyper, which passes it each accepted call while the connection is polled.
#[derive(Clone, Copy, Debug)]
pub(super) struct Accept;

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Accept {
    fn execute(&self, call: F) {
        ACCEPTED.with_borrow_mut(|accepted| accepted.push(Box::pin(call)));
    }
}

/// The open calls of a connection. Dropping this cancels those in the task of the connection.
pub(super) struct Calls {
    open: FuturesUnordered<OpenCall>,
    writes: Arc<Hold>,
}

impl Calls {
    /// `writes` belongs to the connection.
    pub(super) fn new(writes: Arc<Hold>) -> Self {
        Self { open: FuturesUnordered::new(), writes }
    }

    /// Runs the connection and its calls until the connection ends.
    pub(super) async fn serve<C: Future>(&mut self, mut connection: Pin<&mut C>) -> C::Output {
        let serving = std::future::poll_fn(|cx| {
            loop {
                self.handle(cx);
                self.writes.hold();
                let mut polled = connection.as_mut().poll(cx);
                if polled.is_pending() && ACCEPTED.with_borrow(Vec::is_empty) && self.writes.release() {
                    polled = connection.as_mut().poll(cx);
                }
                let accepted = ACCEPTED.take();
                if polled.is_ready() || accepted.is_empty() {
                    return polled;
                }
                self.open.extend(accepted);
            }
        });
        self_wakes::absorb(pin!(serving)).await
    }

    /// Polls the calls that can continue.
    fn handle(&mut self, cx: &mut Context<'_>) {
        let mut begun = Instant::now();
        while let Poll::Ready(Some(())) = self.open.poll_next_unpin(cx) {
            let now = Instant::now();
            if now - begun > LONG_CALL {
                for call in std::mem::take(&mut self.open) {
                    tokio::spawn(call);
                }
            }
            begun = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures_util::task::{ArcWake, waker_ref};

    use super::*;

    struct Woken(AtomicBool);

    impl ArcWake for Woken {
        fn wake_by_ref(woken: &Arc<Self>) {
            woken.0.store(true, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_call_that_wakes_its_connection_does_not_reach_the_scheduler() {
        let mut calls = Calls::new(Arc::default());
        let woken = Arc::new(Woken(false.into()));
        let (respond, response) = tokio::sync::oneshot::channel();
        let connection = pin!(async {
            hyper::rt::Executor::execute(&Accept, async { respond.send(()).unwrap() });
            response.await
        });
        let polled = pin!(calls.serve(connection)).poll(&mut Context::from_waker(&waker_ref(&woken)));
        assert_eq!(polled, Poll::Ready(Ok(())));
        assert!(!woken.0.load(Ordering::Relaxed));
    }
}
