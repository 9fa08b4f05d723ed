//! RocksDB with fast checksums, whatever the compiler flags, and compiled quickly. `build.rs` explains how.

pub mod inspect;

pub use rocksdb_upstream::*;

// It tells our build script where the source code of RocksDB is.
use librocksdb_sys as _;

/// rustc names LZ4 before RocksDB, and GNU ld does not search an archive again. So this uses both parts of LZ4 first.
#[used]
static LZ4_PARTS: fn() -> [*const (); 2] =
    || [lz4_sys::LZ4_compress_fast as *const (), lz4_sys::LZ4_compress_HC as *const ()];
