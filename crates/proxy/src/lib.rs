//! etcd's proxies for clients.
//!
//! [`Gateway`] forwards TCP connections to the members of a cluster and knows nothing of etcd's protocol.
//! `etcd-rs gateway start` runs it. [`GrpcProxy`], run by `etcd-rs grpc-proxy start`, answers gRPC calls: it
//! asks the members, and lets clients share watches, renewals of leases and serializable reads.
//!
//! ```no_run
//! # async fn run() -> etcd_rs_proxy::Result<()> {
//! use etcd_rs_proxy::{Gateway, GatewayOptions};
//!
//! let mut options = GatewayOptions::default();
//! options.cluster.endpoints = vec!["10.0.0.1:2379".to_owned(), "10.0.0.2:2379".to_owned()];
//! let gateway = Gateway::start(options).await?;
//! println!("clients connect to {}", gateway.address());
//! gateway.run().await;
//! # Ok(())
//! # }
//! ```

mod accept;
mod calls;
mod discovery;
mod error;
mod flags;
mod frames;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod gateway;
mod grpc_proxy;
mod http;
mod lanes;
mod members;
mod messages;
mod program;
mod relay;
mod renewals;
mod shared;
mod upstream;
mod watch;

pub use error::{Error, Result};
pub use flags::{
    ClientOptions, ClusterOptions, ExperimentalOptions, GatewayOptions, GrpcProxyOptions, ListenTlsOptions,
    TlsOptions, UpstreamOptions,
};
pub use gateway::Gateway;
pub use grpc_proxy::GrpcProxy;
pub use program::{Command, Launch, from_process};
