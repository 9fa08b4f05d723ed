//! TLS for servers and clients with etcd's rules, and reloading of changed certificate files.
//!
//! [`Settings`] cover etcd's TLS flags. An [`Acceptor`] does the server side of handshakes, a [`Connector`]
//! the client side; a member uses both for its peers. Before each handshake the files are checked for changes
//! and reloaded if necessary. So certificates, keys, trusted CAs and revocation lists can be replaced without
//! a restart. An open connection ends only if its certificate is revoked.
//!
//! ```no_run
//! # async fn run(listener: tokio::net::TcpListener) -> Result<(), Box<dyn std::error::Error>> {
//! use etcd_rs_tls::{Acceptor, Settings, Side};
//!
//! let settings = Settings {
//!     cert_file: Some("server.crt".into()),
//!     key_file: Some("server.key".into()),
//!     trusted_ca_file: Some("ca.crt".into()),
//!     ..Settings::default()
//! };
//! let acceptor = Acceptor::new(settings, Side::Client)?;
//! let (socket, remote) = listener.accept().await?;
//! if let Some(stream) = acceptor.accept(socket, Some(remote)).await {
//!     // An encrypted connection from a client with a certificate issued by our CA.
//! #   drop(stream);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Differences from etcd, which come from rustls with ring: RSA keys need at least 2048 bits. A client must not
//! send a server name whose last label is a number. Weak cipher suites in a list are ignored with a warning.
//! Also, trusted CAs are reloaded when they change; etcd reloads only certificates, keys and
//! revocation lists.

pub use tls_core::*;
