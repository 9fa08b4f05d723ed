//! Replicates your own state machine with Raft, based on [openraft] and [RocksDB].
//!
//! Implement [`Machine`] for your state, and open a [`Replica`] on each host. It keeps the log and the snapshots, serves the
//! other members, and returns the result of each command. This program runs three members in one process:
//!
//! ```
//! use std::io::{self, Read, Write};
//!
//! use raftlog::{Config, Machine, Replica};
//! use tokio::net::TcpListener;
//!
//! struct Counter(u64);
//!
//! impl Machine for Counter {
//!     type Output = u64;
//!
//!     fn apply(&mut self, _command: &[u8]) -> u64 {
//!         self.0 += 1;
//!         self.0
//!     }
//!
//!     fn save(&self, to: &mut dyn Write) -> io::Result<()> {
//!         write!(to, "{}", self.0)
//!     }
//!
//!     fn load(from: &mut dyn Read) -> io::Result<Self> {
//!         io::read_to_string(from)?.parse().map(Self).map_err(io::Error::other)
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let cluster_id = 7;
//!     let dir = tempfile::tempdir()?;
//!     let mut voters = Vec::new();
//!     let mut listeners = Vec::new();
//!     let mut replicas = Vec::new();
//!     for id in 1..=3 {
//!         let listener = TcpListener::bind("127.0.0.1:0").await?;
//!         voters.push((id, format!("http://{}", listener.local_addr()?)));
//!         listeners.push((id, listener));
//!     }
//!
//!     // Each host does this with its own id, directory and listener.
//!     for (id, listener) in listeners {
//!         let config = Config::new(id, cluster_id, dir.path().join(id.to_string()));
//! #       let config = Config { proposal_timeout: std::time::Duration::from_secs(120), ..config };
//!         let builder = Replica::builder(config).bootstrap(voters.clone()).listen(listener);
//!         replicas.push(builder.open(Counter(0)).await?);
//!     }
//!
//!     // Any member takes commands and linearizable reads.
//!     assert_eq!(replicas[0].propose("next").await?, 1);
//!     assert_eq!(replicas[2].read(|counter| counter.0).await?, 1);
//!     for replica in replicas {
//!         replica.shutdown().await?;
//!     }
//!     Ok(())
//! }
//! ```
//!
//! | to | see |
//! |---|---|
//! | use typed commands | [`Machine`] |
//! | authenticate the members with mTLS | [`ReplicaBuilder::tls`] |
//! | add or remove a member | [`Replica::add_voter`], [`Replica::remove`] |
//! | back up and restore | [`Replica::backup`], [`ReplicaBuilder::restore`] |
//! | change the machine without downtime | [`rolling_upgrade`] |
//!
//! # A state on disk
//!
//! If your state does not fit into memory, implement an [`Application`] instead. Open a [`Node`] with it and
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
//! # Several nodes
//!
//! Put the URLs of all members into [`Config::bootstrap`], and serve each member's [`PeerService`] at its
//! URL. The log uses HTTP/2 over the connections that [`Dial`] creates; [`Tls`] encrypts
//! them. A member is refused unless another one reaches it at its URLs, so a copy of its directory does no harm.
//! Proposals and reads are accepted by any member and forwarded to the leader.
//! [`Node::change_membership`] adds and removes members, one voter at a time. A member that is too far behind
//! receives a [snapshot](Application::snapshot). The example `raft_cluster` runs three members.
//!
//! # Modules
//!
//! Each uses only those below it.
//!
//! | module | content |
//! |---|---|
//! | `replica` | a node with a state machine in memory |
//! | `node` | starts, supervises and stops the others |
//! | `service` | handles the calls of other members |
//! | `reads`, `writes` | read indexes; proposals and changes of the membership |
//! | `leader` | who leads, failover and transfers |
//! | `network` | calls to other members |
//! | `disk_space`, `raft` | room for snapshots; the handle of openraft |
//! | `state_machine` | the apply thread and snapshots |
//! | `log_store` | the log on disk, and its writer |
//! | `apply_queue`, `types` and the rest | what they share |
//!
//! # What it does not do
//!
//! It does not interpret the entries, and it does not serve clients.
//!
//! [openraft]: https://docs.rs/openraft
//! [RocksDB]: https://rocksdb.org

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod application;
mod apply_queue;
mod config;
mod dial;
mod disk_space;
mod error;
mod failure;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod leader;
mod log_store;
mod metrics;
mod network;
mod node;
mod pauses;
mod raft;
mod reads;
mod replica;
pub mod rolling_upgrade;
mod service;
mod state_machine;
mod sync;
mod ticks;
mod types;
mod writes;

pub use application::{Application, ApplicationError, Applied, Entry, Flushing, LogId};
pub use config::{Config, Member};
pub use dial::{Dial, Io, RequestHandler, Tcp, Tls};
pub use disk_space::{clear_snapshots, free_disk_bytes, received_snapshot_bytes};
pub use error::{CallError, Error, ProposeError, ReadIndexError, Result};
pub use host::Host;
pub use leader::leadership::Leadership;
pub use leader::transfer::{Progress, TransferError};
pub use log_store::check::{check_log, read_memberships};
pub use log_store::memory::MemoryLog;
pub use metrics::{Durations, Histogram, Metrics, PeerMetrics, SnapshotMetrics};
pub use node::{Node, Status};
pub use replica::{Machine, Replica, ReplicaBuilder, ReplicaError, SaveMetrics};
pub use service::PeerService;
pub use tls::Settings as TlsSettings;
pub use types::membership::Membership;
pub use types::proposal::{Awaited, Proposal, Submission};
pub use writes::change::{Change, ChangeError};
