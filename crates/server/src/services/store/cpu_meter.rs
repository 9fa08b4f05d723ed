//! Adds up how long the threads of this process have run, and how long they have waited for a core.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;

/// Nanoseconds of running and of waiting.
pub(crate) type Times = [u64; 2];

/// The kernel forgets the wait of a thread that ends, so the totals grow by the differences of each thread.
#[derive(Debug, Default)]
pub(crate) struct CpuMeter {
    threads: BTreeMap<OsString, Times>,
    totals: Times,
}

impl CpuMeter {
    /// `None` without Linux's scheduler statistics.
    pub(crate) fn read(&mut self) -> Option<Times> {
        let threads = fs::read_dir("/proc/self/task").ok()?.flatten().filter_map(|thread| {
            let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            let mut numbers = text.split(' ').map(|number| number.parse().ok());
            Some((thread.file_name(), [numbers.next()??, numbers.next()??]))
        });
        self.update(threads.collect())
    }

    fn update(&mut self, threads: BTreeMap<OsString, Times>) -> Option<Times> {
        // Some kernels have the file, but count nothing.
        threads.values().find(|[running, _]| *running > 0)?;
        for (id, now) in &threads {
            let before = self.threads.get(id).copied().unwrap_or_default();
            self.totals = [0, 1].map(|at| self.totals[at] + now[at].saturating_sub(before[at]));
        }
        self.threads = threads;
        Some(self.totals)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_totals_keep_the_times_of_ended_threads() {
        let mut meter = CpuMeter::default();
        let mut update = |threads: &[(&str, Times)]| {
            meter.update(threads.iter().map(|(id, times)| (id.into(), *times)).collect())
        };
        assert_eq!(update(&[("1", [0, 0])]), None);
        assert_eq!(update(&[("1", [1, 10]), ("2", [2, 20])]), Some([3, 30]));
        assert_eq!(update(&[]), None);
        assert_eq!(update(&[("1", [2, 20]), ("3", [4, 40])]), Some([8, 80]));
    }
}
