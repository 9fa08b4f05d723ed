//! The record that a takeover leaves in the `member` directory that it has created.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::MemberRecord;
use crate::error::{Error, Result};

/// The program that can use a `member` directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Store {
    /// etcd.
    Etcd,
    /// etcd-rs.
    EtcdRs,
}

impl std::fmt::Display for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if *self == Self::Etcd { "etcd" } else { "etcd-rs" })
    }
}

/// The attempt that has created a directory, and the data from which it did so.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The random id of the attempt.
    pub attempt: u64,
    /// The program that can use the new directory.
    pub target: Store,
    /// The id of the member in the old data.
    pub member_id: u64,
    /// The id of the cluster in the old data.
    pub cluster_id: u64,
    /// The id of the cluster in the new data. Only a rollback changes the id.
    pub new_cluster_id: u64,
    /// The term and the index of the last entry in this member's old log.
    pub log_end: (u64, u64),
    /// The members in the old data.
    pub members: Vec<MemberRecord>,
}

impl Record {
    pub(super) fn read(path: &Path) -> Result<Option<Self>> {
        match fs::read(path) {
            Ok(text) => serde_json::from_slice(&text).map(Some).map_err(|error| {
                Error::DataDir(format!("{} is not the record of a takeover: {error}", path.display()))
            }),
            Err(error) if [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()) => Ok(None),
            Err(source) => Err(Error::io(format!("read {}", path.display()))(source)),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        format!("{}\n", serde_json::to_string(self).expect("a record is plain data")).into_bytes()
    }
}

/// Decodes a record, and checks that it survives another round of encoding.
#[cfg(any(test, feature = "fuzzing"))]
pub fn takeover_record(bytes: &[u8]) {
    if let Ok(record) = serde_json::from_slice::<Record>(bytes) {
        assert_eq!(serde_json::from_slice::<Record>(&record.encode()).ok(), Some(record));
    }
}
