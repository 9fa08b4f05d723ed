//! What a member without data must remember across a crash, in a file until the member has an identity.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use datadir::DataDir;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

/// The content of `member/JOINING`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct JoiningFile {
    /// The id that the member has drawn.
    pub(super) id: u64,
    /// The peer URLs of a cluster that the member has seen, as far as `--initial-cluster` lacks them.
    pub(super) unlisted: BTreeSet<String>,
    /// The number of the last restore request. A new request gives up the cluster of `unlisted`.
    #[serde(default)]
    pub(super) request: u64,
}

fn path(data_dir: &DataDir) -> PathBuf {
    data_dir.member.join("JOINING")
}

impl JoiningFile {
    /// Returns `None` if no earlier start has written the file.
    pub(super) fn read(data_dir: &DataDir) -> Result<Option<Self>> {
        let path = path(data_dir);
        match fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).map_err(|error| {
                Error::DataDir(format!(
                    "{} is damaged ({error}); move it aside, and the next start writes it again",
                    path.display()
                ))
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::io(format!("read {}", path.display()))(error)),
        }
    }

    /// Replaces the file atomically and durably.
    pub(super) fn write(&self, data_dir: &DataDir) -> Result<()> {
        let path = path(data_dir);
        let write = || durable::write(&path, &serde_json::to_vec(self)?, 0o666);
        write().map_err(Error::io(format!("write {}", path.display())))
    }

    /// Removes the file before the member runs, so that the id does not outlast a loss of the other files.
    pub(crate) fn remove(data_dir: &DataDir) -> Result<()> {
        let path = path(data_dir);
        if !path.exists() {
            return Ok(());
        }
        fs::remove_file(&path).map_err(Error::io(format!("remove {}", path.display())))
    }
}
