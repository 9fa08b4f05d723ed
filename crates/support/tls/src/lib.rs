//! TLS for servers and clients with etcd's rules, and reloading of changed certificate files.
//!
//! [`Settings`] cover etcd's TLS flags. An [`Acceptor`] does the server side of handshakes, a [`Connector`]
//! the client side; a member uses both for its peers. Before each handshake the files are checked for changes
//! and reloaded if necessary. So certificates, keys, trusted CAs and revocation lists can be replaced without
//! a restart. An open connection ends only if its certificate is revoked, or its CA has left the trusted file.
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
//! TLS 1.3 uses the post-quantum key exchange X25519MLKEM768 if the other side supports it.
//!
//! Differences from etcd, which come from rustls: RSA keys need at least 2048 bits. A client must not
//! send a server name whose last label is a number. Weak cipher suites in a list are ignored with a warning.
//! Also, trusted CAs are reloaded when they change; etcd reloads only certificates, keys and
//! revocation lists.
//!
//! The default feature `server` adds `Acceptor` and `self_signed`.

#![cfg_attr(
    not(feature = "server"),
    expect(dead_code, reason = "the rules for both sides share their modules")
)]

#[cfg(feature = "server")]
mod acceptor;
mod certificate;
mod compatible;
mod connector;
mod error;
mod host;
mod key_text;
mod load;
mod open_connections;
#[cfg(feature = "server")]
mod origin;
mod reload;
mod revocation;
#[cfg(feature = "server")]
mod self_signed;
mod settings;
mod suites;
mod trusted;
mod uri_constraints;
mod validity;
mod verify;
mod words;

#[cfg(feature = "server")]
pub use crate::acceptor::{Acceptor, ServerStream, Side};
pub use crate::connector::{ClientStream, Connector};
pub use crate::error::{Error, Result, is_key_text};
#[doc(hidden)]
pub use crate::host::is_wrong_host;
#[doc(hidden)]
pub use crate::key_text::key_text;
pub use crate::open_connections::Revocable;
#[cfg(feature = "server")]
pub use crate::self_signed::self_signed;
pub use crate::settings::{Pem, Settings, Version};
pub use crate::suites::check_cipher_suites;
pub use crate::validity::Validity;
pub use crate::words::alert;
#[doc(hidden)]
pub use crate::words::date;

#[cfg(test)]
mod tests;
