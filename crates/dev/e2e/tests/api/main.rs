//! The API of a member over gRPC and plain HTTP. Most tests run against the embedded server, the `etcd-rs`
//! program and a real etcd.

#![allow(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod audit;
mod auth;
mod cancelled;
mod concurrency;
mod console;
mod differential;
mod every_rpc;
mod gateway;
mod hostile;
mod http;
mod kv;
mod lease;
mod log;
mod login;
mod maintenance;
mod namespace;
mod parked;
mod profile;
mod proxy;
#[path = "../../../../server/tests/common/raw.rs"]
#[allow(dead_code, unreachable_pub, reason = "the server's own tests need more of it")]
mod raw;
mod recipes;
mod revocation;
mod rights;
mod tokens;
mod traces;
mod txn;
mod usage;
mod v2;
mod watch;
mod websocket;

/// An additional seed for random requests, from `ETCD_RS_SEED`.
fn extra_seed() -> Option<u64> {
    std::env::var("ETCD_RS_SEED").ok().map(|seed| seed.parse().expect("ETCD_RS_SEED is a number"))
}
