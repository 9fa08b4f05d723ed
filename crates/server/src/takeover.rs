//! The takeover: this binary runs the user's etcd as its child, until all members convert their data together.
//!
//! The child owns all ports while it runs, and the `parent` listens only while no child runs. So the members need no
//! further port and no client certificate. A rollback is the same `protocol`, with etcd-rs as the child.

mod child;
mod conversion;
mod etcd;
mod names;
mod obstacles;
mod parent;
mod peers;
mod port;
mod protocol;
mod settings;
mod start;
pub(crate) mod status;
mod trial;

pub use self::etcd::{Etcd, EtcdError, EtcdRelease};
pub use self::obstacles::data_bytes;
pub use self::parent::HELD_BACK;
pub(crate) use self::start::run;
pub use self::trial::TRIAL_DIR;
