//! Who leads: how a member knows it, and how it replaces a leader that is dead or of no use.

pub(crate) mod commits;
pub(crate) mod contact;
pub(crate) mod failover;
mod last_voter;
pub(crate) mod leadership;
pub(crate) mod policy;
pub(crate) mod silent_leader;
pub(crate) mod transfer;
pub(crate) mod unreachable_leader;
