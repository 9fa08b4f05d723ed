//! The errors of a database.

use std::error::Error as StdError;
use std::sync::Arc;

use mvcc::LeaseId;

/// The result of a call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call failed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The revision has been compacted.
    #[error("the required revision has been compacted")]
    Compacted,
    /// The revision is in the future.
    #[error("the required revision is a future revision")]
    FutureRevision,
    /// The lease was never granted, or has ended.
    #[error("lease {0} not found")]
    LeaseNotFound(LeaseId),
    /// An argument is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The application has [aborted](Self::abort) its transaction.
    #[error(transparent)]
    Aborted(Arc<dyn StdError + Send + Sync>),
    /// The directory is in use or damaged, or the system has failed. A failed write closes the database, and its
    /// transaction may be there after the next open.
    #[error(transparent)]
    Storage(Arc<dyn StdError + Send + Sync>),
    /// The database was closed.
    #[error("the database is closed")]
    Closed,
    /// The disk has no space for the call, which has changed nothing. An open database stays usable: reads, deletes and
    /// [`compact`](crate::Db::compact) work, and puts succeed again once there is space.
    #[error("not enough disk space")]
    NoSpace,
    /// The process has had no free file descriptor for ten seconds. The call has changed nothing. The database stays open,
    /// and puts succeed again once descriptors are free. Before this error, writes and lease expiry wait.
    #[error("too many open files: the process has no free file descriptor")]
    NoDescriptors,
}

impl Error {
    /// An error of the application, with which it undoes a transaction.
    pub fn abort(reason: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self::Aborted(reason.into().into())
    }

    /// For a failure that has changed no data.
    #[cfg(feature = "rocksdb")]
    pub(crate) fn of_files(error: backend::Error) -> Self {
        if error.is_no_space() { Self::NoSpace } else { Self::storage(error) }
    }

    pub(crate) fn storage(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self::Storage(error.into().into())
    }
}

impl From<mvcc::Error> for Error {
    fn from(error: mvcc::Error) -> Self {
        match error {
            mvcc::Error::Compacted => Self::Compacted,
            mvcc::Error::FutureRevision => Self::FutureRevision,
            mvcc::Error::TooLarge { .. } => Self::Invalid(error.to_string()),
            error => Self::storage(error),
        }
    }
}

impl From<lease::Error> for Error {
    fn from(error: lease::Error) -> Self {
        match error {
            lease::Error::NotFound(id) | lease::Error::Expired(id) => Self::LeaseNotFound(id),
            lease::Error::TtlTooLarge(_) => Self::Invalid(error.to_string()),
            error => Self::storage(error),
        }
    }
}
