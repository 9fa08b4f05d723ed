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

use anyhow::Result;
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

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

/// Gives servers half of the cores, and this thread and its new processes the other half, until this is dropped.
#[derive(Debug)]
pub(crate) struct SeparateCores {
    all: CpuSet,
}

impl SeparateCores {
    /// With one core, this changes nothing.
    pub(crate) fn from(servers: &[u32]) -> Result<Self> {
        let all = sched_getaffinity(None)?;
        let cores: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|core| all.is_set(*core)).collect();
        let [theirs, ours] = [&cores[..cores.len().div_ceil(2)], &cores[cores.len() / 2..]].map(|cores| {
            let mut set = CpuSet::new();
            cores.iter().for_each(|core| set.set(*core));
            set
        });
        let threads = servers.iter().map(|server| std::fs::read_dir(format!("/proc/{server}/task")));
        for thread in threads.collect::<Result<Vec<_>, _>>()?.into_iter().flatten() {
            let id = thread?.file_name().to_string_lossy().parse()?;
            match sched_setaffinity(Pid::from_raw(id), &theirs) {
                // The thread has ended.
                Err(rustix::io::Errno::SRCH) => {}
                result => result?,
            }
        }
        sched_setaffinity(None, &ours)?;
        Ok(Self { all })
    }
}

impl Drop for SeparateCores {
    fn drop(&mut self) {
        // This fails only if cores were taken from the process meanwhile.
        sched_setaffinity(None, &self.all).unwrap_or_default();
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
