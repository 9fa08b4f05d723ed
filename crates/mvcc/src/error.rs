use backend::Table;

/// The result of an operation on a keyspace.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error of the keyspace.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The revision has been compacted.
    #[error("the required revision has been compacted")]
    Compacted,
    /// The revision is in the future.
    #[error("the required revision is a future revision")]
    FutureRevision,
    /// The key or the value exceeds the size limits; see [`WriteTxn::put`](crate::WriteTxn::put).
    #[error("a key of {key_bytes} bytes with a value of {value_bytes} bytes is too large")]
    TooLarge {
        /// The key's length.
        key_bytes: usize,
        /// The value's length.
        value_bytes: usize,
    },
    /// A stored record is corrupt.
    #[error("table {} is corrupt at {key}: {detail}", table.name())]
    Corrupt {
        /// The table.
        table: Table,
        /// The record's key, as hexadecimal digits.
        key: String,
        /// The reason.
        detail: String,
    },
    /// An invariant of this crate is broken; this is a bug.
    #[error("internal error, an invariant is broken: {0}")]
    Invariant(String),
    /// An earlier write failed. Its outcome is unknown until the store is opened again.
    #[error("the store accepts no more writes because an earlier one failed")]
    Failed,
    /// The backend failed.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// Another [`Store`](crate::Store) has written to the backend since this one was opened. Nothing was committed.
    #[error("another store has written to this backend; a backend holds only one keyspace")]
    SecondStore,
    /// The keys exceed the memory that the caller has [allowed](crate::Store::open_within).
    #[error("the keys need {bytes} bytes of memory")]
    OutOfMemory {
        /// What the keys need.
        bytes: usize,
    },
}

impl Error {
    /// The error for a stored message that does not decode.
    #[must_use]
    pub fn undecodable(error: &prost::DecodeError) -> Self {
        Self::corrupt(Table::Rev, &[], error.to_string())
    }

    /// The error for a broken invariant.
    #[must_use]
    pub fn invariant(what: impl Into<String>) -> Self {
        Self::Invariant(what.into())
    }

    pub(crate) fn corrupt(table: Table, key: &[u8], detail: impl Into<String>) -> Self {
        let key = key.iter().map(|byte| format!("{byte:02x}")).collect();
        Self::Corrupt { table, key, detail: detail.into() }
    }
}
