//! The code of `etcd-rs-tls`, which has the overview. Here a client can omit the parts that need many crates.
//!
//! | feature | adds |
//! |---|---|
//! | `p521` | keys and signatures on the curve P-521 |
//! | `server` | `Acceptor` and `self_signed` |
//!
//! A [`Connector`] checks certificates by the same rules with any features.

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
#[cfg(feature = "p521")]
mod nist_p521;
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
pub use crate::revocation::Revocable;
#[cfg(feature = "server")]
pub use crate::self_signed::self_signed;
pub use crate::settings::{Settings, Version};
pub use crate::suites::check_cipher_suites;
pub use crate::validity::Validity;
pub use crate::words::alert;
#[doc(hidden)]
pub use crate::words::date;

#[cfg(test)]
mod tests;
