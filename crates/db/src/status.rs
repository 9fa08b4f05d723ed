//! The figures of a database.

/// The result of [`Db::status`](crate::Db::status).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The current revision.
    pub revision: i64,
    /// The oldest revision that reads and watches can ask for; 0 before the first compaction.
    pub compact_revision: i64,
    /// The number of keys.
    pub keys: u64,
    /// The number of leases.
    pub leases: usize,
    /// The number of watches.
    pub watchers: usize,
    /// The number of watches that have yet to get events from the history.
    pub lagging_watchers: usize,
    /// The uncompressed size of the keys, the values and their history.
    pub data_bytes: u64,
    /// The size of all files, including the journal and the reserve; 0 in memory.
    pub disk_bytes: u64,
    /// The disk space that is left for puts and for the growth of the reserve. Near 0, puts fail with
    /// [`Error::NoSpace`](crate::Error::NoSpace). `None` in memory, or if the file system does not tell its size.
    pub available_bytes: Option<u64>,
}
