//! The runtime for openraft: tokio's, except for short waits.
//!
//! When two writes complete in quick succession, openraft waits for a microsecond to batch further ones. Tokio's timer
//! has a resolution of a millisecond, which is five times as long as the write itself. So that wait only lets other tasks
//! run once.

use std::cell::Cell;
use std::fmt;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use openraft::rt::{AsyncRuntime, Instant as _, OptionalSend};
use openraft_rt_tokio::{TokioInstant, TokioRuntime};

/// The longest wait that does not use a timer. Such a wait ends early, so a loop that waits for a deadline would spin
/// in any longer one.
const SHORT_MAX: Duration = Duration::from_micros(1);

/// How many short waits in a row may have the same deadline. A real clock passes the deadline long before that.
const REPEATS_MAX: u32 = 100;

/// Counts a short wait, and returns whether its caller spins. A caller may wait again after an early end, and a
/// paused clock only advances while all tasks wait for timers.
fn is_spinning(deadline: TokioInstant) -> bool {
    thread_local! {
        static LAST: Cell<(Option<TokioInstant>, u32)> = const { Cell::new((None, 0)) };
    }
    let (last, repeats) = LAST.get();
    let repeats = if last == Some(deadline) { repeats.saturating_add(1) } else { 1 };
    LAST.set((Some(deadline), repeats));
    repeats > REPEATS_MAX
}

pub(crate) struct Runtime(TokioRuntime);

impl fmt::Debug for Runtime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A wait for a duration.
#[derive(Debug)]
pub(crate) enum Sleep {
    /// Too short for a timer, and not polled yet.
    Short,
    /// Ready at the next poll.
    Over,
    Timer(Pin<Box<tokio::time::Sleep>>),
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match &mut *self {
            Self::Short => {
                context.waker().wake_by_ref();
                *self = Self::Over;
                Poll::Pending
            }
            Self::Over => Poll::Ready(()),
            Self::Timer(timer) => timer.as_mut().poll(context),
        }
    }
}

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = TokioInstant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Sleep {
        if duration <= SHORT_MAX {
            Sleep::Short
        } else {
            Sleep::Timer(Box::pin(TokioRuntime::sleep(duration)))
        }
    }

    fn sleep_until(deadline: TokioInstant) -> Sleep {
        if deadline <= TokioInstant::now() + SHORT_MAX && !is_spinning(deadline) {
            Sleep::Short
        } else {
            Sleep::Timer(Box::pin(TokioRuntime::sleep_until(deadline)))
        }
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: TokioInstant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    async fn spawn_blocking<F, T>(f: F) -> Result<T, io::Error>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        // openraft itself never calls this.
        host::Host::REAL.blocking(f).await.map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_wait_of_a_microsecond_does_not_take_a_millisecond() {
        let start = tokio::time::Instant::now();
        Runtime::sleep(Duration::from_micros(1)).await;
        Runtime::sleep_until(TokioInstant::now() + Duration::from_micros(1)).await;
        assert_eq!(start.elapsed(), Duration::ZERO);
    }

    /// Regression: a simulation hung if a tick was due within a microsecond.
    #[tokio::test(start_paused = true)]
    async fn repeated_short_waits_reach_their_deadline_on_a_paused_clock() {
        for nanos in 1..=1000 {
            let deadline = TokioInstant::now() + Duration::from_nanos(nanos);
            for _ in 0..=REPEATS_MAX {
                Runtime::sleep_until(deadline).await;
            }
            assert!(TokioInstant::now() >= deadline, "{nanos} ns");
        }
    }

    /// Regression: a tick that was due within 200 us was sent again and again until then.
    #[tokio::test(start_paused = true)]
    async fn a_longer_wait_does_not_end_early() {
        for micros in [2, 100, 5000] {
            let deadline = TokioInstant::now() + Duration::from_micros(micros);
            Runtime::sleep_until(deadline).await;
            assert!(TokioInstant::now() >= deadline);
        }
    }
}
