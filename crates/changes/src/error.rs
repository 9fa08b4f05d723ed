//! Errors of following.

/// Why a follower has ended.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A call failed. Another follower can resume at the same position.
    #[error(transparent)]
    Source(#[from] client::Error),
    /// The member has later revisions, but its watch sends none. Another follower can resume at the same position.
    #[error("the watch has stalled at revision {0}")]
    Stalled(i64),
    /// A compaction came while this revision was compared. Another follower may be able to compare later ones.
    #[error("the source compacted revision {0} while it was compared")]
    Interrupted(i64),
    /// No follower can resume at this position. A copy needs a new snapshot.
    #[error(transparent)]
    Discontinued(#[from] Discontinuity),
    /// A snapshot could not be received or read.
    #[error("{0}")]
    Snapshot(String),
}

/// Why a stream cannot be continued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Discontinuity {
    /// The source has another cluster id.
    #[error("the source is another cluster, {0:x}")]
    OtherCluster(u64),
    /// The source lacks this revision, or has other events in it.
    #[error("the source was restored: it no longer has the same revision {0}")]
    Restored(i64),
    /// The source has compacted this revision, which the follower needs.
    #[error("the source has compacted revision {0}")]
    Compacted(i64),
    /// The source did not send this revision, but a later one.
    #[error("the source has skipped revision {0}")]
    Skipped(i64),
    /// The source is an etcd, and the follower is this many revisions behind.
    #[error("the source is {0} revisions ahead, and etcd sends such a history too slowly")]
    FarBehind(i64),
}

/// The result of this crate's operations.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl From<boltdb::Error> for Error {
    fn from(error: boltdb::Error) -> Self {
        Self::Snapshot(format!("the snapshot cannot be read: {error}"))
    }
}
