//! Runs one future on a thread, outside any tokio runtime.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

thread_local! {
    /// The earliest deadline for which the current poll waits.
    static DEADLINE: Cell<Option<Instant>> = const { Cell::new(None) };
}

struct ThreadWaker {
    thread: Thread,
    /// The thread's own token is not enough: blocking calls within the future may consume it.
    is_woken: AtomicBool,
}

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            self.thread.unpark();
        }
    }
}

/// Runs a future on the current thread, as a real [`Worker`](crate::Worker) does.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let state = Arc::new(ThreadWaker { thread: thread::current(), is_woken: AtomicBool::new(false) });
    let waker = Waker::from(Arc::clone(&state));
    let mut future = pin!(future);
    let mut context = Context::from_waker(&waker);
    loop {
        let polled = future.as_mut().poll(&mut context);
        let deadline = DEADLINE.take();
        if let Poll::Ready(output) = polled {
            return output;
        }
        while !state.is_woken.swap(false, Ordering::AcqRel) {
            match deadline.map(|deadline| deadline.saturating_duration_since(Instant::now())) {
                None => thread::park(),
                Some(Duration::ZERO) => break,
                Some(left) => thread::park_timeout(left),
            }
        }
    }
}

/// Waits for `future` within [`block_on`], for at most `duration`.
pub(crate) async fn timeout<T>(duration: Duration, future: impl Future<Output = T>) -> Option<T> {
    let Some(deadline) = Instant::now().checked_add(duration) else { return Some(future.await) };
    let mut future = pin!(future);
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending if Instant::now() >= deadline => Poll::Ready(None),
        Poll::Pending => {
            DEADLINE.set(Some(DEADLINE.get().map_or(deadline, |other| other.min(deadline))));
            Poll::Pending
        }
    })
    .await
}
