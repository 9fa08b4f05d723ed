//! Bugs that the simulator plants, one at a time, to show that it finds them.
//!
//! They exist only in builds with debug assertions. In a release build [`Bug::is_planted`] is the constant `false`.

use std::sync::OnceLock;

static PLANTED: OnceLock<Bug> = OnceLock::new();

macro_rules! bugs {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A bug. Search for its name to find the place.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $($(#[$doc])* $name,)*
        }

        impl Bug {
            /// All bugs.
            pub const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

bugs! {
    /// A follower acknowledges entries before it syncs them.
    AckBeforeSync,
    /// A member applies entries that are not durable in its log.
    ApplyBeforeSync,
    /// A flush of the state reports a position that is not durable, and the log is purged up to it.
    PurgeBeforeFlush,
    /// A linearizable read does not wait for the read index.
    ReadWithoutBarrier,
    /// A leader credits a late acknowledgement to a later read.
    LateAckConfirmsRead,
    /// A leader takes any response to a ping for a confirmation, whatever vote it has.
    AnyPingConfirmsRead,
    /// A new leader answers reads before it knows how far its predecessor had committed.
    ReadBeforeFirstCommit,
    /// A leader answers for a lease without a confirmation by a quorum.
    UnconfirmedLeaseAnswer,
    /// A member that leads again keeps the deadlines of its earlier term.
    OldLeaseDeadlines,
    /// The limit for the requests of clients also refuses the expiry of leases.
    LimitRefusesExpiry,
    /// The failover task calls a removed leader for ever.
    FailoverHangs,
    /// The watch hub does not learn of a snapshot that replaced the state.
    WatchMissesSnapshot,
    /// A follower proposes an entry again although the leader may have got it.
    ProposalRepeated,
    /// A linearizable read on a standby does not wait for the revision of the source.
    StandbyReadsAlone,
    /// A standby acknowledges a renewal at the source without learning its own role from a quorum.
    StandbyRenewsUnconfirmed,
    /// A promotion takes the revision of the source from before the fence.
    PromotionWithoutDrain,
    /// The leader of a standby disarms the fence of an attempt that is still in progress.
    FenceDisarmedEarly,
}

impl Bug {
    /// Whether only a run with a standby can find the bug.
    #[must_use]
    pub const fn needs_standby(self) -> bool {
        self as u8 >= Self::StandbyReadsAlone as u8
    }

    /// Plants this bug in all members of the process, unless another one is planted.
    pub fn plant(self) {
        PLANTED.get_or_init(|| self);
    }

    /// Whether the code must behave wrongly.
    #[inline]
    #[must_use]
    pub fn is_planted(self) -> bool {
        cfg!(debug_assertions) && PLANTED.get() == Some(&self)
    }
}
