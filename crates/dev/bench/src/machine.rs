//! The effect of the machine on a measurement: how long it paused, and how fast it is.
//!
//! A virtual machine shares its processors with others, so a slow response or round may not be the server's
//! fault.

use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use crate::server::now;

/// How often the thread of [`Pauses`] wakes up.
const BEAT: Duration = Duration::from_millis(5);

/// A thread that measures how late it wakes up.
#[derive(Debug)]
pub(crate) struct Pauses {
    /// Dropping this ends the thread.
    _running: Sender<()>,
    longest_micros: Arc<AtomicU64>,
}

impl Pauses {
    /// Starts the thread.
    pub(crate) fn watch() -> Self {
        let (running, ended) = channel();
        let longest_micros = Arc::new(AtomicU64::new(0));
        let longest = Arc::clone(&longest_micros);
        thread::spawn(move || {
            loop {
                let begun = now();
                if ended.recv_timeout(BEAT) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
                let late = begun.elapsed().saturating_sub(BEAT);
                longest.fetch_max(u64::try_from(late.as_micros()).unwrap_or(u64::MAX), Relaxed);
            }
        });
        Self { _running: running, longest_micros }
    }

    /// The longest pause of the machine so far.
    pub(crate) fn longest(&self) -> Duration {
        Duration::from_micros(self.longest_micros.load(Relaxed))
    }
}

/// The time that this machine needs for a fixed piece of work: reads from memory, each of which depends on
/// the previous one.
pub(crate) fn pace() -> Duration {
    const WORDS: usize = 1 << 20;
    const STEPS: usize = 4 << 20;
    // A cycle through all words, in an order that processors cannot predict.
    let next = |at: usize| (at.wrapping_mul(1_664_525).wrapping_add(1_013_904_223)) % WORDS;
    let mut memory = vec![0_u32; WORDS];
    for (at, word) in memory.iter_mut().enumerate() {
        *word = u32::try_from(next(at)).unwrap_or_default();
    }
    let begun = now();
    let mut at = 0;
    for _ in 0..STEPS {
        at = memory[at] as usize;
    }
    black_box(at);
    begun.elapsed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pace_and_pauses_are_measured() {
        let pauses = Pauses::watch();
        assert!(pace() > Duration::ZERO);
        assert!(pauses.longest() < Duration::from_secs(60));
    }
}
