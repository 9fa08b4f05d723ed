//! Distributed locks and elections, based on keys with leases.
//!
//! [`Session`] has the overview.
//!
//! These are etcd's recipes: they work together with etcdctl, with other clients, and with the Lock and
//! Election services of a server.

pub(crate) mod candidate;
mod election;
mod keys;
mod lock;
mod session;

pub use election::{Leadership, Observer};
pub use lock::{Lock, LockGuard};
pub use session::Session;
