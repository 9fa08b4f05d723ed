//! etcd's watch hub as a library: delivers each committed event to each watcher exactly once, in order.
//!
//! The [`Hub`] takes commits and produces encoded `WatchResponse`s. It gives every watcher etcd's guarantees:
//! events arrive in revision order, exactly once, with none missing; all events of a revision arrive together
//! and only after its commit; progress notifications never overtake events. The hub runs on one thread of the
//! server, separate from the writer. However many watchers there are, the writer only passes on each commit.
//!
//! # How events reach a client
//!
//! ```text
//!              commit ──> publish ──> groups of synced watchers ──────────> outbox ──> client
//!                                          │ no room      ^ caught up          ^
//!                                          v              │                    │
//!              history of the store ──> unsynced watchers (each only a revision)
//! ```
//!
//! - *Synced* watchers get events from [`publish`](Hub::publish). Watchers of exactly the same keys form a
//!   group; a hash map finds groups by key, an interval tree by range. The events of a revision are encoded
//!   once, and a second time with previous values if a watcher requests them. A delivery passes three slices
//!   to the stream's [`Outbox`]: the shared header, the watch id, and the shared events.
//! - *Unsynced* watchers start in the past, have a slow client, need a previous value from the disk, or fell behind
//!   when the hub missed commits. The hub stores only the next revision that each needs. A [`Read`] fetches a chunk of
//!   [history](mvcc::Reader::changes) for many of them, and they get it when their outbox has room, until they are
//!   synced. So a slow client needs no memory and does not delay others. If the revision that a watcher needs is
//!   compacted first, the watcher is cancelled with the compacted revision.
//! - [`sync`](Hub::sync) runs those reads on the hub's thread. With [`start_reads`](Hub::start_reads) they run on other
//!   threads, and a stream waits only for the reads that it needs.
//!
//! # What the hub does not do
//!
//! It uses no threads, sockets, clock or randomness: the server decides when to call [`sync`](Hub::sync) and
//! [`tick_progress`](Hub::tick_progress). It checks no permissions: the server checks [`requested_range`] and
//! calls [`deny`](Hub::deny).
//!
//! ```
//! use std::sync::Arc;
//! use etcd_rs_watch::api::{ClusterId, LeaseId, MemberId, etcdserverpb::WatchCreateRequest};
//! use etcd_rs_watch::mvcc::{Store, backend::MemBackend};
//! use etcd_rs_watch::{DecodingOutbox, Hub, Identity, Options};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut store = Store::open(Arc::new(MemBackend::new()))?;
//! let identity = Identity { cluster_id: ClusterId::new(1), member_id: MemberId::new(2) };
//! let mut hub = Hub::new(store.reader(), Options::new(identity));
//!
//! let outbox = Arc::new(DecodingOutbox::new(100));
//! let stream = hub.open(outbox.clone());
//! hub.create(stream, &WatchCreateRequest { key: "a".into(), range_end: "b".into(), ..Default::default() });
//!
//! let mut txn = store.write();
//! txn.put("apple".into(), "red".into(), LeaseId::NONE)?;
//! txn.end_request();
//! hub.publish(&txn.commit()?)?;
//!
//! let received = outbox.take();
//! assert!(received[0].created);
//! assert_eq!(received[1].events[0].kv.as_ref().unwrap().value, "red");
//! # Ok(())
//! # }
//! ```

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod batch;
mod catch_up;
mod decoding_outbox;
mod density;
mod error;
mod group;
mod hub;
mod interval_tree;
mod large_revision;
mod outbox;
mod progress;
mod publish;
mod read;
mod read_queue;
mod recent;
mod scan;
mod stream;
mod watcher;
mod wire;

/// The messages of this crate's API.
pub use api;
pub use decoding_outbox::DecodingOutbox;
pub use error::{Error, Result};
pub use hub::{Hub, NO_WATCH_ID, Options, Stats, requested_range};
/// The store whose changes are delivered.
pub use mvcc;
pub use outbox::Outbox;
/// Decodes the responses that an [`Outbox`] receives.
pub use prost::Message;
pub use read::{FinishedRead, Read};
pub use stream::StreamId;
pub use wire::Identity;
