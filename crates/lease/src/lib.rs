//! etcd's leases as a library: grant, renew, attach keys, expire.
//!
//! A lease has a time to live. If its client does not renew it in that time, the lease expires and its keys
//! are deleted. The [`Lessor`] keeps two kinds of state apart:
//!
//! - *Replicated state*: the lease's existence, its time to live, its keys, and the checkpoint of its
//!   remaining time. It changes only when a log entry is applied, identically on every member. Its records go
//!   into the caller's transaction and commit atomically with the entry's other changes. They do not include
//!   the keys: each key stores its lease, and the server attaches the keys at startup.
//! - *Expiry times*: only the primary (the member that leads) keeps them, in memory, by its own monotonic
//!   clock. The primary does not end a lease by itself. It returns [expired](Lessor::expired) leases, the
//!   server proposes their revocation, and applying the revocation removes the lease. Until then the lease is
//!   expired but not revoked, and it cannot be renewed.
//!
//! ```text
//!  grant ──> alive ──(time)──> expired ──> returned ──> proposed ──> revoke ──> removed
//!              ^ │ renew          │ renew: rejected         ^ │
//!              └─┘                └─────────────────────────┘ │ returned again if the revocation failed
//! ```
//!
//! A new primary restarts every lease ([`promote`](Lessor::promote)) with the remaining time of its last
//! checkpoint, or else its full time to live, plus an extension. So after a change of leader no lease ends
//! earlier than the old primary promised.
//!
//! A primary that cannot confirm that it still leads is [paused](Lessor::pause). If it turns out to lead
//! still, no other member can have renewed or revoked a lease meanwhile, so it resumes with the remaining
//! times from before the pause: no lease expired while it could not be renewed, and none gained time.
//!
//! The caller passes the time as `now`, a [`Duration`](std::time::Duration) since any fixed point. The crate
//! reads no clock, uses no randomness and starts no threads.
//!
//! ```
//! use std::time::Duration;
//! use etcd_rs_lease::{LeaseId, Lessor, Options, backend::{Backend, MemBackend}};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let backend = MemBackend::new();
//! let lessor = Lessor::open(&backend, Options::default())?;
//! let at = Duration::from_secs;
//! lessor.promote(at(0), Duration::ZERO);
//!
//! let id = LeaseId::new(7);
//! let mut tx = backend.begin();
//! assert_eq!(lessor.grant(&mut tx, id, 10, at(1))?, 10);
//! lessor.attach(id, b"lock")?;
//! backend.commit(tx)?;
//!
//! lessor.renew(id, at(8))?;
//! assert!(lessor.expired(at(17), 100).is_empty());
//! assert_eq!(lessor.expired(at(18), 100), [id]);
//! assert!(lessor.renew(id, at(18)).is_err(), "an expired lease cannot be renewed");
//!
//! let mut tx = backend.begin();
//! assert_eq!(lessor.revoke(&mut tx, id)?, ["lock"]);
//! backend.commit(tx)?;
//! # Ok(())
//! # }
//! ```

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod error;
mod expiry_queue;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod lease;
mod lessor;
mod record;

pub use api::LeaseId;
/// The engines that store the data.
pub use backend;
pub use error::{Error, Result};
pub use lessor::{Checkpoint, LeaseTxn, Lessor, MAX_TTL_SECONDS, Options, TimeToLive};
#[doc(hidden)]
pub use record::without_checkpoint;
