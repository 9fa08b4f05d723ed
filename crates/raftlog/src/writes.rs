//! How proposals and changes of the membership reach the log of the leader.

pub(crate) mod change;
pub(crate) mod forward;
pub(crate) mod proposal_queue;
