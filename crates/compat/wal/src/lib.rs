//! A reader of etcd's write-ahead log, in which a member stores its raft log.
//!
//! A log is a directory of segment files. Each is a sequence of records: metadata that identifies the log's
//! owner, entries, the hard state (term, vote and commit index), snapshot markers, and checksums that link
//! one segment to the next.
//!
//! - [`Reader`] iterates over the records of a log, or of its tail, and verifies every checksum.
//! - [`Log`] iterates over the committed entries; a follower's log may also have entries that another leader
//!   has replaced.
//!
//! ```
//! use etcd_rs_wal::{Log, Reader, Record};
//!
//! fn show(dir: &std::path::Path) -> etcd_rs_wal::Result<()> {
//!     let mut log = Log::new(Reader::open(dir, 1)?, 0);
//!     while let Some(entry) = log.next_committed()? {
//!         println!("{} in term {}: {} bytes", entry.index, entry.term, entry.data.len());
//!     }
//!     Ok(())
//! }
//! # assert!(show(std::path::Path::new("/nowhere")).is_err());
//! ```
//!
//! # Torn writes
//!
//! If a member is killed during a write, the log's last record may be incomplete. Like etcd, this crate
//! ignores the last record of the last segment if the file ends within it, or if one of its sectors is still
//! all zeros. Unlike etcd, it does not do so if later records show that the record was synced.
//! Any other damage is an [`Error`], and nothing after it is read.
//!
//! # Limits
//!
//! The crate does not write or lock any file, so do not read the log of a running etcd.

mod error;
mod frame;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod log;
mod reader;
mod record;
mod segment;

pub use error::{Error, Place, Result};
pub use log::Log;
pub use reader::Reader;
pub use record::{ConfState, Entry, EntryKind, HardState, Record, Snapshot};
