//! Errors that prevent a member from starting, or stop it.

use std::io;

/// Why a member could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The configuration is invalid. The text is etcd's if etcd has the same check.
    #[error("{0}")]
    Config(String),
    /// Binding, reading or writing failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation, and its path or address.
        what: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The data directory cannot be used. The text gives the reason and the remedy.
    #[error("{0}")]
    DataDir(String),
    /// A TLS file, such as a certificate or key, is missing or invalid, or the files do not match.
    #[error(transparent)]
    Tls(#[from] tls::Error),
    /// Reading or writing the stored state failed.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// Reading or writing one of etcd's snapshot or database files failed.
    #[error(transparent)]
    Snapshot(#[from] boltdb::Error),
    /// Reading the log of an etcd failed.
    #[error(transparent)]
    EtcdLog(#[from] wal::Error),
    /// The keyspace could not be opened.
    #[error(transparent)]
    Mvcc(#[from] mvcc::Error),
    /// The leases could not be loaded.
    #[error(transparent)]
    Lease(#[from] lease::Error),
    /// The users and roles could not be loaded.
    #[error(transparent)]
    Auth(#[from] ::auth::Error),
    /// The watch hub could not read the history, so its watchers would miss events.
    #[error(transparent)]
    Watch(#[from] watch::Error),
    /// The member was removed from its cluster and must not take part in it again.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    /// The state of this member differs from the majority's state, so it must not serve clients. The text
    /// gives the remedy.
    #[error("{0}")]
    Diverged(String),
    /// A read found corrupt data. The text says where.
    #[error(
        "the data of this member is corrupt: {0}. Remove the member from its cluster (`etcd-rs-ctl member remove`), \
         move its data directory aside and add it again. If it is the only member, restore a snapshot"
    )]
    Damaged(String),
    /// The raft log failed.
    #[error(transparent)]
    Log(raftlog::Error),
    /// A task or thread that the member needs is gone. This is a bug.
    #[error("the task `{name}` has {how}")]
    #[non_exhaustive]
    Task {
        /// What the task does.
        name: &'static str,
        /// `panicked` or `ended`.
        how: &'static str,
    },
}

/// The result of this crate's operations.
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub(crate) fn config(text: impl Into<String>) -> Self {
        Self::Config(text.into())
    }

    pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        |source| Self::Io { what, source }
    }
}

impl From<config::Error> for Error {
    fn from(error: config::Error) -> Self {
        match error {
            config::Error::Config(text) => Self::Config(text),
            config::Error::Io { what, source } => Self::Io { what, source },
            config::Error::Tls(error) => Self::Tls(error),
        }
    }
}

impl From<raftlog::Error> for Error {
    fn from(error: raftlog::Error) -> Self {
        match error {
            raftlog::Error::Removed { .. } => Self::Removed,
            other => Self::Log(other),
        }
    }
}

impl From<state::Fatal> for Error {
    fn from(fatal: state::Fatal) -> Self {
        use state::Fatal;
        match fatal {
            Fatal::Backend(error) => error.into(),
            Fatal::Mvcc(error) => error.into(),
            Fatal::Lease(error) => error.into(),
            Fatal::Auth(error) => error.into(),
            other => Self::DataDir(other.to_string()),
        }
    }
}

impl From<datadir::Error> for Error {
    fn from(error: datadir::Error) -> Self {
        use datadir::Error as Source;
        match error {
            Source::Io { what, source } => Self::Io { what, source },
            Source::Diverged(why) => Self::Diverged(why),
            Source::State(fatal) => fatal.into(),
            Source::Snapshot(error) => error.into(),
            Source::EtcdLog(error) => error.into(),
            Source::Log(error) => error.into(),
            other => Self::DataDir(other.to_string()),
        }
    }
}
