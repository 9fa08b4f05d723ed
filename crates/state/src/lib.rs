//! The replicated state machine of etcd-rs.
//!
//! A [`StateMachine`] applies committed log entries to the keys, leases, users, alarms, members and quotas. It
//! returns the commit, the responses and the compactions, and the caller publishes them. Other threads read the
//! [`ReplicatedState`].
//!
//! The crate has no clock, random numbers, threads, sockets or raft. So all members reach the same state, and a
//! tool can replay a log without starting a member.
//!
//! ```
//! use std::sync::Arc;
//! use std::time::Duration;
//!
//! use api::etcdserverpb::PutRequest;
//! use api::{ClusterId, MemberId};
//! use etcd_rs_state::{Command, Entry, Options, StateMachine, Unobserved};
//! use prost::Message as _;
//!
//! let options = Options::new(MemberId::new(1), ClusterId::new(2));
//! let mut machine = StateMachine::open(Arc::new(backend::MemBackend::new()), options)?;
//! let put = PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() };
//! let entry = Entry::new(1, 0, Command::put(put.encode_to_vec().into()).entry());
//! let outcome = machine.apply([entry], Duration::default, &Unobserved)?;
//! assert_eq!(outcome.commit.revision, 2);
//! assert_eq!(machine.state().reader.keys(), 1);
//! # Ok::<(), etcd_rs_state::Fatal>(())
//! ```
//!
//! | files | content |
//! |---|---|
//! | `machine`, `observer` | loads all tables, applies a batch, and reports to the caller |
//! | `apply` | the effect of each command |
//! | `command`, `entry`, `output`, `error` | the input and the results |
//! | `alarms`, `members`, `life`, `users`, `prefix_quotas`, `history_limit`, `meta` | the tables |
//! | `records`, `standby` | the change stream of another cluster, and the role of a cluster that follows it |
//! | `raise` | the jump of the revision after a restore or a forced start |
//! | `permit`, `quota` | checks that also run before a request is proposed |
//! | `hashes` | rolling hashes, which members compare |

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod alarms;
mod apply;
mod cause;
pub mod command;
pub mod compaction_key;
mod entry;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod hashes;
mod history_limit;
mod life;
mod machine;
mod members;
mod meta;
pub mod nested_txn;
mod observer;
mod output;
mod permit;
pub mod prefix_quotas;
mod quota;
pub mod raise;
mod range;
pub mod records;
mod replicated_state;
mod request_counts;
pub mod standby;
#[cfg(test)]
mod testing;
mod users;

pub use alarms::Alarms;
pub use apply::{RESPONSE_BYTES_MAX, compared, evaluate};
pub use cause::Cause;
pub use command::Command;
pub use entry::{Entry, Position};
pub use error::{Error, Fatal};
pub use hashes::Hashes;
pub use history_limit::HistoryLimit;
pub use life::{Life, LifeError};
pub use machine::{Options, Outcome, StateMachine};
pub use members::{MemberRole, Members};
pub use meta::{AppliedMeta, FEATURES, HISTORY_QUOTAS, PREFIX_QUOTAS, RAISE_DUE, STANDBY};
pub use observer::{Event, Observer, Unobserved};
pub use output::{ApplyResult, OpOutput, Output, OverQuota, Resource, TxnOutput};
pub use permit::Permit;
pub use prefix_quotas::PrefixQuotas;
pub use quota::{LEASE_COST, Quota, put_cost, txn_cost};
pub use range::range_options;
pub use replicated_state::ReplicatedState;
pub use request_counts::{RequestCounts, RequestKind};
pub use standby::Standby;
pub use users::Users;
