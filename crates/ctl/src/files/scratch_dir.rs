//! A private directory for temporary copies of the data. The next command deletes the directory of a killed one,
//! which would take the space that a repetition needs.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use tempfile::TempDir;

const PREFIX: &str = "etcd-rs-scratch-";
/// The owner of a directory locks this file, and then writes to it.
const LOCK: &str = "LOCK";

/// Dropping it deletes the directory. The fields are in the order of their deletion.
#[derive(Debug)]
pub struct ScratchDir {
    contents: TempDir,
    _lock: File,
    _outer: TempDir,
}

impl ScratchDir {
    pub fn create(parent: &Path) -> io::Result<Self> {
        let private = Permissions::from_mode(0o700);
        let outer = tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(parent)?;
        let user = outer.path().metadata()?.uid();
        for entry in fs::read_dir(parent).into_iter().flatten().map_while(Result::ok) {
            if entry.file_name().to_string_lossy().starts_with(PREFIX)
                && entry.metadata().is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == user)
                && is_abandoned(&entry.path()).unwrap_or(false)
            {
                drop(fs::remove_dir_all(entry.path()));
            }
        }
        let mut lock = File::create(outer.path().join(LOCK))?;
        // On a file system without locks, no directory counts as abandoned.
        if lock.try_lock().is_ok() {
            lock.write_all(b"\n")?;
        }
        Ok(Self { contents: TempDir::with_prefix_in("data-", outer.path())?, _lock: lock, _outer: outer })
    }

    pub fn path(&self) -> &Path {
        self.contents.path()
    }
}

fn is_abandoned(dir: &Path) -> io::Result<bool> {
    let lock = File::open(dir.join(LOCK))?;
    Ok(lock.metadata()?.len() > 0 && lock.try_lock_shared().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_directory_of_a_killed_command_is_deleted() {
        let parent = tempfile::tempdir().unwrap();
        let running = ScratchDir::create(parent.path()).unwrap();
        let others = [("etcd-rs-scratch-killed", "\n"), ("etcd-rs-scratch-starting", ""), ("foreign", "\n")];
        for (name, text) in others {
            fs::create_dir(parent.path().join(name)).unwrap();
            fs::write(parent.path().join(name).join(LOCK), text).unwrap();
        }
        drop(ScratchDir::create(parent.path()).unwrap());
        assert!(running.path().exists());
        assert_eq!(others.map(|(name, _)| parent.path().join(name).exists()), [false, true, true]);
    }
}
