//! The errors of the calls of a replica.

/// Why a call of a [`Replica`](crate::Replica) failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// No leader took the command.
    #[error("there is no leader")]
    NoLeader,
    /// Too many commands are pending.
    #[error("too many commands are pending")]
    Overloaded,
    /// The change of the membership is invalid.
    #[error("{0}")]
    Refused(String),
    /// The change of the membership did not finish in time. The text names what it waited for.
    #[error("the change of the membership has not finished: {0}")]
    Unfinished(String),
    /// The call did not finish in time.
    #[error("the call has timed out")]
    TimedOut,
    /// The leader was lost while it had the command.
    #[error("the leader has changed, and the command may have been applied")]
    LeaderChanged,
    /// The command was applied, but this member received its effect in a snapshot.
    #[error("the command was applied, but its result is unknown")]
    OutputLost,
    /// The member has stopped. [`Replica::shutdown`](crate::Replica::shutdown) returns the reason.
    #[error("the member has stopped")]
    Stopped,
    /// The command was not proposed, because a member may not know it. Retry it after the upgrade.
    #[error(
        "the command needs version {needed} of the machine, but the members {outdated:x?} run an older one or do \
         not respond; retry after the upgrade. If this is an old command, implement `Machine::command_version` as \
         `raftlog::rolling_upgrade` shows"
    )]
    #[non_exhaustive]
    NeedsVersion {
        /// The [version of the command](crate::Machine::command_version).
        needed: u32,
        /// The members that must be upgraded or removed.
        outdated: Vec<u64>,
    },
    /// The file of a backup could not be written. The member runs on.
    #[error("cannot write the backup {0}")]
    Backup(String),
}

impl ReplicaError {
    /// Whether the command may have been applied, or may still be. A retry could then apply it a second time.
    #[must_use]
    pub fn may_be_applied(&self) -> bool {
        !matches!(
            self,
            Self::NoLeader
                | Self::Overloaded
                | Self::Refused(_)
                | Self::NeedsVersion { .. }
                | Self::Backup(_)
        )
    }
}
