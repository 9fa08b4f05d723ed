//! Distinguishes a backup directory on a network mount from an empty mount point.
//!
//! The mounted directory gets the subdirectory [`MARK`], which listings of a backup skip. The members' location
//! leads through it, as in
//! `/mnt/backup/.mounted/..`. Without the mount, that path does not exist, so a member of any release finds its backup
//! unreachable instead of empty. `init` marks a location that is new or has a backup. If it cannot, the script `install` does.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

const MARK: &str = ".mounted";

/// The path to a directory that exists only while the directory has its mark.
pub(super) fn through_mark(directory: &str) -> String {
    format!("{directory}/{MARK}/..")
}

/// The reverse of [`through_mark`]. Any other path stays as it is.
pub(super) fn without_mark(path: &str) -> &str {
    path.strip_suffix(&through_mark("")).unwrap_or(path)
}

pub(super) fn is_marked(directory: &Path) -> bool {
    directory.join(MARK).is_dir()
}

/// Whether a directory has the folder of a chain, which is named by two hexadecimal numbers.
pub(super) fn has_backup(directory: &Path) -> bool {
    let is_chain = |name: &str| {
        name.split_once('-').is_some_and(|(cluster, chain)| (cluster.len(), chain.len()) == (16, 12))
    };
    fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .any(|entry| is_chain(&entry.file_name().to_string_lossy()))
}

/// Fails if the directory does not exist.
pub(super) fn mark(directory: &Path) -> io::Result<()> {
    let mark = directory.join(MARK);
    fs::create_dir(&mark)?;
    // The members run as another user. Some network file systems have no permissions.
    drop(fs::set_permissions(&mark, Permissions::from_mode(0o755)));
    durable::sync_name(&mark)
}
