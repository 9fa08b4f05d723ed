//! Flushes and compactions pass their files to the disk in pieces, one after the other. A sync of a log then waits for one
//! piece at most.
//!
//! With pieces of 128 KiB, puts wait half as long as with a mebibyte. In return, a defragmentation takes 1.6 times as long
//! on a volume whose writes take 1 ms, and 2.4 times at 4 ms. A larger value is written at once, which keeps the throughput
//! of large puts.

use std::path::Path;

/// RocksDB starts each piece with `sync_file_range`.
const SMALL_PIECES: &str = "writable_file_max_buffer_size=128K;bytes_per_sync=64K;strict_bytes_per_sync=true";
/// Without that call, each piece costs a whole `fdatasync`.
const LARGE_PIECES: &str = "bytes_per_sync=2M;strict_bytes_per_sync=true";

/// The options for a database in this directory, which need not exist yet.
#[must_use]
pub fn paced_writes(dir: &Path) -> &'static str {
    if has_range_syncs(dir) { SMALL_PIECES } else { LARGE_PIECES }
}

/// Whether RocksDB uses `sync_file_range` there. It does not on ZFS, which ignores the call, nor if the kernel lacks it.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the standard library has neither call")]
fn has_range_syncs(dir: &Path) -> bool {
    use std::os::fd::AsRawFd as _;

    const ZFS_MAGIC: i128 = 0x2fc1_2fc1;
    let existing = dir.ancestors().chain([Path::new(".")]).find_map(|dir| std::fs::File::open(dir).ok());
    let Some(dir) = existing else { return false };
    // SAFETY: The descriptor is open, and zeros are a valid `statfs`. Without flags, `sync_file_range` does nothing.
    unsafe {
        let mut about: libc::statfs = std::mem::zeroed();
        let is_zfs =
            libc::fstatfs(dir.as_raw_fd(), &raw mut about) == 0 && i128::from(about.f_type) == ZFS_MAGIC;
        !is_zfs && libc::sync_file_range(dir.as_raw_fd(), 0, 0, 0) == 0
    }
}

#[cfg(not(target_os = "linux"))]
fn has_range_syncs(_: &Path) -> bool {
    false
}
