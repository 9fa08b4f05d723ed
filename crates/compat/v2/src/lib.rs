//! etcd's v2 API over HTTP, as a layer over the v3 keyspace.
//!
//! etcd 3.6 removed this API. Here its nodes are ordinary keys below the prefix [`PREFIX`], so they are
//! replicated, watched, backed up and counted towards the quota like all others. Each operation reads the
//! node and its surroundings, decides, and makes the change in one transaction; if another client was faster,
//! it starts over.
//!
//! ```text
//! PUT /v2/keys/a/b?value=c  ──►  KeyRequest ──► View ──► Plan ──► KV/Txn: if unchanged, put __etcd_v2/a/b
//! ```
//!
//! The layer speaks to a [`Member`] in gRPC messages, and holds only counters and the paths of the last
//! changes.
//!
//! If a watch's next change is compacted before the client reads it, the response body ends. A retry at that index
//! fails with error code 401.
//!
//! Each node with a TTL has its own lease. The member revokes the lease when the node is replaced or deleted, or when
//! the write is rejected. An empty lease remains until it expires if:
//!
//! - the node was deleted with its directory;
//! - the write timed out, or the client disconnected before the response;
//! - the lease itself filled the store.

mod accounts;
mod auth;
mod error;
mod expire;
mod export;
mod follow;
mod form;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod listing;
mod member;
mod members;
mod memory;
mod node;
mod occurrence;
mod path;
mod recent_changes;
mod replay;
mod request;
mod routes;
mod service;
mod stats;
#[cfg(test)]
mod tests;
mod view;
mod wait_permission;
mod watch;
mod write;
mod write_queues;

pub use accounts::basic_credentials;
pub use error::Refusal;
pub use export::Export;
pub use member::{Activity, Keyspace, Member, Peer, Position};
pub use path::{PREFIX, keys};
pub use replay::Replay;
pub use service::{Body, Service};
