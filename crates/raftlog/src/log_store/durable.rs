//! Tracks which entries of the log are durable.

use tokio::sync::Notify;

use crate::sync::Mutex;

/// The boundary between entries that are durable and entries that a crash may lose.
///
/// Truncating the log moves the boundary back at once, although the writer may be writing the truncated
/// entries at that moment. So each truncation starts a new epoch, and reports of the writer for an earlier
/// epoch are ignored:
///
/// ```text
/// append 5..8 (epoch 0)   truncate to 5 (epoch 1)   append 6' (epoch 1)
///        writer: 8 durable, epoch 0: too late, ignored      writer: 7 durable, epoch 1: entry 6' is durable
/// ```
#[derive(Debug, Default)]
pub(crate) struct Durable {
    state: Mutex<Boundary>,
    advanced: Notify,
}

#[derive(Debug, Default)]
struct Boundary {
    /// Entries below this index are durable.
    next: u64,
    epoch: u64,
    /// Whether the writer has ended.
    closed: bool,
}

impl Durable {
    pub(crate) fn new(next: u64) -> Self {
        Self { state: Mutex::new(Boundary { next, ..Boundary::default() }), advanced: Notify::new() }
    }

    /// Starts a new epoch, in which no entry from `next` on is durable.
    pub(crate) fn truncate(&self, next: u64) -> u64 {
        let mut state = self.state.lock();
        state.next = state.next.min(next);
        state.epoch += 1;
        state.epoch
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.state.lock().epoch
    }

    /// Records that all entries below `next` are durable, as of this epoch.
    pub(crate) fn advance(&self, epoch: u64, next: u64) {
        let mut state = self.state.lock();
        if epoch == state.epoch && next > state.next {
            state.next = next;
            drop(state);
            self.advanced.notify_waiters();
        }
    }

    /// Wakes all waiting threads, because the writer has ended.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.advanced.notify_waiters();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    /// The first index that is not durable.
    pub(crate) fn next(&self) -> u64 {
        self.state.lock().next
    }

    /// Waits until the entry at `index` is durable. Returns the first index that is not, or `None` if the
    /// writer ends before.
    pub(crate) async fn wait(&self, index: u64) -> Option<u64> {
        loop {
            // Created before the check, so that no later change is missed.
            let advanced = self.advanced.notified();
            let Boundary { next, closed, .. } = *self.state.lock();
            if next > index || closed {
                return (next > index).then_some(next);
            }
            advanced.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn entries_truncated_while_they_are_written_are_not_durable() {
        let durable = Durable::new(0);
        durable.advance(0, 5);
        let epoch = durable.truncate(3);
        durable.advance(0, 8);
        assert_eq!(durable.next(), 3);
        durable.advance(epoch, 4);
        assert_eq!(host::block_on(durable.wait(3)), Some(4));
    }

    #[test]
    fn closing_wakes_waiting_threads() {
        let durable = Durable::new(0);
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| host::block_on(durable.wait(0)));
            durable.close();
            assert_eq!(waiter.join().unwrap(), None);
        });
    }

    #[test]
    fn racing_waiters_wake_when_their_entry_is_durable_or_the_writer_ends() {
        testing::races::check(|| {
            let durable = Arc::new(Durable::new(0));
            let [first, second, never] = [0, 1, 2].map(|index| {
                let durable = Arc::clone(&durable);
                testing::races::spawn(move || testing::races::block_on(durable.wait(index)))
            });
            durable.advance(0, 1);
            durable.advance(0, 2);
            // Join before the close, which would make up for a lost wakeup.
            assert!(matches!(first.join().unwrap(), Some(1 | 2)));
            assert_eq!(second.join().unwrap(), Some(2));
            durable.close();
            assert_eq!(never.join().unwrap(), None);
        });
    }

    #[test]
    fn a_write_that_races_with_a_truncation_makes_no_replaced_entry_durable() {
        testing::races::check(|| {
            let durable = Arc::new(Durable::new(5));
            let writing = Arc::clone(&durable);
            let waiting = Arc::clone(&durable);
            let writer = testing::races::spawn(move || writing.advance(0, 9));
            let epoch = durable.truncate(5);
            let applier = testing::races::spawn(move || testing::races::block_on(waiting.wait(5)));
            writer.join().unwrap();
            assert_eq!(durable.next(), 5);
            durable.advance(epoch, 6);
            assert_eq!(applier.join().unwrap(), Some(6));
        });
    }
}
