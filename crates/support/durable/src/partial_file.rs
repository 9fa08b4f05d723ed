//! A large file that gets its name only when it is complete.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// A private file with one writer. Dropping it deletes the file, unless that was renamed.
#[derive(Debug)]
pub struct PartialFile {
    file: File,
    path: PathBuf,
}

impl PartialFile {
    /// Creates `PATH.part`.
    ///
    /// # Errors
    /// As [`create`](Self::create). Also if `path` is a directory or a device, which a rename would not write to.
    pub fn beside(path: &Path) -> io::Result<Self> {
        check_regular(path, path.metadata())?;
        let mut partial = path.as_os_str().to_owned();
        partial.push(".part");
        Self::create(partial.into())
    }

    /// Waits for another writer of `path`, and replaces the remains of a killed one.
    ///
    /// # Errors
    /// The file cannot be created or locked, or is a symbolic link.
    pub fn create(path: PathBuf) -> io::Result<Self> {
        loop {
            check_regular(&path, path.symlink_metadata())?;
            let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
            file.lock()?;
            // The earlier holder of the lock has renamed or deleted its file.
            if is_at(&file, &path) {
                return file.set_len(0).map(|()| Self { file, path });
            }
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
    /// As [`publish`](crate::publish).
    pub fn publish(self, path: &Path) -> io::Result<()> {
        crate::publish(&self.file, &self.path, path)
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
    identity(file.metadata()).is_some_and(|open| Some(open) == identity(path.symlink_metadata()))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn concurrent_writers_publish_only_complete_files() {
        let dir = tempfile::tempdir().unwrap();
        let (path, remains) = (&dir.path().join("file"), dir.path().join("file.part"));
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
