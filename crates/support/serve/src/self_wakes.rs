//! Keeps the wakeups within a task away from the scheduler.
//!
//! A connection and its calls share a task, and wake each other. Tokio takes a task that wakes itself for one that yields,
//! and wakes another thread to share the work. That costs two system calls and a context switch, for nothing.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

/// A future that keeps waking itself yields to other tasks after this many polls.
const POLLS_MAX: usize = 8;

const IDLE: u8 = 0;
const POLLING: u8 = 1;
/// Another poll is certain to follow.
const WOKEN: u8 = 2;

#[derive(Default)]
struct TaskWaker {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, Ordering::AcqRel) == IDLE {
            self.task.wake();
        }
    }
}

/// Runs a future, and polls it again at once if it was woken during a poll.
pub async fn absorb<F: Future>(mut future: Pin<&mut F>) -> F::Output {
    let shared = Arc::<TaskWaker>::default();
    let waker = Waker::from(Arc::clone(&shared));
    poll_fn(|context| {
        shared.task.register(context.waker());
        for _ in 0..POLLS_MAX {
            // Unlike a store, the swap sees what preceded the last wakeup.
            shared.state.swap(POLLING, Ordering::AcqRel);
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            if polled.is_ready()
                || shared.state.compare_exchange(POLLING, IDLE, Ordering::AcqRel, Ordering::Acquire).is_ok()
            {
                return polled;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;

    use tokio::sync::mpsc;

    use super::*;

    struct CountingWaker(AtomicUsize);

    impl Wake for CountingWaker {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn only_a_future_that_keeps_waking_itself_wakes_its_task() {
        for self_wakes in 0..2 * POLLS_MAX {
            let task = Arc::new(CountingWaker(0.into()));
            let mut polls = 0;
            let future = pin!(poll_fn(|context| {
                polls += 1;
                if polls <= self_wakes {
                    context.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            }));
            let polled = pin!(absorb(future)).poll(&mut Context::from_waker(&Arc::clone(&task).into()));
            assert!(polled.is_pending());
            assert_eq!(polls, POLLS_MAX.min(self_wakes + 1));
            assert_eq!(task.0.load(Ordering::Relaxed), usize::from(self_wakes >= POLLS_MAX));
        }
    }

    /// Each send waits for the previous one, so a lost wakeup stops both sides.
    #[tokio::test]
    async fn no_wakeup_from_another_thread_is_lost() {
        let (sender, mut receiver) = mpsc::channel(1);
        std::thread::spawn(move || (0..5000).try_for_each(|number| sender.blocking_send(number)));
        let receiving = pin!(async {
            for number in 0..5000 {
                assert_eq!(receiver.recv().await, Some(number));
            }
        });
        absorb(receiving).await;
    }
}
