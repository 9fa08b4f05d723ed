//! File systems without hard links. RocksDB copies a file instead only after `EXDEV` and `ENOTSUP`, but exFAT, SMB
//! and FUSE respond with `EPERM`, `EACCES` or `ENOSYS`.

use std::path::Path;
use std::{fs, io};

use super::{DiskBackend, failure};
use crate::{Error, Result};

/// Whether RocksDB failed to create a hard link.
pub(super) fn is_refused_link(error: &rocksdb::Error) -> bool {
    error.to_string().contains("while link file to")
}

impl DiskBackend {
    /// Copies the flushed data to the new directory `dir`.
    pub(super) fn copy_checkpoint(&self, dir: &Path) -> Result<()> {
        let operation = "create a checkpoint of";
        self.db.disable_file_deletions().map_err(|error| failure(error, operation, &self.path))?;
        let copied = fs::create_dir(dir)
            .and_then(|()| copy_database(&self.path, dir).inspect_err(|_| drop(fs::remove_dir_all(dir))));
        self.db.enable_file_deletions().map_err(|error| failure(error, operation, &self.path))?;
        copied.map_err(|error| Error::Engine {
            operation,
            path: self.path.clone(),
            detail: error.to_string(),
        })
    }
}

/// Copies a database that deletes no files meanwhile. A table file is complete before the `MANIFEST` names it, so the
/// `MANIFEST` is copied first. RocksDB removes the files of later compactions from the copy, as it does after a crash.
fn copy_database(from: &Path, to: &Path) -> io::Result<()> {
    let current = fs::read_to_string(from.join("CURRENT"))?;
    fs::copy(from.join(current.trim_end()), to.join(current.trim_end()))?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| extension == "sst" || extension == "log") {
            match fs::copy(entry.path(), to.join(entry.file_name())) {
                // A deletion had begun already, so the `MANIFEST` does not name the file.
                Err(error) if error.kind() == io::ErrorKind::NotFound && !entry.path().exists() => {}
                copied => _ = copied?,
            }
        }
    }
    fs::write(to.join("CURRENT"), current)?;
    fs::read_dir(to)?.try_for_each(|entry| fs::File::open(entry?.path())?.sync_all())?;
    fs::File::open(to)?.sync_all()
}
