//! Errors of the data directory and of the conversions.

use std::io;

/// Why a data directory or a snapshot could not be read or written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Reading or writing a file failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation and its path.
        what: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The data cannot be used. The text gives the reason and the remedy.
    #[error("{0}")]
    DataDir(String),
    /// The directory belongs to a member that has diverged from the majority. The text gives the remedy.
    #[error("{0}")]
    Diverged(String),
    /// Reading or writing the stored state failed.
    #[error(transparent)]
    State(#[from] state::Fatal),
    /// Reading or writing one of etcd's snapshot or database files failed.
    #[error(transparent)]
    Snapshot(#[from] boltdb::Error),
    /// Reading the log of an etcd failed.
    #[error(transparent)]
    EtcdLog(#[from] wal::Error),
    /// Reading the log of an etcd-rs failed.
    #[error(transparent)]
    Log(#[from] raftlog::Error),
}

/// The result of this crate's operations.
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        |source| Self::Io { what, source }
    }
}

impl From<snapshot::Error> for Error {
    fn from(error: snapshot::Error) -> Self {
        match error {
            snapshot::Error::File(error) => error.into(),
            snapshot::Error::Backend(error) => error.into(),
            snapshot::Error::Keyspace(error) => error.into(),
            snapshot::Error::Invalid(reason) => Self::DataDir(reason),
        }
    }
}

/// The errors of the tables are errors of the state.
macro_rules! state_errors {
    ($($source:ty),*) => {$(
        impl From<$source> for Error {
            fn from(error: $source) -> Self {
                Self::State(error.into())
            }
        }
    )*};
}

state_errors!(auth::Error, backend::Error, lease::Error, mvcc::Error);
