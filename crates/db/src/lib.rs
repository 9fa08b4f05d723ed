//! etcd's data model in a process: durable transactions, revisions, watches and leases.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> etcd_rs_db::Result<()> {
//! let db = etcd_rs_db::Db::in_memory().await?;
//! let mut events = db.watch("job/").prefix().await?;
//! db.transact(|txn| if txn.get("job/1")?.is_none() { txn.put("job/1", "new") } else { Ok(()) }).await?;
//! assert_eq!(events.recv().await?.kv.value, "new");
//! # Ok(())
//! # }
//! ```
//!
//! | to | use |
//! |---|---|
//! | store the data in a directory, and limit its history | [`Db::builder`], [`DbBuilder::history_bytes`] |
//! | read | [`Db::get`], [`Db::range`]; [`Db::scan`] for a large range |
//! | write several keys atomically | [`Db::transact`] |
//! | delete | [`Db::delete`], [`Db::delete_range`] |
//! | follow changes | [`Db::watch`] |
//! | let keys expire | [`Db::grant`], [`Txn::put_leased`], [`Db::keep_alive`] |
//!
//! One thread owns the keyspace of `etcd-rs-mvcc`, the leases of `etcd-rs-lease` and the hub of `etcd-rs-watch`. It runs
//! all waiting transactions, and syncs their changes to a journal at once. Only then do readers, watchers and callers
//! see them. Reads run on tokio's threads for blocking work, and do not wait for that thread.
//!
#![doc = include_str!("../GUIDE.md")]

mod db;
#[cfg(feature = "rocksdb")]
mod disk;
mod error;
#[cfg(all(feature = "rocksdb", any(test, feature = "fuzzing")))]
#[doc(hidden)]
pub mod fuzzing;
mod lease_keeper;
mod range_scan;
mod retention;
#[cfg(feature = "rocksdb")]
mod snapshot_file;
mod status;
mod storage;
#[cfg(test)]
#[cfg(feature = "rocksdb")]
mod tests;
mod txn;
mod watcher;
mod writer;

pub use db::{Db, DbBuilder, Listing};
pub use error::{Error, Result};
pub use lease_keeper::LeaseKeeper;
pub use mvcc::{ChangeKind, KeyValue, LeaseId, Order, RangeOptions, Target};
pub use range_scan::RangeScan;
pub use status::Status;
pub use txn::Txn;
pub use watcher::{Event, RevisionEvents, RevisionStream, WatchBuilder, Watcher};

#[cfg(all(doctest, feature = "rocksdb"))]
#[doc = include_str!("../README.md")]
struct Readme;
