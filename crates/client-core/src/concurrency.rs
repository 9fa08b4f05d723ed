//! Distributed locks and elections, based on keys with leases.
//!
//! ```no_run
//! # async fn example(client: etcd_rs_client::Client) -> etcd_rs_client::Result<()> {
//! let session = client.session(10).await?;
//! let lock = session.lock("jobs/nightly").await?;
//! // Use this in a transaction: it fails if the lock was lost.
//! let held = etcd_rs_client::Compare::create_revision(lock.key()).equal(lock.revision());
//! # let _ = held;
//! lock.unlock().await?;
//! session.close().await?;
//! # Ok(()) }
//! ```
//!
//! A [`Session`] is a lease that is kept alive. When the lease expires, the session loses its locks and
//! leaderships, and [`Session::lost`] returns. A lease alone cannot prevent two clients from believing that
//! they hold the same lock: one may be paused until after its lease has expired. So each write under a lock
//! should compare the key of the lock, as above.
//!
//! These are etcd's recipes: they work together with etcdctl, with other clients, and with the Lock and
//! Election services of a server.

pub(crate) mod candidate;
mod election;
mod keys;
mod lock;
mod session;

pub use election::{Leadership, Observer};
pub use lock::Lock;
pub use session::Session;
