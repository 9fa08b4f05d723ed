//! RocksDB with fast checksums, whatever the compiler flags, and compiled quickly. `build.rs` explains how.

pub mod inspect;
mod paced_writes;
#[cfg(has_sources)]
mod retrying_env;

pub use paced_writes::paced_writes;
pub use rocksdb_upstream::*;

// It tells our build script where the source code of RocksDB is.
use librocksdb_sys as _;

/// rustc names LZ4 before RocksDB, and GNU ld does not search an archive again. So this uses both parts of LZ4 first.
#[used]
static LZ4_PARTS: fn() -> [*const (); 2] =
    || [lz4_sys::LZ4_compress_fast as *const (), lz4_sys::LZ4_compress_HC as *const ()];

/// Makes each open of a file wait this long for a free descriptor. A prebuilt RocksDB does not wait, because its C++
/// interface may differ from our headers. Each database passes here, so this also logs what such a library lacks.
#[cfg_attr(not(has_sources), expect(unused_variables, reason = "the function only logs"))]
pub fn wait_for_descriptors(options: &mut Options, timeout: std::time::Duration) {
    #[cfg(has_sources)]
    options.set_env(&retrying_env::get(timeout));
    static WARNING: std::sync::Once = std::sync::Once::new();
    if cfg!(not(has_sources)) {
        WARNING.call_once(|| {
            tracing::warn!(
                "this binary links a prebuilt RocksDB: each compaction rewrites most of a store of over 2.5 GB, syncs of the \
                 log wait longer for flushes, and a lack of file descriptors stops the store; to avoid that, build it with \
                 ROCKSDB_LIB_DIR=none"
            );
        });
    }
}

/// The options of a `get` that fails instead of waiting for the disk. It reads the memtables and the block cache. It also
/// reads the page cache of open files, unless the file system lacks `RWF_NOWAIT` or RocksDB is prebuilt.
///
/// The database needs the file system that [`wait_for_descriptors`] sets.
#[must_use]
pub fn without_waiting() -> ReadOptions {
    let mut options = ReadOptions::default();
    if cfg!(has_sources) {
        // Any timeout has that meaning for `page_cache_file.h`, and for our patch of the cache of open files.
        options.set_io_timeout(1);
    } else {
        options.set_read_tier(ReadTier::BlockCache);
    }
    options
}
