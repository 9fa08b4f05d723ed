//! The code of `etcd-rs-client`, which has the overview. Start with [`Client`].
//!
//! A program that depends on this crate instead gets the same API from fewer crates. Its TLS then lacks the curve P-521,
//! which etcd uses for `--auto-tls`. Both crates support RSA, Ed25519, P-256 and P-384, and use the system's resolver.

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
