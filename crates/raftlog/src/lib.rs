//! A replicated log for custom state machines, based on [openraft] and [RocksDB].
//!
//! Implement an [`Application`], which applies entries to your state. Open a [`Node`] with it and
//! [propose](Node::propose) entries. Once a majority has an entry on disk, [`Application::apply`] is called
//! with it on every member, in the same order.
//!
//! ```
//! use raftlog::{Application, ApplicationError, Applied, Config, Entry, Node};
//!
//! /// Adds up numbers.
//! #[derive(Default)]
//! struct Sum {
//!     total: u64,
//!     applied: Applied,
//! }
//!
//! impl Application for Sum {
//!     fn applied(&self) -> Applied {
//!         self.applied.clone()
//!     }
//!
//!     fn apply(&mut self, batch: &[Entry]) -> Result<(), ApplicationError> {
//!         for entry in batch {
//!             if !entry.data.is_empty() {
//!                 self.total += u64::from_be_bytes(entry.data[..].try_into()?);
//!             }
//!             self.applied.advance(entry);
//!         }
//!         println!("the sum is {}", self.total);
//!         Ok(())
//!     }
//!
//!     /// The sum is only in memory, so it does not survive a crash; the log contains all entries.
//!     fn flush(&mut self) -> Result<Applied, ApplicationError> {
//!         Ok(Applied::default())
//!     }
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! let dir = tempfile::tempdir()?;
//! let node = Node::open(Config::single(1, 1, dir.path()), Sum::default()).await?;
//! let mut leadership = node.leadership();
//! leadership.wait_for(|leadership| leadership.is_leader).await?;
//! let proposals: Vec<_> = (1..=10u64).map(|n| node.propose(n.to_be_bytes().to_vec().into())).collect();
//! for proposal in proposals {
//!     proposal.await?;
//! }
//! node.shutdown().await?;
//! # Ok(())
//! # })
//! # }
//! ```
//!
//! # How it works
//!
//! ```text
//! propose ─> openraft ─append─> log store ─> queue ─> writer ─> RocksDB: one synced batch for all that waits
//!               │                                       │
//!               │<──────────── durable ─────────────────┘
//!               └─committed─> queue ─> apply thread ─> Application: one batch for all that waits
//! ```
//!
//! - Besides the tasks on your runtime there are two threads: one writes the log, the other applies entries.
//!   Each processes everything that was queued while it was busy. So batches grow with the load, and no entry
//!   waits for others.
//! - An entry is applied only once it is durable on this member. So the state is never ahead of the log and
//!   need not be durable itself: when the node opens, the missing entries are replayed.
//! - The log is only purged up to the position that the application has [flushed](Application::flush).
//! - After a failed write or sync the node stops, and [`Node::failed`] returns the reason.
//! - A crash may leave an incomplete last batch. It was not acknowledged, and is removed. Any other damage is
//!   reported with its file and offset; nothing is repaired by guessing.
//!
//! # Several members
//!
//! Put the URLs of all members into [`Config::bootstrap`], and serve each member's [`PeerService`] at its
//! URL. The log uses HTTP/2 over the connections that [`Dial`] creates, so the application is responsible for
//! encryption. A member is refused unless the others reach it at its URLs, so a copy of its directory does no harm.
//! Proposals and reads are accepted by any member and forwarded to the leader.
//! [`Node::change_membership`] adds and removes members, one voter at a time. A member that is too far behind
//! receives a [snapshot](Application::snapshot). The example `raft_cluster` runs three members.
//!
//! # What it does not do
//!
//! It does not interpret the entries, and it does not serve clients.
//!
//! [openraft]: https://docs.rs/openraft
//! [RocksDB]: https://rocksdb.org

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod application;
mod config;
mod confirmations;
mod contact;
mod disk_space;
mod error;
mod failover;
mod failure;
mod force_new_cluster;
mod forward;
mod founding;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod lag;
mod late_heartbeats;
mod leader_clock;
mod leadership;
mod log_store;
mod membership;
mod metrics;
mod network;
mod node;
mod pings;
mod proposal;
mod raft;
mod read_index;
mod record;
mod replay;
mod runtime;
mod sole_voter;
mod state_machine;
mod supervisor;
mod sync;
mod transfer;
mod types;
mod unreachable_leader;

pub use application::{Application, ApplicationError, Applied, Entry, Flushing, LogId};
pub use config::{Config, Member};
pub use disk_space::{clear_snapshots, received_snapshot_bytes};
pub use error::{CallError, Error, ProposeError, ReadIndexError, Result};
pub use host::Host;
pub use leadership::Leadership;
pub use log_store::check::check_log;
pub use log_store::memory::MemoryLog;
pub use membership::{Change, ChangeError, Membership};
pub use metrics::{Durations, Histogram, Metrics, PeerMetrics, SnapshotMetrics};
#[doc(hidden)]
#[deprecated(note = "renamed to `RequestHandler`")]
pub use network::dial::RequestHandler as Answer;
pub use network::dial::{Dial, Io, RequestHandler, Tcp};
pub use network::service::PeerService;
pub use node::{Node, Status};
pub use proposal::{Awaited, Proposal, Submission};
pub use transfer::{Progress, TransferError};
