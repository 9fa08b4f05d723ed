//! A large file that gets its name only when it is complete.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// A private file with one writer. Dropping it deletes the file, unless that was renamed.
///
/// A lock keeps other writers out. On a file system without locks, a later writer takes the name for a new
/// file, and the earlier one cannot publish.
#[derive(Debug)]
pub struct PartialFile {
    file: File,
    path: PathBuf,
    is_locked: bool,
}

impl PartialFile {
    /// Returns `PATH.part`.
    pub fn name_for(path: &Path) -> PathBuf {
        let mut partial = path.as_os_str().to_owned();
        partial.push(".part");
        partial.into()
    }

    /// Creates `PATH.part`.
    ///
    /// # Errors
    /// As [`create`](Self::create). Also if `path` is a directory or a device, which a rename would not write to.
    pub fn beside(path: &Path) -> io::Result<Self> {
        check_regular(path, path.metadata())?;
        Self::create(&Self::name_for(path))
    }

    /// Waits for another writer of `path`, and replaces the remains of a killed one.
    ///
    /// # Errors
    /// The file cannot be created, or is a symbolic link.
    pub fn create(path: &Path) -> io::Result<Self> {
        loop {
            check_regular(path, path.symlink_metadata())?;
            if let Some(created) = Self::open(path, |file| file.lock().map_err(TryLockError::Error))? {
                return Ok(created);
            }
        }
    }

    /// As [`create`](Self::create), but returns `None` instead of waiting, and follows a symbolic link.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn try_create(path: &Path) -> io::Result<Option<Self>> {
        Self::open(path, File::try_lock)
    }

    fn open(path: &Path, lock: impl FnOnce(&File) -> Result<(), TryLockError>) -> io::Result<Option<Self>> {
        let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
        match lock(&file) {
            // The earlier holder of the lock may have renamed or deleted its file.
            Ok(()) if is_at(&file, path) => {
                file.set_len(0)?;
                Ok(Some(Self { file, path: path.to_owned(), is_locked: true }))
            }
            // The file system has no locks, which must not prevent a backup.
            Err(TryLockError::Error(error)) if error.kind() != io::ErrorKind::Interrupted => {
                drop(file);
                Self::take_name(path)
            }
            _ => Ok(None),
        }
    }

    /// The file at `path` may still have a writer, so it is not reused.
    fn take_name(path: &Path) -> io::Result<Option<Self>> {
        let create = || File::options().write(true).create_new(true).mode(0o600).open(path);
        match fs::remove_file(path).and_then(|()| create()) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) => {
                Ok(None)
            }
            file => Ok(Some(Self { file: file?, path: path.to_owned(), is_locked: false })),
        }
    }

    /// The open file.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Its temporary name.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Makes the file durable as `path`.
    ///
    /// # Errors
    /// As [`publish`](crate::publish). Also if a later writer has taken the temporary name.
    pub fn publish(self, path: &Path) -> io::Result<()> {
        // The sync may take long, so the check follows it.
        self.file.sync_all()?;
        if !self.is_locked && !is_at(&self.file, &self.path) {
            return Err(io::Error::other(
                "another writer has begun the same file, and the file system has no locks",
            ));
        }
        fs::rename(&self.path, path)?;
        crate::sync_name(path)
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if is_at(&self.file, &self.path) {
            fs::remove_file(&self.path).ok();
        }
    }
}

fn check_regular(path: &Path, found: io::Result<fs::Metadata>) -> io::Result<()> {
    if found.is_ok_and(|found| !found.is_file()) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{} is not a regular file", path.display()),
        ));
    }
    Ok(())
}

fn is_at(file: &File, path: &Path) -> bool {
    let identity = |found: io::Result<fs::Metadata>| found.ok().map(|found| (found.dev(), found.ino()));
    identity(file.metadata()).is_some_and(|open| Some(open) == identity(path.metadata()))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    /// Regression: both wrote into one file, and the first to finish published the mixture.
    #[test]
    fn without_locks_only_the_later_of_two_writers_publishes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let part = dir.path().join("file.part");
        let open = |kind: io::ErrorKind| {
            PartialFile::open(&part, |_| Err(TryLockError::Error(kind.into()))).unwrap()
        };
        fs::write(&part, "left by a killed writer").unwrap();
        let [earlier, later] = [io::ErrorKind::Unsupported; 2].map(|kind| open(kind).unwrap());
        later.file().write_all(b"later").unwrap();
        earlier.file().write_all(b"earlier").unwrap();
        assert!(earlier.publish(&path).unwrap_err().to_string().contains("another writer"));
        assert!(open(io::ErrorKind::Interrupted).is_none(), "a signal does not mean that locks are missing");
        later.publish(&path).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"later");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn concurrent_writers_publish_only_complete_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = &dir.path().join("file");
        let remains = dir.path().join("file.part");
        fs::write(&remains, [9; 500]).unwrap();
        std::thread::scope(|scope| {
            for writer in 0..8 {
                scope.spawn(move || {
                    let partial = PartialFile::beside(path).unwrap();
                    (0..100).for_each(|_| partial.file().write_all(&[writer]).unwrap());
                    if writer % 2 == 0 {
                        partial.publish(path).unwrap();
                        let found = fs::read(path).unwrap();
                        assert_eq!(found, [found[0] & !1; 100]);
                    }
                });
            }
        });
        std::os::unix::fs::symlink(path, remains).unwrap();
        PartialFile::beside(path).unwrap_err();
        assert_eq!(fs::read(path).unwrap().len(), 100);
    }
}
