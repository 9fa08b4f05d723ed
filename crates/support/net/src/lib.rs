//! Dials and listens on TCP addresses as Go does, for members, proxies and clients. The feature `dns` adds a resolver for
//! services and for the names of an address.
//!
//! An address is `HOST:PORT`. An IPv6 host is in brackets, and may name its interface: `[fe80::1%eth0]`, or as in a URL
//! `[fe80::1%25eth0]`. Without a host, a dialer uses `localhost` and a listener all addresses.
//!
//! ```no_run
//! # async fn run() -> std::io::Result<()> {
//! let (listener, address) = etcd_rs_net::listen("127.0.0.1:0").await?;
//! let stream = etcd_rs_net::connect(&address.to_string()).await?;
//! # Ok(())
//! # }
//! ```

mod address;
mod cache;
mod dial;
#[cfg(feature = "dns")]
pub mod dns;
mod listen;
mod lookup;
mod unsent;

pub use address::{host, listened, resolve};
pub use cache::Cache;
pub use cache::Staleness;
pub use dial::{KEEPALIVE, connect, connect_to_peer, connect_to_peer_within, tune};
pub use listen::{BindOptions, bind, listen};
pub use lookup::addresses;
pub use unsent::is_unsent;
