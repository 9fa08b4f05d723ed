//! Removes the copies of the data that a takeover, a rollback or the conversion of a restore has superseded.
//!
//! Only the files that etcd and etcd-rs write as their data are removed. Any other file stays, such as an audit log.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::layout::{Layout, PREVIOUS};
use crate::error::{Error, Result};
use crate::in_place::ORIGINAL;

/// The copies inside a `member` directory.
const COPIES: [&str; 2] = [PREVIOUS, ORIGINAL];
/// The data in a `member` directory of either program.
const DATA: [&str; 7] = ["state", "state.part", "snapshot", "restoring", "log", "wal", "snap"];
/// The small files that describe the data.
const RECORDS: [&str; 10] = [
    "FORMAT", "LOCK", "IDENTITY", "ORIGIN", "JOINING", "LOG_DIR", "DIVERGED", "FORCED", "TAKEOVER",
    "log.lock",
];

impl Layout {
    /// Whether the data from before a takeover or a rollback still exists.
    #[must_use]
    pub fn has_previous(&self) -> bool {
        has_data(&self.previous())
    }

    /// Removes `member/previous`, `member/etcdutl` and the earlier logs in a separate `wal_dir`. Returns those that had data.
    ///
    /// # Errors
    /// A file cannot be removed. A later call continues.
    pub fn remove_old_copies(&self) -> Result<Vec<PathBuf>> {
        let mut removed = self.remove_old_logs(None)?;
        for copy in COPIES.map(|name| self.member().join(name)) {
            let had_data = has_data(&copy);
            remove_copy(&copy)?;
            removed.extend(had_data.then_some(copy));
        }
        Ok(removed)
    }

    /// Removes all copies but the one that `attempt` has left.
    pub(super) fn remove_older_copies(&self, attempt: u64) -> Result<()> {
        self.remove_old_logs(Some(&old_log_name(attempt)))?;
        COPIES.iter().try_for_each(|name| remove_copy(&self.previous().join(name)))
    }

    fn remove_old_logs(&self, kept: Option<&str>) -> Result<Vec<PathBuf>> {
        let mut removed = Vec::new();
        for entry in self.wal_dir.iter().flat_map(fs::read_dir).flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let attempt =
                name.rsplit_once('-').and_then(|(_, attempt)| u64::from_str_radix(attempt, 16).ok());
            if attempt.is_some_and(|attempt| old_log_name(attempt) == name) && Some(&*name) != kept {
                remove(&entry.path())?;
                removed.push(entry.path());
            }
        }
        Ok(removed)
    }
}

/// The directory in a separate `wal_dir` that has the logs from before an attempt.
pub(super) fn old_log_name(attempt: u64) -> String {
    format!("{PREVIOUS}-{attempt:016x}")
}

/// A link leads to a copy that the operator has moved.
fn is_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir())
}

fn has_data(copy: &Path) -> bool {
    is_directory(copy) && DATA.iter().any(|name| copy.join(name).exists())
}

fn remove_copy(copy: &Path) -> Result<()> {
    if !is_directory(copy) {
        return Ok(());
    }
    COPIES.iter().try_for_each(|name| remove_copy(&copy.join(name)))?;
    RECORDS.iter().chain(&DATA).try_for_each(|name| remove(&copy.join(name)))?;
    // This fails if other files are left.
    drop(fs::remove_dir(copy));
    Ok(())
}

/// Removes a file or a directory, if it exists. It follows no link.
pub(super) fn remove(path: &Path) -> Result<()> {
    let removed: io::Result<()> =
        if is_directory(path) { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(Error::io(format!("remove {}", path.display()))(error))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: deleted secrets stayed in these copies for ever, and each conversion nested another one.
    #[test]
    fn only_superseded_data_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout { data_dir: dir.path().join("data"), wal_dir: Some(dir.path().join("wal")) };
        let older = [
            "data/member/previous/previous/snap/db",
            "data/member/previous/etcdutl/snap/db",
            "wal/previous-0000000000000006/0.wal",
        ];
        let last = [
            "data/member/previous/state/1.sst",
            "data/member/previous/FORMAT",
            "data/member/etcdutl/wal/0.wal",
            "wal/previous-0000000000000007/log/CURRENT",
        ];
        let kept = [
            "data/member/snap/db",
            "data/member/TAKEOVER",
            "data/member/previous/audit.log",
            "data/standby-a-revision-5.db",
            "wal/0.wal",
            "wal/previous-1/0.wal",
        ];
        for path in older.iter().chain(&last).chain(&kept).map(|path| dir.path().join(path)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let existing = |paths: &[&str]| paths.iter().filter(|path| dir.path().join(path).exists()).count();
        layout.remove_older_copies(7).unwrap();
        assert_eq!([existing(&older), existing(&last)], [0, last.len()]);
        assert!(layout.has_previous());
        assert_eq!(layout.remove_old_copies().unwrap().len(), 3);
        assert_eq!([existing(&last), existing(&kept)], [0, kept.len()]);
        assert!(!layout.has_previous() && layout.remove_old_copies().unwrap().is_empty());

        std::os::unix::fs::symlink(layout.member(), layout.member().join(ORIGINAL)).unwrap();
        layout.remove_old_copies().unwrap();
        assert_eq!(existing(&kept), kept.len());
    }
}
