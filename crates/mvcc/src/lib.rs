//! etcd's multi-version key-value store as a library.
//!
//! ```
//! use etcd_rs_mvcc::{Error, LeaseId, RangeOptions, Store};
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//! #   let dir = tempfile::tempdir()?;
//! #   std::env::set_current_dir(&dir)?;
//!     let mut store = Store::open_dir("colors")?;
//!     let reader = store.reader();
//!
//!     // Write. The changes of a request share one revision.
//!     let mut txn = store.write();
//!     txn.put("color/apple".into(), "green".into(), LeaseId::NONE)?;
//!     let first = txn.commit()?.revision;
//!     let mut txn = store.write();
//!     txn.put("color/apple".into(), "red".into(), LeaseId::NONE)?;
//!     txn.put("color/plum".into(), "blue".into(), LeaseId::NONE)?;
//!     let second = txn.commit()?.revision;
//!
//!     // Read at the current revision, and at an old one.
//!     assert_eq!(reader.get("color/apple")?.unwrap().value, "red");
//!     let before = RangeOptions::prefix("color/").revision(first);
//!     assert_eq!(reader.range(&before)?.key_values()?[0].value, "green");
//!
//!     // Follow the changes, in batches of at most 100 revisions and about 1 MiB.
//!     let mut next = first;
//!     while next <= reader.revision() {
//!         for request in reader.changes(next, 100, 1 << 20)? {
//!             for change in &request.changes {
//!                 let kv = change.key_value()?;
//!                 println!("{}: {:?} {:?} = {:?}", request.main, change.kind, kv.key, kv.value);
//!             }
//!             next = request.main + 1;
//!         }
//!     }
//!
//!     // Delete the history before the second revision.
//!     store.compact(second)?;
//!     assert!(matches!(reader.range(&before), Err(Error::Compacted)));
//!
//!     // Only a flush makes the commits durable.
//!     store.flush()?;
//!     Ok(())
//! }
//! ```
//!
//! A store maps keys to values and keeps their history. Every request that changes something gets the next
//! *revision*. A read can ask for the state at an old revision, or for all changes since one, until a
//! *compaction* deletes older history. The crate contains no raft, gRPC or clock: the embedding program
//! orders the requests, and a lease is only a number stored with a key.
//!
//! | to | use |
//! |---|---|
//! | keep the data in memory | [`Store::open`] with a [`MemBackend`](backend::MemBackend); `default-features = false` omits RocksDB |
//! | commit several revisions at once | [`WriteTxn::end_request`] |
//! | get new changes without polling | the [`Commit`] that [`WriteTxn::commit`] returns |
//! | read from other threads | clones of the [`Reader`] |
//! | read a large range | [`Reader::stream`] |
//!
//! # Atomicity and durability
//!
//! [`WriteTxn::commit`] makes all its changes visible atomically. After a crash the store is in the state
//! after some commit: the last one, or an earlier one. Only changes that were
//! [flushed](Store::flush) are certain to survive. A flush writes files, so do not flush on every
//! commit. A program with a log of requests applies again the requests that the state lacks. A program
//! without one should use the crate `etcd-rs-db`, whose transactions are durable on return.
//!
//! All calls run on the caller's thread and may block on disk I/O; async code should call them where blocking
//! is allowed.
//!
//! # How it works
//!
//! One tree in memory indexes the live keys (`tree.rs`): it maps each key to its revisions, version, lease
//! and value size. The tree is copy-on-write, so a [`Reader`] takes its root and needs no lock. Each node
//! counts the keys and bytes below it, so measuring a range costs as much as finding a key. Old versions are
//! only on disk, in two tables of the [`backend`]:
//!
//! ```text
//!            put a=x            rev    revision        -> superseded revision, KeyValue message
//!  Store ──► WriteTxn ──► tx ──►
//!               │               index  (key, revision) -> metadata without the value
//!               └──► tree ──► view ──► Reader
//! ```
//!
//! `rev` is sorted by revision, `index` by key. A reader takes keys from the tree, or from `index` for old
//! revisions, and values from `rev`. Each commit writes both tables in one batch, together with whatever the
//! embedding program adds through [`WriteTxn::tx`]. `rev` only grows at its end. It stores messages in their
//! wire encoding, so ranges and watches forward them without decoding.
//!
//! - [`Store::open`] reads the newest `index` entry of each key and builds the tree bottom-up.
//! - [`Compaction`] deletes in chunks, on any thread, concurrently with the writer; `compaction.rs` explains
//!   why that is safe.
//! - [`Reader::hash_kv`] returns the same hash as etcd's HashKV for the same history.
//!
//! If a compaction deletes history during a read, the read fails with [`Error::Compacted`]; it never returns
//! an incomplete result.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod bulk_delete;
mod commit;
mod compaction;
mod counts;
mod error;
mod exchange;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod hash;
mod history;
mod history_size;
mod index_entry;
mod key_value;
mod list;
mod memory;
mod meta;
mod options;
mod pins;
mod preview;
mod range;
mod read;
mod recent_deletes;
mod record;
mod restore;
mod revision;
mod space;
mod store;
mod stream;
mod sync;
mod tree;
mod usage;
mod value_cache;
mod view;
mod write;

/// The messages and ids of this crate's API.
pub use api::{LeaseId, mvccpb::KeyValue};
/// The engines that store the data.
pub use backend;
#[doc(hidden)]
pub use bulk_delete::BulkDelete;
pub use commit::{Change, ChangeKind, Changes, Commit};
pub use compaction::Compaction;
pub use error::{Error, Result};
pub use exchange::{Export, ExportSizes, Import, Imported, raise_revision};
pub use hash::KvHash;
#[doc(hidden)]
pub use history_size::HistorySize;
pub use list::List;
pub use options::{KeyMeta, Order, RangeOptions, RangeResult, Target};
pub use preview::Preview;
pub use read::{ReadTxn, Reader};
pub use revision::Revision;
pub use space::{HistoryGrowth, KeySpace, SpaceCursor};
pub use store::Store;
pub use stream::{Chunk, RangeStream};
pub use usage::{Child, Usage, end_of_level};
pub use value_cache::CacheStats;
pub use write::{Deleted, WriteTxn, check_size};
