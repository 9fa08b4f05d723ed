//! RocksDB with fast checksums, whatever the compiler flags, and compiled quickly. `build.rs` explains how.

pub mod inspect;
#[cfg(has_sources)]
mod retrying_env;

pub use rocksdb_upstream::*;

// It tells our build script where the source code of RocksDB is.
use librocksdb_sys as _;

/// rustc names LZ4 before RocksDB, and GNU ld does not search an archive again. So this uses both parts of LZ4 first.
#[used]
static LZ4_PARTS: fn() -> [*const (); 2] =
    || [lz4_sys::LZ4_compress_fast as *const (), lz4_sys::LZ4_compress_HC as *const ()];

/// Makes each open of a file wait this long for a free descriptor. A prebuilt RocksDB does not wait, because its C++
/// interface may differ from our headers.
#[doc(hidden)]
#[cfg_attr(not(has_sources), expect(unused_variables, reason = "the function does nothing"))]
pub fn wait_for_descriptors(options: &mut Options, timeout: std::time::Duration) {
    #[cfg(has_sources)]
    options.set_env(&retrying_env::get(timeout));
}

/// Options with which flushes and compactions pass their files to the disk in pieces of 128 KiB, one after the other. A
/// sync of a log then waits for one piece. A larger value is written at once, which keeps the throughput of large puts.
/// Without the patches of `build.rs`, so is the last MiB of each file.
#[doc(hidden)]
pub const PACED_WRITES: &str =
    "writable_file_max_buffer_size=128K;bytes_per_sync=64K;strict_bytes_per_sync=true";
