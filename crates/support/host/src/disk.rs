//! The free space of a real disk.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

/// The space that this process may still use on the disk of `path`; `None` if the file system does not tell its size.
#[must_use]
pub fn free_disk_bytes(path: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(path).ok().filter(|disk| disk.f_blocks > 0)?;
    // ext4 keeps about 2 % of its blocks, at most 4096, even from root.
    let for_root = disk.f_bfree.saturating_sub((disk.f_blocks / 40).min(4096));
    let blocks = if for_root > disk.f_bavail && has_blocks_of_root(path) { for_root } else { disk.f_bavail };
    Some(blocks.saturating_mul(disk.f_frsize))
}

/// Whether this process may use the blocks that ext4 keeps for root, also below an overlay. On other file systems, no process
/// can use the free blocks that are not available.
fn has_blocks_of_root(path: &Path) -> bool {
    rustix::process::geteuid().is_root()
        && rustix::fs::statfs(path).is_ok_and(|disk| matches!(disk.f_type, 0xef53 | 0x794c_7630))
        && fs::read_to_string("/proc/self/uid_map").ok().is_none_or(|map| maps_root_to_root(&map))
        && !rustix::fs::stat(path).is_ok_and(|file| {
            let device = format!("{}:{}", rustix::fs::major(file.st_dev), rustix::fs::minor(file.st_dev));
            RESERVED_FOR_OTHERS.contains(&device)
        })
}

static RESERVED_FOR_OTHERS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let read = |name| fs::read_to_string(Path::new("/proc/self").join(name)).unwrap_or_default();
    reserved_for_others(&read("mountinfo"), &read("status"))
});

/// The devices that keep their blocks for another user than root. `CAP_SYS_RESOURCE` overrides that.
fn reserved_for_others(mountinfo: &str, status: &str) -> Vec<String> {
    const CAP_SYS_RESOURCE: u64 = 1 << 24;
    let capabilities =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    if capabilities.is_some_and(|bits| bits & CAP_SYS_RESOURCE != 0) {
        return Vec::new();
    }
    let is_for_other = |option: &str| option.strip_prefix("resuid=").is_some_and(|user| user != "0");
    let mounts = mountinfo.lines().filter(|mount| mount.split(',').any(is_for_other));
    mounts.filter_map(|mount| mount.split(' ').nth(2).map(str::to_owned)).collect()
}

/// The root of a rootless container is an ordinary user for the disk.
fn maps_root_to_root(uid_map: &str) -> bool {
    uid_map.lines().any(|line| line.split_whitespace().take(2).eq(["0", "0"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_of_a_rootless_container_is_not_root() {
        assert!(maps_root_to_root("         0          0 4294967295\n"));
        assert!(!maps_root_to_root("0 1000 1\n1 100000 65536\n"));
    }

    /// Regression: root counted blocks as free that it could not use.
    #[test]
    fn blocks_for_another_user_count_only_with_the_capability() {
        let mounts = "1 0 8:1 / / rw - ext4 a rw\n2 1 8:2 / /b rw - ext4 b rw,resuid=7\n3 1 8:3 / /c rw - ext4 c rw,resuid=0\n";
        assert_eq!(reserved_for_others(mounts, "CapEff:\t000001fffeffffff\n"), ["8:2"]);
        assert!(reserved_for_others(mounts, "CapEff:\t000001ffffffffff\n").is_empty());
    }

    /// Regression: a file system without a size, such as ramfs, counted as full.
    #[test]
    fn a_file_system_without_a_size_is_not_full() {
        assert_eq!(free_disk_bytes(Path::new("/proc")), None);
        assert!(free_disk_bytes(Path::new(".")) > Some(0));
    }
}
