//! Why settings cannot be used.

use std::io;

/// Why settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A setting is invalid. The text is etcd's if etcd has the same check.
    #[error("{0}")]
    Config(String),
    /// An output of the log cannot be opened.
    #[error("{what}: {source}")]
    Io {
        /// The operation, and its path.
        what: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The TLS settings contradict each other.
    #[error(transparent)]
    Tls(#[from] tls::Error),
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
