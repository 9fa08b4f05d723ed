//! Copies the files of a stopped member for an offline tool. RocksDB changes the files that it opens, and these
//! may be the last ones of a cluster.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use super::{DIVERGED, DataDir, LOG, check_format, copied_over, lock, private_dir};
use crate::error::{Error, Result};

/// The directory of the log has this name, and the files beside it begin with it.
const LOG_FILES: &str = "log";

impl DataDir {
    /// The directory that contains the log of the stopped member in `member`; `None` if there never was a log.
    ///
    /// # Errors
    /// Fails if the record of the location cannot be read.
    pub(crate) fn log_parent(member: &Path) -> Result<Option<PathBuf>> {
        let mark = member.join(LOG);
        let recorded = match fs::read_to_string(&mark) {
            Ok(text) => PathBuf::from(text.strip_suffix('\n').unwrap_or(&text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(member.join(LOG_FILES).exists().then(|| member.to_owned()));
            }
            Err(source) => return Err(Error::io(format!("read {}", mark.display()))(source)),
        };
        let parent = recorded.parent().unwrap_or(member);
        // The record is an absolute path. A log inside the directory was moved or copied with the directory.
        let inside = parent.ancestors().find(|dir| dir.ends_with("member"));
        let moved = inside.and_then(|old| parent.strip_prefix(old).ok()).map(|rest| member.join(rest));
        Ok(Some(moved.filter(|dir| dir.join(LOG_FILES).exists()).unwrap_or_else(|| parent.to_owned())))
    }

    /// Whether the member in `member` has stopped because it diverged.
    pub(crate) fn has_diverged(member: &Path) -> bool {
        member.join(DIVERGED).exists()
    }

    /// Copies the directory `member` and the log in `log_parent` to the new directory `to`. Returns `None` while
    /// a member runs on these files.
    ///
    /// # Errors
    /// Fails if the directory has a newer format, or a file cannot be read or written.
    pub(crate) fn copy_stopped(member: &Path, log_parent: Option<&Path>, to: &Path) -> Result<Option<Self>> {
        let format = member.join("FORMAT");
        if format.exists() {
            check_format(&format)?;
        }
        let locks = [member.join("LOCK")].into_iter().chain(log_parent.map(|dir| dir.join("log.lock")));
        // A copy of a directory may lack its lock files.
        let locks: Vec<File> = locks.filter_map(|path| File::open(path).ok()).collect();
        if locks.iter().any(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))) {
            return Ok(None);
        }
        Self::copy_locked(member, log_parent, to).map(Some)
    }

    /// Like [`copy_stopped`](Self::copy_stopped), for a caller that has locked the files.
    pub(crate) fn copy_locked(member: &Path, log_parent: Option<&Path>, to: &Path) -> Result<Self> {
        private_dir(to)?;
        let is_log =
            |path: &Path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(LOG_FILES));
        copy(member, to, &|path| !is_log(path) && (path.is_file() || path.ends_with("state")))?;
        if let Some(log_parent) = log_parent {
            copy(log_parent, to, &is_log)?;
        }
        copied_over::prefer_newer_files(to, Some(to))?;
        Ok(Self { state: to.join("state"), member: to.to_owned(), initialized: true, lock: lock(to)? })
    }
}

/// Copies the wanted files and directories of `from` into `to`. The copies are writable, also if the originals
/// are not.
fn copy(from: &Path, to: &Path, is_wanted: &dyn Fn(&Path) -> bool) -> Result<()> {
    let list = || Error::io(format!("list {}", from.display()));
    for entry in fs::read_dir(from).map_err(list())? {
        let entry = entry.map_err(list())?;
        let source = entry.path();
        let target = to.join(entry.file_name());
        if !is_wanted(&source) {
            continue;
        }
        let failed = Error::io(format!("copy {} to {}", source.display(), target.display()));
        if source.is_dir() {
            fs::create_dir(&target).map_err(failed)?;
            copy(&source, &target, &|_| true)?;
        } else {
            let copy_file = || io::copy(&mut File::open(&source)?, &mut File::create_new(&target)?);
            copy_file().map_err(failed)?;
        }
    }
    Ok(())
}
