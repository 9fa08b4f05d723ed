//! The data directory of etcd-rs, and its conversion from and to etcd's files.
//!
//! | item | purpose |
//! |---|---|
//! | [`DataDir`] | the layout, lock and format version of a member's directory |
//! | [`restore()`], [`verify_snapshot`] | creates a directory from a snapshot; checks a snapshot |
//! | [`Migration`] | creates a directory from the directory of a stopped etcd |
//! | [`standby`] | creates the state of a standby from a snapshot of its source |
//! | [`StoppedMember`] | reads the directory of a stopped etcd-rs |
//! | [`takeover`] | replaces etcd's data by etcd-rs's data in the same directory, or the reverse |
//! | [`write_snapshot`] | writes a state in etcd's format |
//!
//! Logs are replayed by the [state machine](StateMachine) of the server, so no member is started.
//!
//! A snapshot of etcd is its database file followed by a hash. This crate and the owners of the tables know
//! the contents of the buckets; `boltdb` knows the file format.
//!
//! | bucket | record | table here |
//! |---|---|---|
//! | `alarm` | an encoded `AlarmMember` as the key, no value | `Alarm`, with a different key |
//! | `auth`, `authUsers`, `authRoles` | users, roles and settings | the same records |
//! | `cluster` | the cluster version | not converted, see below |
//! | `key` | a revision of a key | `Rev`, by [`mvcc::Export`] and [`mvcc::Import`] |
//! | `lease` | a lease | the same records |
//! | `members`, `members_removed` | JSON, with the hexadecimal ID as the key | `Member`, `RemovedMember` |
//! | `meta` | position in the log, compactions, storage version | `Meta` |
//! | `prefix_quotas` | quotas by prefix, if there are any; etcd ignores this bucket | the same records in `Cluster` |
//!
//! The *cluster version* is not converted in either direction. A member that starts from a snapshot creates a
//! new cluster, which agrees on its own version, and an etcd older than the recorded version would refuse to
//! start. For the same reason the storage version is always 3.5.0, which etcd 3.4 to 3.7 accept.

pub mod data_dir;
mod disputed;
mod error;
mod etcd_dir;
mod etcd_entry;
mod etcd_members;
mod export;
mod founder;
mod from_etcd;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod import;
mod in_place;
mod log_types;
mod member_record;
mod owner;
mod provenance;
mod restore;
mod selection;
pub mod standby;
mod stopped;
pub mod takeover;
mod unfinished;
mod v2_keys;
mod verify;

use std::sync::Arc;

use backend::Backend;
use state::StateMachine;

pub use self::data_dir::{DataDir, Identity, Origin};
pub use self::error::{Error, Result};
pub use self::export::write_with_hash as write_snapshot_with_hash;
pub use self::export::{STORAGE_VERSION, write as write_snapshot};
pub use self::founder::Founder;
pub use self::from_etcd::{Migrated, Migration};
pub use self::import::import_snapshot;
pub use self::in_place::convert_restored;
pub use self::log_types::{log_position, state_entry};
pub use self::member_record::MemberRecord;
pub use self::provenance::Provenance;
pub use self::restore::{DEFAULT_REVISION_BUMP, RestoreOptions, Restored, restore};
pub use self::stopped::{LogOptions, StoppedMember};
pub use self::verify::{check_hash as check_snapshot_hash, verify_snapshot};

/// Opens a state to replay a log onto it. The cluster has accepted the entries already, so there is no quota.
fn open_for_replay(backend: Arc<dyn Backend>, identity: Identity) -> Result<StateMachine> {
    Ok(StateMachine::open(backend, state::Options::new(identity.member_id, identity.cluster_id))?)
}
