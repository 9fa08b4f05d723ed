//! The files that a run is going to write.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use durable::PartialFile;

use crate::failure::{Failure, Outcome};
use crate::go;

pub(super) const PUBLIC: u32 = 0o644;
pub(super) const PRIVATE: u32 = 0o600;
pub(super) const SCRIPT: u32 = 0o700;

#[derive(Debug)]
enum FileChange {
    Contents { bytes: Vec<u8>, mode: u32 },
    Link { target: String },
}

/// Changes below a directory, in the order in which they are written. Names are relative to that directory.
#[derive(Debug)]
pub(super) struct FileChanges {
    directory: PathBuf,
    changes: Vec<(String, FileChange)>,
}

impl FileChanges {
    pub(super) fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), changes: Vec::new() }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Whether the file is on the disk, perhaps as a broken link.
    pub(super) fn exists(&self, name: &str) -> bool {
        self.path(name).symlink_metadata().is_ok()
    }

    /// The file as it is on the disk; `None` if it is missing.
    pub(super) fn read(&self, name: &str) -> Outcome<Option<Vec<u8>>> {
        let path = self.path(name);
        match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound && !self.exists(name) => Ok(None),
            read => read.map(Some).map_err(failed(&path)),
        }
    }

    /// An error about a file's contents.
    pub(super) fn invalid(&self, name: &str, error: impl std::fmt::Display) -> Failure {
        Failure::error(format!("{}: {error}", self.path(name).display()))
    }

    pub(super) fn replace(&mut self, name: &str, contents: impl Into<Vec<u8>>, mode: u32) {
        self.changes.push((name.to_owned(), FileChange::Contents { bytes: contents.into(), mode }));
    }

    /// Adds a file unless it exists.
    pub(super) fn create(&mut self, name: &str, contents: impl Into<Vec<u8>>, mode: u32) {
        if !self.exists(name) {
            self.replace(name, contents, mode);
        }
    }

    /// Adds a symbolic link, in place of any file with its name.
    pub(super) fn link(&mut self, name: &str, target: String) {
        self.changes.push((name.to_owned(), FileChange::Link { target }));
    }

    /// The names of the changed files in a subdirectory.
    pub(super) fn names_in<'a>(&'a self, subdirectory: &'a str) -> impl Iterator<Item = &'a str> {
        self.changes.iter().filter_map(move |(name, _)| name.strip_prefix(subdirectory)?.strip_prefix('/'))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub(super) fn write(&self) -> Outcome {
        self.changes.iter().try_for_each(|(name, change)| {
            let path = self.path(name);
            write(&path, change).map_err(failed(&path))
        })
    }
}

fn write(path: &Path, change: &FileChange) -> io::Result<()> {
    durable::create_dirs(path.parent().unwrap_or(path), 0o700)?;
    match change {
        FileChange::Contents { bytes, mode } => {
            let partial = PartialFile::beside(path)?;
            partial.file().write_all(bytes)?;
            partial.file().set_permissions(Permissions::from_mode(*mode))?;
            partial.publish(path)
        }
        FileChange::Link { target } => {
            let partial = path.with_extension("part");
            // An interrupted run may have left one.
            drop(fs::remove_file(&partial));
            // exFAT and some shares have no links.
            symlink(target, &partial)
                .or_else(|_| fs::copy(path.with_file_name(target), &partial).map(drop))?;
            fs::rename(partial, path).and_then(|()| durable::sync_name(path))
        }
    }
}

pub(super) fn failed(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::error(format!("{}: {}", path.display(), go::os_error(&error)))
}
