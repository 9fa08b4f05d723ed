//! A sample of the last reads and writes on this member, which shows the busiest keys and clients.
//!
//! While there are few operations, each is kept for some seconds. When too many are kept, a random half of
//! them is dropped, and from then on each is kept with half the probability and counts double. So memory and
//! effort are bounded at any load, and rates stay correct on average.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use mvcc::RangeOptions;
use parking_lot::Mutex;

use crate::clock::Clock;

/// How long operations are kept.
const WINDOW: Duration = Duration::from_secs(10);
/// The maximum number of operations that are kept.
const SAMPLES_MAX: usize = 8192;
/// The maximum length of a name that is kept. A longer key counts as a prefix.
const NAME_BYTES_MAX: usize = 256;

/// The last reads and writes on a member.
#[derive(Debug)]
pub(crate) struct AccessSampler {
    clock: Clock,
    /// One operation in two to the power of this is kept. Changed only under the lock of `recent`.
    halvings: AtomicU32,
    /// Held only for operations that are kept, and to copy them.
    recent: Mutex<Recent>,
}

#[derive(Debug, Default)]
struct Recent {
    /// When it was last checked whether more operations could be kept.
    checked: Duration,
    /// The operations in order, with the time and the highest number of halvings at which each is kept.
    kept: VecDeque<(Duration, u32, Operation)>,
}

/// Operations of a member.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Operation {
    /// The key, or the common prefix of a range.
    pub(crate) name: Box<[u8]>,
    pub(crate) is_key: bool,
    pub(crate) is_write: bool,
    /// The size of the written keys and values, or of the response to a read.
    pub(crate) bytes: usize,
    /// The number of such operations.
    pub(crate) times: f64,
    /// The sender; only in a sample of requests.
    pub(crate) client: ClientName,
    /// Whether a call failed for lack of resources or permission; only in a sample of requests.
    pub(crate) is_refused: bool,
}

impl Operation {
    pub(crate) fn new(name: &[u8], is_key: bool, is_write: bool, bytes: usize) -> Self {
        let (name, is_key) = match name.get(..NAME_BYTES_MAX) {
            Some(start) if name.len() > NAME_BYTES_MAX => (start, false),
            _ => (name, is_key),
        };
        Self { name: name.into(), is_key, is_write, bytes, times: 1.0, ..Self::default() }
    }
}

/// A user on a host. The port is left out, because a client may open a connection for each request.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientName {
    pub(crate) user: Option<Arc<str>>,
    pub(crate) address: Option<IpAddr>,
}

impl ClientName {
    /// The name of the user; empty if there is none.
    pub(crate) fn user(&self) -> &str {
        self.user.as_deref().unwrap_or_default()
    }
}

impl AccessSampler {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, halvings: AtomicU32::new(0), recent: Mutex::default() }
    }

    /// Counts a put or delete of a key. A call that is not kept takes some nanoseconds.
    pub(crate) fn wrote(&self, key: &[u8], bytes: usize) {
        self.count(|| Operation::new(key, true, true, bytes));
    }

    /// Counts a read of a key or a range, which is given as in [`RangeOptions`].
    pub(crate) fn read(&self, key: &[u8], range_end: &[u8], bytes: usize) {
        self.count(|| {
            let (name, is_key) = name(key, range_end);
            Operation::new(name, is_key, false, bytes)
        });
    }

    /// Counts an operation, which is only created if it is kept.
    pub(crate) fn count(&self, operation: impl FnOnce() -> Operation) {
        let halvings_max = self.clock.host.random().leading_zeros();
        if halvings_max < self.halvings.load(Ordering::Relaxed) {
            return;
        }
        let operation = operation();
        let mut recent = self.recent.lock();
        let now = self.clock.now();
        self.expire(&mut recent, now);
        let times = f64::from(self.halvings.load(Ordering::Relaxed)).exp2();
        recent.kept.push_back((now, halvings_max, Operation { times, ..operation }));
        while recent.kept.len() > SAMPLES_MAX {
            let halvings = self.halvings.fetch_add(1, Ordering::Relaxed) + 1;
            let times = f64::from(halvings).exp2();
            recent.kept.retain_mut(|(_, halvings_max, operation)| {
                // Operations from a busier time already count more.
                let is_kept = operation.times >= times || *halvings_max >= halvings;
                operation.times = operation.times.max(times);
                is_kept
            });
        }
    }

    /// Drops old operations. If few are left, later ones are kept with a higher probability, which doubles
    /// each second.
    fn expire(&self, recent: &mut Recent, now: Duration) {
        let oldest = now.saturating_sub(WINDOW);
        while recent.kept.front().is_some_and(|(at, ..)| *at < oldest) {
            recent.kept.pop_front();
        }
        let seconds = now.saturating_sub(recent.checked).as_secs();
        if seconds > 0 {
            recent.checked = now;
            if recent.kept.len() < SAMPLES_MAX / 4 {
                let halvings = self.halvings.load(Ordering::Relaxed);
                let fewer = u32::try_from(seconds).unwrap_or(u32::MAX);
                self.halvings.store(halvings.saturating_sub(fewer), Ordering::Relaxed);
            }
        }
    }

    /// The last operations, and the time in which they happened.
    pub(crate) fn recent(&self) -> (Vec<Operation>, Duration) {
        let now = self.clock.now();
        let mut recent = self.recent.lock();
        self.expire(&mut recent, now);
        let operations = recent.kept.iter().map(|(.., operation)| operation.clone()).collect();
        (operations, now.clamp(Duration::from_secs(1), WINDOW))
    }
}

/// Returns the key, or the longest prefix that all keys of the range have, and whether it is a key.
pub(crate) fn name<'a>(key: &'a [u8], range_end: &[u8]) -> (&'a [u8], bool) {
    match range_end {
        [] => (key, !key.is_empty()),
        // All keys from this one on.
        [0] => (&[], false),
        _ if *range_end == RangeOptions::prefix(key.to_vec()).range_end => (key, false),
        _ => (&key[..key.iter().zip(range_end).take_while(|(a, b)| a == b).count()], false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_named_by_its_common_prefix() {
        for (key, range_end, expected) in [
            ("a/b", "", ("a/b", true)),
            ("a/", "a0", ("a/", false)),
            ("a/b", "a/d", ("a/", false)),
            ("a", "z", ("", false)),
            ("\0", "\0", ("", false)),
        ] {
            let (name, is_key) = name(key.as_bytes(), range_end.as_bytes());
            assert_eq!((std::str::from_utf8(name).unwrap(), is_key), expected, "{key:?} {range_end:?}");
        }
    }

    #[test]
    fn rates_stay_correct_when_operations_are_sampled() {
        let sampler = AccessSampler::new(Clock::start(host::Host::REAL));
        for number in 0..1_000_000 {
            match number % 10 {
                0 => sampler.read(b"hot/", b"hot0", 100),
                _ => sampler.wrote(format!("key-{number}").as_bytes(), 10),
            }
        }
        let (operations, _) = sampler.recent();
        assert!((SAMPLES_MAX / 4..=SAMPLES_MAX).contains(&operations.len()), "{}", operations.len());
        let times = |name: &[u8]| -> f64 {
            operations.iter().filter(|one| one.name.starts_with(name)).map(|one| one.times).sum()
        };
        // Ten standard deviations.
        assert!((800_000.0..1_200_000.0).contains(&times(b"")), "{}", times(b""));
        assert!((50_000.0..150_000.0).contains(&times(b"hot/")), "{}", times(b"hot/"));
    }

    #[test]
    fn long_keys_are_cut_and_count_as_prefixes() {
        let sampler = AccessSampler::new(Clock::start(host::Host::REAL));
        sampler.wrote(&[b'k'; 5000], 7);
        let (operations, _) = sampler.recent();
        let expected = Operation {
            name: vec![b'k'; NAME_BYTES_MAX].into(),
            is_key: false,
            is_write: true,
            bytes: 7,
            times: 1.0,
            ..Operation::default()
        };
        assert_eq!(operations, [expected]);
    }
}
