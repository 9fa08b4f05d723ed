//! A complete etcd-rs member as a library.
//!
//! The program `etcd-rs` is a thin wrapper around this crate. Other programs can embed a member in the same
//! way: start a [`Server`] with a [`Config`], and shut it down at the end.
//!
//! ```no_run
//! # async fn run() -> etcd_rs_server::Result<()> {
//! use etcd_rs_server::{Config, Server};
//!
//! let config = Config { data_dir: "./my.etcd".into(), ..Config::default() };
//! let server = Server::start(config).await?;
//! println!("serving clients on {:?}", server.client_addresses());
//! server.shutdown().await
//! # }
//! ```
//!
//! The default feature `program` adds the proxies and the reader of backups, which only the program needs.
//!
//! # Folders
//!
//! Each folder uses only those below it; `cargo xtask tidy` checks that.
//!
//! | folder | what it does |
//! |---|---|
//! | `program` | runs a member, a takeover or a proxy with the arguments of the process |
//! | `takeover` | runs etcd as a child until all members convert their data, or the reverse |
//! | `startup` | starts a member and stops it; it knows all folders below |
//! | `http` | the JSON gateway, health checks and metrics |
//! | `services` | the gRPC services: one handler for each method |
//! | `standby` | follows another cluster, forwards writes to it, and can be promoted |
//! | `migrate` | the settings of the offline tools, which the crate `etcd-rs-datadir` implements |
//! | `maintenance` | background work of a leader: auto-compaction, lease expiry, space |
//! | `apply` | passes committed entries to the crate `etcd-rs-state`, and publishes the results |
//! | `cluster` | bootstrap, membership, calls between members, versions, checks for diverged members |
//! | `member` | what the parts of a running member share |
//! | `audit` | writes the audit log |
//! | `watch_hub` | sends committed changes to watch streams |
//! | `propose` | packs requests into log entries, and the read barrier |
//! | `transport` | listeners, TLS, connection limits, connections to other members |
//! | `grpc` | message framing, statuses, deadlines |
//! | `admission` | the memory and threads that clients may use, and their turns |
//! | `spans` | traces of client calls for OpenTelemetry |
//!
//! The crate `etcd-rs-config` has the flags, the environment variables, the configuration file and the log.
//!
//! A put passes through them in this order: `transport` accepts the call, `services` checks it, `propose` adds it
//! to a log entry, the raft log makes that entry durable and commits it, `apply` changes the state, and
//! `watch_hub` informs the watchers.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod admission;
mod apply;
mod audit;
mod clock;
mod cluster;
mod counter;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod grpc;
mod http;
mod maintenance;
mod member;
mod migrate;
mod program;
mod propose;
mod services;
mod spans;
mod standby;
mod startup;
#[doc(hidden)]
pub mod takeover;
mod transport;
mod watch_hub;

#[doc(hidden)]
pub use cluster::ids::request_number;
pub use config::{
    AutoCompaction, ClientTls, ClusterState, Config, Discovery, LogFormat, LogOutput, LogRotation, PeerTls,
    Registry, StandbyOptions, Tracing,
};
pub use config::{flags, logging};
pub use error::{Error, Result};
pub use host::Host;
pub use migrate::{Migrate, Migrated, Restore, Restored};
pub use program::main;
#[doc(hidden)]
pub use startup::check_keys;
pub use startup::{Environment, Server, lists_only_others, notify_systemd, process_memory_limit};
pub use tls::{Settings as TlsSettings, Version as TlsVersion};
pub use transport::listener::Network;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
