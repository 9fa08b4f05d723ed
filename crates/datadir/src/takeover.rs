//! The files of a takeover, in which all members replace etcd's data by etcd-rs's data, or the reverse in a rollback.
//!
//! A [`Layout`] moves the directories. [`LockedEtcd`] and [`LockedEtcdRs`] read the data that is replaced. The server has the
//! protocol between the members.

mod digest;
pub(crate) mod entry_file;
pub(crate) mod etcd_facts;
mod layout;
mod locked_etcd;
mod locked_etcd_rs;
mod old_copies;
pub(crate) mod record;
mod restored_etcd;

pub use self::etcd_facts::{EtcdFacts, Obstacle};
pub use self::layout::{Contents, Layout};
pub use self::locked_etcd::{EtcdLock, LockedEtcd, SourceLog};
pub use self::locked_etcd_rs::{LockedEtcdRs, flushed_members};
pub use self::record::{Record, Store};
pub use self::restored_etcd::RestoredEtcd;
