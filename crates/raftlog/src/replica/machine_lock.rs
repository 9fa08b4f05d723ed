//! A lock for one writing thread and for readers whose futures may never be polled again.
//!
//! A fair lock would grant itself to such a future, and the writer would wait forever. Here a reader holds the lock only
//! within one poll. So that readers do not starve, the writer pauses before its next write until those that it has woken
//! have read. The pause has a limit, and a future that is not polled causes it only once.

#![expect(
    clippy::disallowed_methods,
    reason = "the simulator runs no replica, and the writer is a real thread"
)]

use std::sync::mpsc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock, RwLockReadGuard};

/// Within these limits, the writer pauses for as long as a reader has waited. So the pause doubles each time that a reader
/// on a busy runtime misses it.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(500);

pub(super) struct MachineLock<T> {
    /// No future waits here.
    value: RwLock<T>,
    released: Notify,
    waiting: Mutex<Option<WaitingReaders>>,
}

/// The readers that have found the lock taken.
struct WaitingReaders {
    /// Each reader holds a sender, so the channel closes when all are done.
    channel: (mpsc::Sender<()>, mpsc::Receiver<()>),
    first_call: Instant,
    woken: Instant,
}

/// Wakes the readers, also after a panic.
struct WakeOnDrop<'a, T>(&'a MachineLock<T>);

impl<T> MachineLock<T> {
    pub(super) fn new(value: T) -> Self {
        Self { value: RwLock::new(value), released: Notify::new(), waiting: Mutex::default() }
    }

    pub(super) async fn read<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        // A loop of reads must not starve the other tasks of its runtime.
        tokio::task::coop::consume_budget().await;
        let mut called = None;
        let mut _place = None;
        loop {
            let released = self.released.notified();
            if let Ok(value) = self.value.try_read() {
                return read(&value);
            }
            _place = Some(self.join(*called.get_or_insert_with(Instant::now)));
            released.await;
        }
    }

    fn join(&self, called: Instant) -> mpsc::Sender<()> {
        let new = || WaitingReaders { channel: mpsc::channel(), first_call: called, woken: Instant::now() };
        let mut waiting = self.waiting.lock();
        let readers = waiting.get_or_insert_with(new);
        readers.first_call = readers.first_call.min(called);
        readers.channel.0.clone()
    }

    pub(super) fn blocking_read(&self) -> RwLockReadGuard<'_, T> {
        self.value.blocking_read()
    }

    pub(super) fn write<R>(&self, write: impl FnOnce(&mut T) -> R) -> R {
        let waiting = self.waiting.lock().take();
        if let Some(WaitingReaders { channel: (own, readers), first_call, woken }) = waiting {
            drop(own);
            let pause = (woken - first_call).clamp(PAUSE_MIN, PAUSE_MAX);
            readers.recv_timeout(pause.saturating_sub(woken.elapsed())).ok();
        }
        let _wake = WakeOnDrop(self);
        let mut value = self.value.blocking_write();
        write(&mut value)
    }
}

impl<T> Drop for WakeOnDrop<'_, T> {
    fn drop(&mut self) {
        if let Some(readers) = &mut *self.0.waiting.lock() {
            readers.woken = Instant::now();
        }
        self.0.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread;

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_slow_reader_gets_in_between_writes_that_never_end() {
        let lock = MachineLock::new(0);
        let has_read = AtomicBool::new(false);
        let mut read = pin!(lock.read(|writes| *writes));
        assert_eq!(lock.write(|_| read.as_mut().now_or_never()), None);
        thread::scope(|scope| {
            scope.spawn(|| {
                for _ in (0..1000).take_while(|_| !has_read.load(Ordering::Relaxed)) {
                    lock.write(|writes| {
                        *writes += 1;
                        thread::sleep(10 * PAUSE_MIN); // A slow batch, which each poll is likely to meet.
                    });
                }
            });
            let mut polls = std::iter::repeat_with(|| thread::sleep(50 * PAUSE_MIN));
            assert!(polls.find_map(|()| read.as_mut().now_or_never()) < Some(1000));
            has_read.store(true, Ordering::Relaxed);
        });
    }
}
