//! Finds out how much memory this process may use.

use std::path::Path;

/// The lowest limit of the cgroups of this process and their parents, or the memory of the machine.
#[doc(hidden)]
#[must_use]
pub fn of_process() -> Option<usize> {
    lowest(|path| std::fs::read_to_string(path).unwrap_or_default())
}

fn lowest(read: impl Fn(&Path) -> String) -> Option<usize> {
    let (machine, groups) = (read("/proc/meminfo".as_ref()), read("/proc/self/cgroup".as_ref()));
    let kib = machine.split_whitespace().skip_while(|word| *word != "MemTotal:").nth(1);
    let mut limits = vec![kib.and_then(|kib| kib.parse::<usize>().ok()?.checked_mul(1024))];
    for (controllers, group) in groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/")) {
        let (mount, files) = match controllers {
            "" => ("/sys/fs/cgroup", ["memory.max", "memory.high"].as_slice()),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", ["memory.limit_in_bytes"].as_slice())
            }
            _ => continue,
        };
        // In a container, the mount itself may be the group.
        for dir in Path::new(group).ancestors().map(|group| Path::new(mount).join(group)) {
            limits.extend(files.iter().map(|file| read(&dir.join(file)).trim().parse().ok()));
        }
    }
    limits.into_iter().flatten().min()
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
            ("4:memory:/a\n", "memory/a/memory.limit_in_bytes", "9223372036854771712\n", 8192),
        ] {
            let read = |path: &Path| match path.to_str().unwrap() {
                "/proc/meminfo" => "MemTotal:  8 kB\nMemFree:  1 kB\n",
                "/proc/self/cgroup" => groups,
                _ if path == Path::new("/sys/fs/cgroup").join(file) => text,
                _ => "",
            };
            assert_eq!(lowest(|path| read(path).to_owned()), Some(expected), "{groups} {file}");
        }
        assert_eq!(lowest(|_| String::new()), None);
    }
}
