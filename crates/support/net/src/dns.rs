//! Names, addresses and services, looked up in the hosts file and in DNS as etcd does.
//!
//! etcd uses Go's resolver, which reads `/etc/hosts` and `/etc/resolv.conf` itself. This one reads the same
//! files, with the same defaults: without a `nameserver` it asks the one on this host. The system's own
//! resolver would give one name for an address, where etcd considers all of them, and knows no services.
//! [`system`] has the lookups for connections, which continue to work while the name servers fail.
//!
//! ```no_run
//! # async fn run() -> etcd_rs_net::dns::Result<()> {
//! let resolver = etcd_rs_net::dns::Resolver::system()?;
//! for service in resolver.services("_etcd-server._tcp.example.org.").await? {
//!     println!("{}:{} {:?}", service.target, service.port, resolver.addresses(&service.target).await?);
//! }
//! # Ok(())
//! # }
//! ```

mod error;
mod resolver;
pub mod system;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use error::{Error, Result};
pub use resolver::{Resolver, Service};
