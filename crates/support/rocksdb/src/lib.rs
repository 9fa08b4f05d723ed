//! RocksDB with fast checksums, whatever the compiler flags, and compiled quickly. `build.rs` explains how.

pub mod inspect;

pub use rocksdb_upstream::*;

// They tell our build script where the source code of RocksDB and the headers of LZ4 are.
use {librocksdb_sys as _, lz4_sys as _};
