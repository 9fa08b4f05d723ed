use api::LeaseId;
use bytes::Bytes;

use crate::{KeyValue, Result, Revision, key_value};

/// The changes that a commit made, for watches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Commit {
    /// The store's revision after this commit.
    pub revision: i64,
    /// The changes, grouped by request.
    pub changes: Vec<Changes>,
    /// Total size of the keys and values that were put.
    pub put_bytes: u64,
}

/// The changes made by one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The request's revision.
    pub main: i64,
    /// Its changes, in the order in which they were made.
    pub changes: Vec<Change>,
}

/// A change of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// Whether the key was put or deleted.
    pub kind: ChangeKind,
    /// The event's `mvccpb.KeyValue`, encoded; for a delete it has only `key` and `mod_revision`.
    pub kv: Bytes,
    /// The revision at which the key was created, 0 for a delete.
    pub create_revision: i64,
    /// The number of puts since the key was created, 0 for a delete.
    pub version: i64,
    /// The lease attached to the key after this change.
    pub lease: LeaseId,
    /// The revision of the key's record before this request, if the key was live then. If one request changes
    /// a key twice, both changes name the same revision.
    pub previous: Option<Revision>,
}

impl Change {
    /// Decodes [`kv`](Self::kv), which has the new value.
    ///
    /// # Errors
    /// The stored record is corrupt.
    pub fn key_value(&self) -> Result<KeyValue> {
        key_value::to_message(&self.kv)
    }
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ChangeKind {
    /// The key was created or updated.
    #[default]
    Put,
    /// The key was deleted.
    Delete,
}
