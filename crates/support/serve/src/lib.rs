//! Serves HTTP/1.1 and HTTP/2 connections within limits, for a member and for the gRPC proxy.
//!
//! A [`Port`] accepts the connections of a [listener](Listen) and passes each request to a function. It limits
//! the number of connections, the time for a request's head, and the [memory](MemoryLimit) of unread responses.
//! It also accepts the gRPC clients that h2 would refuse but etcd accepts.
//!
//! ```text
//! socket ──► TLS ──► Guarded ──► hyper ──► Calls ──► hyper ──► JoinedWrites ──► socket
//! ```
//!
//! The programs also share the frames of [`grpc`], the text format of [`prometheus`], a client for [`http1`], and
//! the start of their runtime.
//!
//! The simulator runs this crate, so a port starts no threads and uses only tokio's clock.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod files;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod grpc;
mod guard;
pub mod http1;
mod listener;
mod port;
mod program;
pub mod prometheus;
mod request;
pub mod self_wakes;

pub use files::{file_limit, raise_file_limit};
pub use guard::HEAD_TIMEOUT;
pub use listener::{Accepted, Listen, TcpSource, Wire};
pub use port::Upgrade;
pub use port::{ClientMemory, MemoryLimit, Port, Reservation, Respond, metrics, metrics_during};
pub use program::{StartGuard, program_runtime};
pub use request::CertificateUri;
pub use request::{CommonName, ConnectionId, Encrypted, Origin, is_grpc};
