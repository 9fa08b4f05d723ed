//! Follows the changes of an etcd through its API, and applies them to a copy.
//!
//! The source is an etcd from 3.4 on, or an etcd-rs. The stream carries the results of requests, not the requests,
//! so a copy does not depend on how a version applies them. Nothing is written to the source.
//!
//! | item | purpose |
//! |---|---|
//! | [`Follower`] | reads [`Record`]s and [`Snapshot`]s from one member |
//! | [`Source`] | single calls to one member, for any version |
//! | [`Position`] | where a stream stands; shows whether a source still has the same history |
//! | [`apply()`] | applies a record to a keyspace, its leases and its quotas |
//! | [`Contents`] | what a snapshot file says about its place in the stream |
//!
//! A copy starts from a snapshot, and then applies the records after the snapshot's revision. Only snapshots contain
//! password hashes, so the stream only reports that the [`UsersVersion`] has changed. It carries neither alarms, nor simple
//! tokens, nor the v2 store of etcd.
//!
//! # Invariants
//!
//! - Revisions arrive in order and without gaps, and a record has all events of its revision.
//! - A follower that resumes has compared the last revisions of its position with the source's history, unless
//!   [`Follower::resume`] finds them compacted.
//! - Everything before an [`Observation`] had happened at the observation's time. The times of a stream ascend, even
//!   if the clock is set back.

mod error;
mod follower;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod position;
mod scan;
mod snapshot;

pub use error::{Discontinuity, Error, Result};
pub use follower::{Follower, Source, Update, unix_millis};
pub use position::Position;
pub use snapshot::{Contents, Snapshot};
pub use state::records::{
    HistoryHash, Lease, LeaseList, Observation, QuotaList, Record, RecordError, Revision, UsersVersion, apply,
};
