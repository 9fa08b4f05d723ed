//! Errors of reading and writing snapshots.

/// The result of this crate's functions.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a snapshot could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file is damaged, or cannot be read or written.
    #[error(transparent)]
    File(#[from] boltdb::Error),
    /// The tables cannot be read.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// The keyspace cannot be read.
    #[error(transparent)]
    Keyspace(#[from] mvcc::Error),
    /// A record or the hash is invalid.
    #[error("{0}")]
    Invalid(String),
}
