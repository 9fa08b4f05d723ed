//! The free space of a real disk.

use std::fs;
use std::path::Path;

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

    /// Regression: a file system without a size, such as ramfs, counted as full.
    #[test]
    fn a_file_system_without_a_size_is_not_full() {
        assert_eq!(free_disk_bytes(Path::new("/proc")), None);
        assert!(free_disk_bytes(Path::new(".")) > Some(0));
    }
}
