//! The errors of all calls.

use std::io;

use crate::Point;

/// Why a backup could not be written or read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A location, a key file, a time or the point to restore is not valid. The text gives the reason.
    #[error("{0}")]
    Invalid(String),
    /// The user must choose a chain. A restore returns this as [`Error::Invalid`], in the words of its caller.
    #[error("{reason}: {chains}")]
    Ambiguous {
        /// Why no chain is the obvious one.
        reason: String,
        /// The chains to choose from, in words.
        chains: String,
    },
    /// Another cluster holds the location, so this one must not be saved there. The text gives the remedy.
    #[error("{0}")]
    Occupied(String),
    /// The cluster with this id began to be saved while the process was away, so the open chain must not go on.
    #[error("cluster {0:x} began to be saved to this location while this backup was interrupted")]
    Overtaken(u64),
    /// A request to the store failed.
    #[error("{0}")]
    Store(String),
    /// Reading or writing a local file failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation and its path.
        what: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// An object is damaged, missing or foreign, or needs another key.
    #[error("{problem}; {}", before(.restorable))]
    Broken {
        /// The object, and what is wrong with it.
        problem: String,
        /// The last point before the object that can be restored.
        restorable: Option<Point>,
    },
    /// A call to the cluster failed.
    #[error(transparent)]
    Cluster(#[from] client::Error),
    /// Following the source failed.
    #[error(transparent)]
    Changes(#[from] changes::Error),
    /// Reading or writing the temporary state failed.
    #[error(transparent)]
    State(#[from] datadir::Error),
}

/// The result of this crate's operations.
pub type Result<T, E = Error> = std::result::Result<T, E>;

fn before(restorable: &Option<Point>) -> String {
    match restorable {
        Some(point) => format!("the last point before it that can be restored is {point}"),
        None => "no point before it can be restored".to_owned(),
    }
}

impl Error {
    pub(crate) fn io(what: String) -> impl FnOnce(io::Error) -> Self {
        |source| Self::Io { what, source }
    }

    /// The error of an object. The caller that knows the restorable point adds it with [`after`](Self::after).
    pub(crate) fn broken(problem: String) -> Self {
        Self::Broken { problem, restorable: None }
    }

    /// Sets the restorable point, if this is [`Error::Broken`] and has none.
    pub(crate) fn after(mut self, point: Option<Point>) -> Self {
        if let Self::Broken { restorable, .. } = &mut self {
            *restorable = restorable.or(point);
        }
        self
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

state_errors!(backend::Error, boltdb::Error, lease::Error, mvcc::Error, snapshot::Error);
