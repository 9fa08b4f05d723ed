//! The buckets and the hash of an etcd snapshot, for the other crates of etcd-rs.
//!
//! A snapshot is a database file of `etcd-rs-boltdb`, followed by its SHA-256. This crate has the parts that need no
//! cluster, so `etcd-rs-db` can use it. `etcd-rs-datadir` describes the buckets, and adds members, alarms and quotas.

pub mod buckets;
mod error;
mod export;
mod hash;
mod import;
mod key_bucket;

pub use self::{
    error::{Error, Result},
    export::{
        ClusterRecords, STORAGE_VERSION, SortedRecords, Written, each_in_table, write, write_for_etcd,
        write_with_hash,
    },
    hash::{HASH_BYTES, HashingSink, check_hash, has_hash},
    import::{compactions, each_in_bucket},
};
