//! Sizes all thread pools of a process, by its cores, its memory and its task limit.
//!
//! The figures apply to a member. The proxies and the tools have a subset of its pools.

use std::path::Path;
use std::sync::OnceLock;

use crate::{MemoryLimits, cgroup};

/// A member has one thread for its log and one for its state, so more cores would gain little. The bound also protects
/// against task limits that a container cannot see, such as its pod's limit.
const CORES_MAX: usize = 16;
/// The allocator keeps free memory for each thread. A member sets aside a sixteenth of its memory for that.
const BYTES_PER_CORE: usize = 64 << 20;
/// A runtime worker, four readers, and half a thread each for passwords and RocksDB.
const THREADS_PER_CORE: usize = 6;
/// The threads outside the blocking pool whose number is fixed: 22 for the member's workers and RocksDB, 8 that read
/// for watchers, and 8 that read their previous values in parallel.
const FIXED_THREADS: usize = 38;
/// The threads of the blocking pool that no range and no snapshot takes. They read the Raft log, among other work.
const SPARE_THREADS: usize = 12;
/// With these, all snapshots and 16 cores, the threads that exist or wait for clients stay below 100.
const LISTS_MAX: usize = 48;
const LISTS_MIN: usize = 2;

static OF_PROCESS: OnceLock<ThreadBudget> = OnceLock::new();

/// The sizes of the thread pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ThreadBudget {
    /// The cores to use. Each pool for computation is a multiple or a fraction of this.
    pub cores: usize,
    /// How many large ranges are streamed at once. Each blocks a thread until its client has read it.
    pub lists: usize,
    /// The limit for the threads of the process and of its neighbours in the cgroup.
    pub task_limit: Option<usize>,
}

impl ThreadBudget {
    /// How many snapshots are sent at once. Each blocks a thread until its client has read it.
    pub const SNAPSHOTS: usize = 4;

    /// The budget for this number of available cores, bytes of memory and tasks.
    #[must_use]
    pub fn new(cores: usize, memory_limit: Option<usize>, task_limit: Option<usize>) -> Self {
        let tasks =
            task_limit.unwrap_or(usize::MAX).saturating_sub(FIXED_THREADS + SPARE_THREADS + Self::SNAPSHOTS);
        let by_memory = memory_limit.unwrap_or(usize::MAX) / BYTES_PER_CORE;
        // The cores get at most half of the tasks, and the lists get the rest.
        let cores = cores.min(by_memory.min(tasks / 2 / THREADS_PER_CORE).clamp(2, CORES_MAX)).max(1);
        let lists = tasks.saturating_sub(THREADS_PER_CORE * cores.max(2)).clamp(LISTS_MIN, LISTS_MAX);
        Self { cores, lists, task_limit }
    }

    /// The budget of this process. It never changes.
    #[must_use]
    pub fn of_process() -> Self {
        Self::of_process_within(None)
    }

    /// Like [`of_process`](Self::of_process). In the first call of either, `memory_limit` replaces the kernel's limit.
    pub fn of_process_within(memory_limit: Option<usize>) -> Self {
        *OF_PROCESS.get_or_init(|| {
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            let memory_limit = memory_limit.or_else(|| Some(MemoryLimits::of_process()?.high));
            Self::new(cores, memory_limit, task_limit(|path| std::fs::read_to_string(path).ok()))
        })
    }

    /// The threads that read for medium responses. Large responses have as many. One connection gets half of them, so
    /// it can use all cores.
    #[must_use]
    pub fn readers(self) -> usize {
        2 * self.cores.max(2)
    }

    /// The size of tokio's pool for blocking work.
    #[must_use]
    pub fn blocking(self) -> usize {
        2 * self.readers() + self.lists + Self::SNAPSHOTS + SPARE_THREADS
    }

    /// The threads of a member whose pools are all full.
    #[must_use]
    pub fn total(self) -> usize {
        FIXED_THREADS + 2 * self.cores.max(2) + self.blocking()
    }
}

/// The lowest `pids.max` of the cgroups of this process and their parents.
fn task_limit(read: impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let groups = read(cgroup::OWN.as_ref())?;
    let dirs = cgroup::dirs(&groups, "").chain(cgroup::dirs(&groups, "pids"));
    dirs.filter_map(|dir| read(&dir.join("pids.max"))?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Regression: each pool grew with the cores, so a small member on a large host was killed for memory.
    #[test]
    fn memory_limits_the_cores() {
        for available in 1..=256 {
            let cores = |mib: usize| ThreadBudget::new(available, Some(mib * MIB), None).cores;
            assert_eq!([32, 128, 256, 1024, 1 << 20].map(cores), [2, 2, 4, 16, 16].map(|n| available.min(n)));
            assert_eq!(ThreadBudget::new(available, None, None).cores, available.min(16));
        }
    }

    /// Regression: a member started more threads than `pids.max` allowed.
    #[test]
    fn full_pools_fit_into_any_task_limit_from_68() {
        for available in 1..=256 {
            for tasks in 0..300 {
                let budget = ThreadBudget::new(available, None, Some(tasks));
                assert!(budget.total() <= tasks.max(68), "{available} cores: {budget:?}");
                assert!(budget.cores >= available.min(2) && budget.lists >= 2, "{budget:?}");
            }
            let ample = ThreadBudget::new(available, None, Some(256));
            assert_eq!((ample.cores, ample.lists), (available.min(16), LISTS_MAX));
        }
    }

    #[test]
    fn the_lowest_task_limit_counts_in_both_versions_of_cgroups() {
        for (groups, files, expected) in [
            ("0::/\n", [("pids.max", "100\n"), ("other/pids.max", "5\n")], Some(100)),
            ("0::/a/b\n", [("a/b/pids.max", "max\n"), ("a/pids.max", "100\n")], Some(100)),
            ("0::/a/b\n", [("a/b/pids.max", "200\n"), ("a/pids.max", "100\n")], Some(100)),
            ("3:pids:/a\n0::/\n", [("pids/a/pids.max", "100\n"), ("a/pids.max", "5\n")], Some(100)),
            ("0::/a\n", [("a/pids.max", "max\n"), ("b/pids.max", "5\n")], None),
        ] {
            let read = |path: &Path| match path.strip_prefix("/sys/fs/cgroup") {
                Ok(name) => files.iter().find(|file| name == Path::new(file.0)).map(|file| file.1.to_owned()),
                Err(_) => Some(groups.to_owned()),
            };
            assert_eq!(task_limit(read), expected, "{groups} {files:?}");
        }
    }
}
