//! Decides what is slow, running out or unsafe in a cluster. This crate is internal, and has no stable API.
//!
//! The rules are pure functions from facts to findings, and the facts have two sources. A member collects them from its
//! peers, for the console and for `etcd-rs-ctl check cluster`. For an etcd, that command derives
//! them from two scrapes of `/metrics`. The command also tries each URL as a client, which no member can do for it. The
//! report lists a check as unchecked if its facts are missing.

mod facts;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod report;
mod rules;
mod scrape;
#[cfg(test)]
mod tests;
mod units;
mod visits;

pub use facts::{
    CATCH_UP, Certificate, Check, ClientRate, ClusterFacts, CpuTime, DiskSpace, ELECTIONS_WINDOW, Fsyncs,
    HEARTBEAT, History, Latency, Listeners, MEMORY_LIMIT, MemberFacts, Presence, Replication, STALL_SECONDS,
    Share, SurveyedMember, Watchers, is_counted, member_name,
};
pub use report::{add_backup, add_own_certificates, add_visits, diagnose, is_problem, json, problems};
pub use rules::backup::{BackupFacts, SavedEnd};
pub use rules::{OUTSIDE, is_filling};
pub use scrape::Scrape;
/// The key by which a store of Kubernetes is recognised.
pub use state::compaction_key::KEY as COMPACTION_KEY;
/// Tells the fence of a standby from another alarm.
pub use state::standby::Fence;
pub use visits::{Obstacle, Responder, Visit};
