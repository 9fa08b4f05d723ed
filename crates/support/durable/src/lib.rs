//! Replaces files so that a crash leaves the old or the new contents: write, sync, rename, sync the directory.
//!
//! [`write()`] does all four steps. A caller that writes a large file or a directory itself ends with [`publish`].

pub mod descriptors;
mod directory_lock;
mod paced_writer;
mod partial_file;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

pub use self::directory_lock::DirectoryLock;
pub use self::{
    paced_writer::{MissingSpace, PacedWriter},
    partial_file::PartialFile,
};

/// Replaces a small file, by way of a file with the extension `tmp`. `mode` has the permissions, before the umask.
///
/// # Errors
/// A step failed. The file then has its old or its new contents.
pub fn write(path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
    file.write_all(contents)?;
    publish(&file, &temporary, path)
}

/// Renames the complete file or directory `written` from `temporary` to `path` in the same directory. The files in
/// a directory must be synced already.
///
/// # Errors
/// A step failed. `path` then has its old or its new contents.
pub fn publish(written: &File, temporary: &Path, path: &Path) -> io::Result<()> {
    written.sync_all()?;
    fs::rename(temporary, path)?;
    sync_name(path)
}

/// Creates a directory and its missing parents, and syncs their names. `mode` has the permissions, before the umask.
///
/// # Errors
/// A directory cannot be created, or its parent cannot be read or synced.
pub fn create_dirs(dir: &Path, mode: u32) -> io::Result<()> {
    let missing: Vec<_> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
    fs::DirBuilder::new().recursive(true).mode(mode).create(dir)?;
    missing.into_iter().try_for_each(sync_name)
}

/// Takes all permissions from the group and from other users, if `path` exists.
///
/// A failure is only logged, because a process may use files that it does not own, and some file systems have no
/// permissions.
pub fn make_private(path: &Path) {
    let Ok(mode) = fs::metadata(path).map(|found| found.permissions().mode()) else { return };
    if mode & 0o077 != 0
        && let Err(error) = fs::set_permissions(path, fs::Permissions::from_mode(mode & !0o077))
    {
        tracing::warn!(path = %path.display(), %error, "cannot close stored data to other users");
    }
}

/// Syncs the directory that contains `path`. Until then a crash may lose a new name, and all synced data under it.
///
/// # Errors
/// The directory cannot be read or synced.
pub fn sync_name(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent() else { return Ok(()) };
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    descriptors::retry(|| File::open(parent))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn only_new_directories_get_the_mode() {
        let dir = tempfile::tempdir().unwrap();
        create_dirs(&dir.path().join("a/b"), 0o700).unwrap();
        create_dirs(&dir.path().join("a/b"), 0o777).unwrap();
        for name in ["a", "a/b"] {
            assert_eq!(fs::metadata(dir.path().join(name)).unwrap().mode() & 0o777, 0o700);
        }
    }

    #[test]
    fn a_write_replaces_the_remains_of_a_crash_and_a_failed_one_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("FILE");
        let temporary = dir.path().join("FILE.tmp");
        fs::write(&temporary, "left by a crash").unwrap();
        write(&path, b"first", 0o600).unwrap();
        fs::create_dir(&temporary).unwrap();
        write(&path, b"second", 0o600).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"first");
    }
}
