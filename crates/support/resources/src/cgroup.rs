//! Finds the cgroups of this process, and reads their statistics.

use std::path::{Path, PathBuf};

/// Lists the cgroups of this process.
pub const OWN: &str = "/proc/self/cgroup";
/// Has the memory of the machine.
pub const MEMINFO: &str = "/proc/meminfo";

/// The directories of a group in the text of [`OWN`] and of its parents, innermost first. The `controller` is empty for
/// cgroup v2. In a container, the mount itself may be the group.
pub fn dirs<'a>(groups: &'a str, controller: &'a str) -> impl Iterator<Item = PathBuf> + 'a {
    let groups = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
    groups
        .filter(move |(controllers, _)| controllers.split(',').any(|name| name == controller))
        .flat_map(|(_, group)| Path::new(group).ancestors())
        .map(move |group| Path::new("/sys/fs/cgroup").join(controller).join(group))
}

/// The number that follows `name`.
pub fn field(text: &str, name: &str) -> Option<usize> {
    text.split_whitespace().skip_while(|word| *word != name).nth(1)?.parse().ok()
}

/// The memory of the machine, from the text of [`MEMINFO`].
pub fn machine_memory(meminfo: &str) -> Option<usize> {
    field(meminfo, "MemTotal:")?.checked_mul(1024)
}

/// For each group: in how many scheduler periods it was throttled, and in how many it ran under a CPU limit.
pub fn throttling(read: impl Fn(&Path) -> Option<String>) -> Vec<[usize; 2]> {
    let groups = read(OWN.as_ref()).unwrap_or_default();
    let stats = dirs(&groups, "").chain(dirs(&groups, "cpu")).filter_map(|dir| read(&dir.join("cpu.stat")));
    stats.map(|stat| ["nr_throttled", "nr_periods"].map(|name| field(&stat, name).unwrap_or(0))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttling_is_found_in_both_versions_of_cgroups() {
        for (groups, dir, is_found) in [
            ("0::/a/b\n", "a/b", true),
            ("0::/a/b\n", "a", true),
            ("0::/a/b\n", "other", false),
            ("3:cpu,cpuacct:/docker/a\n", "cpu", true),
            ("3:cpuset:/a\n", "cpu/a", false),
        ] {
            let stat = Path::new("/sys/fs/cgroup").join(dir).join("cpu.stat");
            let read = |path: &Path| match path.to_str() {
                Some(OWN) => Some(groups.to_owned()),
                _ => (path == stat).then(|| "nr_periods 9\nnr_throttled 4\n".to_owned()),
            };
            assert_eq!(throttling(read), Vec::from_iter(is_found.then_some([4, 9])), "{groups} {dir}");
        }
    }
}
