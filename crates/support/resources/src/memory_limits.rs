//! Finds out how much memory this process may use.

use std::cell::Cell;
use std::path::Path;

use crate::cgroup;

/// The memory that the kernel grants a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimits {
    /// Beyond this the process is killed. Only this limit causes refusals.
    pub max: usize,
    /// Beyond this the process is throttled. It is at most `max`, and sizes the buffers and caches.
    pub high: usize,
}

impl From<usize> for MemoryLimits {
    fn from(max: usize) -> Self {
        Self { max, high: max }
    }
}

impl MemoryLimits {
    /// The lowest limits of the cgroups of this process and their parents, or the memory of the machine.
    #[must_use]
    pub fn of_process() -> Option<Self> {
        // A lack of file descriptors must not look like a removed limit.
        let is_complete = Cell::new(true);
        let limits = lowest(|path| {
            std::fs::read_to_string(path).unwrap_or_else(|error| {
                if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM)) {
                    is_complete.set(false);
                }
                String::new()
            })
        });
        limits.filter(|_| is_complete.get())
    }
}

fn lowest(read: impl Fn(&Path) -> String) -> Option<MemoryLimits> {
    let number = |path: &Path| read(path).trim().parse::<usize>().ok();
    let field = |path: &Path, name: &str| cgroup::field(&read(path), name);
    let machine = cgroup::machine_memory(&read(cgroup::MEMINFO.as_ref()));
    let mut max = Vec::from_iter(machine);
    let mut high = Vec::new();
    let groups = read(cgroup::OWN.as_ref());
    for dir in cgroup::dirs(&groups, "") {
        max.extend(number(&dir.join("memory.max")));
        high.extend(number(&dir.join("memory.high")));
    }
    let dirs = || cgroup::dirs(&groups, "memory");
    max.extend(dirs().filter_map(|dir| number(&dir.join("memory.limit_in_bytes"))));
    // This includes the parents that a container does not see.
    max.extend(dirs().find_map(|dir| field(&dir.join("memory.stat"), "hierarchical_memory_limit")));
    let max = max.into_iter().min()?;
    Some(MemoryLimits { max, high: high.into_iter().fold(max, usize::min) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_counts_in_both_versions_of_cgroups() {
        for (groups, file, text, expected) in [
            ("0::/\n", "memory.max", "500\n", 500),
            ("0::/\n", "memory.max", "max\n", 8192),
            ("0::/a/b:c\n", "a/b:c/memory.high", "500\n", 500),
            ("0::/a/b\n", "a/memory.max", "500\n", 500),
            ("0::/a/b\n", "other/memory.max", "500\n", 8192),
            ("5:cpu:/\n4:memory:/docker/a\n", "memory/memory.limit_in_bytes", "500\n", 500),
            ("4:memory:/task/a\n", "memory/memory.stat", "rss 7\nhierarchical_memory_limit 500\n", 500),
            ("4:memory:/a\n", "memory/a/memory.limit_in_bytes", "9223372036854771712\n", 8192),
        ] {
            let read = |path: &Path| match path.to_str().unwrap() {
                "/proc/meminfo" => "MemTotal:  8 kB\nMemFree:  1 kB\n",
                "/proc/self/cgroup" => groups,
                _ if path == Path::new("/sys/fs/cgroup").join(file) => text,
                _ => "",
            };
            let max = if file.ends_with("high") { 8192 } else { expected };
            assert_eq!(
                lowest(|path| read(path).to_owned()),
                Some(MemoryLimits { max, high: expected }),
                "{groups} {file}"
            );
        }
        assert_eq!(lowest(|_| String::new()), None);
    }
}
