//! The place of the saved machine in the directory of a member.
//!
//! The file is never changed, only replaced by one with a later position. So the log may be purged up to any position
//! that was read here, and a hard link is a complete snapshot.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use durable::{DirectoryLock, PartialFile};
use parking_lot::Mutex;

use super::machine_writer::fill;
use crate::application::Applied;
use crate::error::Error;

pub(super) const NAME: &str = "raftlog-machine";
const LOCK: &str = "raftlog-machine.lock";
const SAVING: &str = "raftlog-machine.tmp";
const INSTALLING: &str = "raftlog-machine.new";

pub(super) struct StateDir {
    dir: PathBuf,
    /// The directory stays open, so that the sync after a rename needs no file descriptor.
    names: File,
    /// The lock of the directory, until it is closed. A save holds the mutex.
    lock: Mutex<Option<DirectoryLock>>,
    /// The position of the file.
    saved: Mutex<Applied>,
}

impl StateDir {
    /// Creates and locks `dir`. The file is read, and first written, before the log takes its own lock.
    /// Waits for a replica that is still stopping, until the open `is_cancelled`.
    pub(super) fn lock(dir: &Path, is_cancelled: &dyn Fn() -> bool) -> Result<Self, Error> {
        let path = || dir.to_owned();
        let failed =
            |error: io::Error| Error::Io { operation: "opening", path: path(), message: error.to_string() };
        durable::create_dirs(dir, 0o700).map_err(failed)?;
        let lock = DirectoryLock::acquire(dir, LOCK, is_cancelled).map_err(|error| match error {
            TryLockError::WouldBlock => Error::Locked { path: path() },
            TryLockError::Error(error) => failed(error),
        })?;
        let names = File::open(dir).map_err(failed)?;
        // A killed process may not have synced the name, and the log is purged up to this state.
        names.sync_all().map_err(failed)?;
        Ok(Self { dir: path(), names, lock: Mutex::new(Some(lock)), saved: Mutex::default() })
    }

    pub(super) fn path(&self) -> PathBuf {
        self.dir.join(NAME)
    }

    /// Whether `path` names the saved machine.
    pub(super) fn has(&self, path: &Path) -> bool {
        path.canonicalize().is_ok_and(|path| self.path().canonicalize().is_ok_and(|own| own == path))
    }

    pub(super) fn saved(&self) -> Applied {
        self.saved.lock().clone()
    }

    /// Records the position of the loaded file, and deletes the remains of interrupted writes, which may fill the disk.
    pub(super) fn loaded(&self, applied: Applied) {
        *self.saved.lock() = applied;
        for name in [SAVING, INSTALLING] {
            fs::remove_file(self.dir.join(name)).ok();
        }
    }

    /// Replaces the file. `write` returns the position of what it has written.
    pub(super) fn save(&self, write: impl FnOnce(&mut dyn Write) -> io::Result<Applied>) -> io::Result<()> {
        let lock = self.lock.lock();
        lock.as_ref().ok_or_else(|| io::Error::other("the member has stopped"))?;
        let file = PartialFile::create(&self.dir.join(SAVING))?;
        let applied = fill(&file, write)?;
        if let Some(replaced) = self.replace(file.path(), &applied)? {
            host::free_deleted_file(&replaced).ok();
        }
        Ok(())
    }

    /// Replaces the file with a received one, which is synced. Commands wait for this, so the old file is freed at once.
    pub(super) fn install(&self, received: &Path, applied: &Applied) -> io::Result<()> {
        fs::set_permissions(received, Permissions::from_mode(0o600)).ok();
        match self.replace(received, applied) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                let copy = PartialFile::create(&self.dir.join(INSTALLING))?;
                fill(&copy, |to| io::copy(&mut File::open(received)?, to))?;
                self.replace(copy.path(), applied).map(drop)
            }
            replaced => replaced.map(drop),
        }
    }

    /// Returns the old file, so that it is freed after the mutex is released.
    fn replace(&self, complete: &Path, applied: &Applied) -> io::Result<Option<File>> {
        let mut saved = self.saved.lock();
        // A snapshot may have been installed during a save.
        if applied.last <= saved.last {
            return Ok(None);
        }
        let replaced = File::options().write(true).open(self.path()).ok();
        fs::rename(complete, self.path())?;
        self.names.sync_all()?;
        saved.clone_from(applied);
        Ok(replaced)
    }

    /// Puts the file into `dir`, and returns its position.
    pub(super) fn link_into(&self, dir: &Path) -> io::Result<Applied> {
        let saved = self.saved.lock();
        let link = dir.join(NAME);
        fs::hard_link(self.path(), &link).or_else(|_| fs::copy(self.path(), &link).map(drop))?;
        Ok(saved.clone())
    }

    /// Waits for a save in flight, and unlocks the directory.
    pub(super) fn close(&self) {
        self.lock.lock().take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::application::LogId;

    #[test]
    fn a_save_does_not_replace_a_snapshot_that_was_installed_meanwhile() {
        let at = |index| Applied { last: Some(LogId { term: 1, index }), membership: None };
        for (saved, winner) in [(5, "received"), (12, "saved")] {
            let dir = tempfile::tempdir().unwrap();
            let state_dir = StateDir::lock(dir.path(), &|| false).unwrap();
            let received = dir.path().join("received");
            fs::write(&received, "received").unwrap();
            let write = |to: &mut dyn Write| {
                state_dir.install(&received, &at(9))?;
                to.write_all(b"saved").map(|()| at(saved))
            };
            state_dir.save(write).unwrap();
            assert_eq!(fs::read_to_string(state_dir.path()).unwrap(), winner);
            assert_eq!((state_dir.saved(), fs::read_dir(dir.path()).unwrap().count()), (at(saved.max(9)), 2));
        }
    }
}
