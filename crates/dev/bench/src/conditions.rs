//! The conditions of a cloud on one machine: syncs that take milliseconds, and distance between members.
//!
//! Both work from outside the server, so they affect each product alike, and both can change while it runs.

mod disk;
mod link;

use std::collections::VecDeque;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

pub(crate) use self::disk::{sync_time, with_slow_reads, with_slow_syncs};
pub(crate) use self::link::{relay, round_trip};
use crate::server::now;

/// A delay that several threads share.
#[derive(Debug, Clone, Default)]
pub(crate) struct Delay(Arc<AtomicU64>);

impl Delay {
    /// Changes the delay of all later calls.
    pub(crate) fn set(&self, delay: Duration) {
        self.0.store(u64::try_from(delay.as_micros()).unwrap_or(u64::MAX), Relaxed);
    }

    fn get(&self) -> Duration {
        Duration::from_micros(self.0.load(Relaxed))
    }
}

/// The delays of all members of a server. They are zero at first.
#[derive(Debug, Clone, Default)]
pub(crate) struct Conditions {
    /// Added to each `fsync` and `fdatasync`.
    pub(crate) sync: Delay,
    /// Added to each direction of a connection between members.
    pub(crate) link: Delay,
}

impl Conditions {
    /// Sets the time that is added to each sync and to each round trip.
    pub(crate) fn set(&self, sync: Duration, round_trip: Duration) {
        self.sync.set(sync);
        self.link.set(round_trip / 2);
    }
}

/// Calls `take` whenever `source` is readable, and passes each item to `release` after the delay, in order. Returns when
/// `take` has returned `None` and all items are released, or when `release` returns false.
fn hold<T>(
    source: BorrowedFd<'_>,
    delay: &Delay,
    mut take: impl FnMut(PollFlags) -> Option<T>,
    mut release: impl FnMut(T) -> bool,
) {
    // By default the kernel wakes a thread up to 50 us late. If it refuses, the delays are that much longer.
    rustix::thread::set_current_timer_slack(Some(std::num::NonZero::<u64>::MIN)).unwrap_or_default();
    let mut held = VecDeque::<(Instant, T)>::new();
    let mut is_open = true;
    while is_open || !held.is_empty() {
        let wait = held.front().map(|(due, _)| due.saturating_duration_since(now()));
        let mut sources = [PollFd::from_borrowed_fd(source, PollFlags::IN)];
        let timeout = wait.and_then(|wait| Timespec::try_from(wait).ok());
        if poll(&mut sources[..usize::from(is_open)], timeout.as_ref()) == Ok(1) {
            let due = now() + delay.get();
            match take(sources[0].revents()) {
                Some(item) => held.push_back((due, item)),
                None => is_open = false,
            }
        }
        while held.front().is_some_and(|(due, _)| *due <= now()) {
            if !held.pop_front().is_some_and(|(_, item)| release(item)) {
                return;
            }
        }
    }
}

/// The median duration of `work`.
fn median(mut work: impl FnMut() -> std::io::Result<()>) -> std::io::Result<Duration> {
    let mut times = [Duration::ZERO; 51];
    for time in &mut times {
        let begun = now();
        work()?;
        *time = begun.elapsed();
    }
    times.sort_unstable();
    Ok(times[times.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_and_round_trips_take_at_least_their_delays() {
        let conditions = Conditions::default();
        let directory = tempfile::tempdir().unwrap();
        let sync = Duration::from_millis(12);
        let trip = Duration::from_millis(8);
        conditions.set(sync, trip);
        assert!(sync_time(&conditions.sync, directory.path()).unwrap() >= sync);
        assert!(round_trip(&conditions.link).unwrap() >= trip);
    }
}
