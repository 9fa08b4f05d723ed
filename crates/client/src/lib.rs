//! A client for etcd v3: keys, transactions, watches, leases, locks and elections, users and roles.
//!
//! ```no_run
//! use etcd_rs_client::{Client, Compare, ConnectOptions, Put, Txn};
//!
//! #[tokio::main]
//! async fn main() -> etcd_rs_client::Result<()> {
//!     let client = Client::connect(ConnectOptions::new(["localhost:2379"])).await?;
//!
//!     client.put("greeting", "hello").await?;
//!     for kv in client.get("greet").prefix().await?.kvs {
//!         println!("{:?} = {:?}, written at {}", kv.key, kv.value, kv.mod_revision);
//!     }
//!
//!     let unless_changed = Compare::version("greeting").equal(1);
//!     let txn = Txn::new().when([unless_changed]).then([Put::new("greeting", "hello again")]);
//!     println!("changed: {}", client.txn(txn).await?.succeeded);
//!     Ok(())
//! }
//! ```
//!
//! # Behavior
//!
//! - **Requests are builders**: `client.get(key)` and similar methods return a builder with further options,
//!   which is then awaited. The same builders without a client, such as `Get::new(key)`, are operations in a
//!   [`Txn`].
//! - **Responses are etcd's messages**, from the `api` crate, which is re-exported. Byte fields share the
//!   buffer in which they were received.
//! - **Endpoints are used in turn.** An endpoint that is unreachable, does not respond, is cut off from its
//!   cluster or is a learner is skipped for a while. A request that was never sent, or that a learner
//!   refused, goes to the next endpoint. Reads are retried if the response is Unavailable. Writes are not;
//!   [`Error`] describes what is known about them.
//! - **Endpoints can change**, by [`Client::set_endpoints`] or [with the member list](ConnectOptions::follow_members).
//! - **Watches and keep-alives survive** broken connections and members. Each kind shares one stream per
//!   client.
//! - **You may stop polling** any future or stream, as `buffered` and `select!` do. That blocks no other caller, with
//!   two limits. A parked wait for a lock keeps its place in the queue. A parked call buffers up to 1 MiB of its
//!   response, and a connection stalls at 1 GiB of those. A parked [`WatchStream`] pauses at 8 MiB.
//! - **You may drop** any future. A dropped read has no effect. A dropped write may still be applied, even after a later
//!   write. The methods of locks, elections, recipes and streams each say whether they are cancel safe. Their
//!   cleanup runs in the background, so it needs a running runtime.
//! - **More than keys**: [`naming`] registers and finds services, [`recipes`] has queues, barriers, read-write
//!   locks and transactional memory, and a [`Session`] holds locks and wins elections.
//! - **Namespaces**: [`Client::namespace`] confines a client to a key prefix.
//! - **Errors** contain the gRPC code and etcd's text as received; [`Error::is`] compares them with the list
//!   in `api::status`.

mod auth;
mod channel;
mod client;
mod cluster;
mod concurrency;
mod core;
mod encoded;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod incoming;
mod kv;
mod lease;
mod maintenance;
mod members;
mod namespace;
pub mod naming;
mod options;
mod quotas;
pub mod recipes;
mod retry;
mod standby;
mod task;
mod transport;
mod txn;
mod usage;
mod users;
mod watch;
mod writes;

pub use api;
pub use api::etcdserverpb::range_request::{SortOrder, SortTarget};
pub use api::etcdserverpb::watch_create_request::FilterType;
pub use api::{ClusterId, LeaseId, MemberId};
pub use tonic::Code;

pub use crate::channel::dialed;
pub use crate::client::Client;
pub use crate::concurrency::{Leadership, Lock, LockGuard, Observer, Session};
pub use crate::error::{Error, Result};
pub use crate::kv::{Compact, Delete, Get, Pages, Put};
pub use crate::lease::LeaseKeeper;
pub use crate::maintenance::SnapshotStream;
#[doc(hidden)]
pub use crate::namespace::Namespace;
pub use crate::options::{ConnectOptions, TlsOptions};
pub use crate::transport::Transport;
pub use crate::txn::{Comparand, Compare, Op, Txn};
pub use crate::watch::direct::DirectWatch;
pub use crate::watch::{Watch, WatchStream};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
