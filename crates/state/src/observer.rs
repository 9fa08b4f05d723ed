//! The caller's view of a batch while it is applied.

use crate::MemberRole;

/// Selects the responses that are needed, and receives events. An observer cannot influence the state.
pub trait Observer {
    /// Whether the caller proposed the entries with this proposer id, and so needs their responses.
    fn is_proposer(&self, proposer: u64) -> bool;

    /// Whether a client still waits for this request of the caller. Ranges and previous values are only read
    /// while this is true. Once it is false, it must stay false.
    fn is_awaited(&self, request_id: u64) -> bool;

    /// Receives an event at once, before the batch is committed. The state machine holds no lock.
    fn notify(&self, event: Event);

    /// Whether the caller needs the [causes](crate::Outcome::causes) of the changes.
    fn wants_causes(&self) -> bool {
        false
    }
}

/// A change that wakes a task or is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// The record of a member changed, or all records were loaded. The value is the role of this member.
    MembersChanged(MemberRole),
    /// A transaction passed the permission check.
    TxnStarted,
    /// A lease was granted with this time to live, in seconds.
    LeaseGranted(i64),
    /// A client revoked a lease.
    LeaseRevoked,
    /// A lease was revoked because it expired.
    LeaseExpired,
    /// The record of the standby has changed, or was loaded.
    StandbyChanged,
    /// Revisions were skipped, so the commit does not continue the previous one.
    RevisionRaised,
    /// The requests of the batch are applied, and the backend is about to commit them.
    CommitStarted,
}

/// The observer of a replay: it needs no responses and ignores all events.
#[derive(Clone, Copy, Debug)]
pub struct Unobserved;

impl Observer for Unobserved {
    fn is_proposer(&self, _proposer: u64) -> bool {
        false
    }

    fn is_awaited(&self, _request_id: u64) -> bool {
        false
    }

    fn notify(&self, _event: Event) {}
}
