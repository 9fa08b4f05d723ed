//! Committed log entries and their positions, independent of the log that stores them.

use std::fmt;

use bytes::Bytes;

/// The position of an entry in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Position {
    /// The term of the leader that appended the entry.
    pub term: u64,
    /// The index of the entry. The first entry has index 0.
    pub index: u64,
}

impl Position {
    /// Creates a position.
    #[must_use]
    pub const fn new(term: u64, index: u64) -> Self {
        Self { term, index }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}

/// A committed entry.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The position in the log.
    pub position: Position,
    /// An encoded `etcdrs.Batch` of [commands](crate::Command). The log's own entries are empty.
    pub data: Bytes,
    /// The log's new membership, if the entry changes it. The state stores these bytes and does not read them.
    pub membership: Option<Bytes>,
}

impl Entry {
    /// Creates an entry that does not change the log's membership.
    #[must_use]
    pub const fn new(term: u64, index: u64, data: Bytes) -> Self {
        Self { position: Position::new(term, index), data, membership: None }
    }

    /// Sets the log's new membership.
    #[must_use]
    pub fn with_membership(self, membership: Option<Bytes>) -> Self {
        Self { membership, ..self }
    }
}
