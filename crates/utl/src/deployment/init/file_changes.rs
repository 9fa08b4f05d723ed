//! The files that a run is going to write.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use ctl::failure::{Failure, Result};
use ctl::go;
use durable::PartialFile;

pub(super) const PUBLIC: u32 = 0o644;
pub(super) const PRIVATE: u32 = 0o600;
pub(super) const SCRIPT: u32 = 0o700;

#[derive(Debug)]
enum FileChange {
    Contents { bytes: Vec<u8>, mode: u32 },
    Removal,
}

/// Changes below a directory, in the order in which they are written. Names are relative to that directory.
///
/// Reads see the directory as it will be after these changes.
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

    fn pending(&self, name: &str) -> Option<&FileChange> {
        self.changes.iter().rfind(|(changed, _)| changed == name).map(|(_, change)| change)
    }

    /// A broken link exists, too.
    pub(super) fn exists(&self, name: &str) -> bool {
        let on_disk = || self.path(name).symlink_metadata().is_ok();
        self.pending(name).map_or_else(on_disk, |change| matches!(change, FileChange::Contents { .. }))
    }

    /// `None` if the file is missing.
    pub(super) fn read(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let path = self.path(name);
        match self.pending(name) {
            Some(FileChange::Contents { bytes, .. }) => Ok(Some(bytes.clone())),
            _ if !self.exists(name) => Ok(None),
            _ => fs::read(&path).map(Some).map_err(failed(&path)),
        }
    }

    /// The [clean text](clean_text) of a file. CR alone ends a line, too, as for systemd.
    pub(super) fn read_text(&self, name: &str) -> Result<Option<String>> {
        let Some(bytes) = self.read(name)? else { return Ok(None) };
        let text = str::from_utf8(&bytes).ok().filter(|text| !text.contains('\0'));
        let text = text.ok_or_else(|| self.invalid(name, "this is not UTF-8 text; save it as UTF-8"))?;
        Ok(Some(clean_text(text.trim_start_matches('\u{feff}')).replace('\r', "\n")))
    }

    /// The files in a subdirectory, without the leftovers that `install` skips, too.
    pub(super) fn files_in(&self, subdirectory: &str) -> Result<BTreeSet<String>> {
        let path = self.path(subdirectory);
        let mut files: BTreeSet<String> = self.names_in(subdirectory).map(str::to_owned).collect();
        match fs::read_dir(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            entries => {
                for entry in entries.map_err(failed(&path))? {
                    let entry = entry.map_err(failed(&path))?;
                    files.extend(entry.file_name().into_string().ok().filter(|_| !entry.path().is_dir()));
                }
            }
        }
        files.retain(|file| {
            let is_partial = Path::new(file).extension().is_some_and(|extension| extension == "part");
            !(file.starts_with('.') || file.ends_with('~') || is_partial)
                && self.exists(&format!("{subdirectory}/{file}"))
        });
        Ok(files)
    }

    /// An error about a file's contents.
    pub(super) fn invalid(&self, name: &str, error: impl std::fmt::Display) -> Failure {
        Failure::error(format!("{}: {error}", self.path(name).display()))
    }

    pub(super) fn replace(&mut self, name: &str, contents: impl Into<Vec<u8>>, mode: u32) {
        self.changes.retain(|(changed, _)| changed != name);
        self.changes.push((name.to_owned(), FileChange::Contents { bytes: contents.into(), mode }));
    }

    /// Rewrites a script that has got CRLF line ends or has lost its permission to run, as in git or zip.
    pub(super) fn repair_script(&mut self, name: &str, mode: u32) -> Result {
        let (Some(bytes), Some(text)) = (self.read(name)?, self.read_text(name)?) else { return Ok(()) };
        let lacks_mode = |found: fs::Metadata| found.permissions().mode() & mode != mode;
        if bytes != text.as_bytes() || self.path(name).metadata().is_ok_and(lacks_mode) {
            self.replace(name, text, mode);
        }
        Ok(())
    }

    /// Adds a file unless it exists.
    pub(super) fn create(&mut self, name: &str, contents: impl Into<Vec<u8>>, mode: u32) {
        if !self.exists(name) {
            self.replace(name, contents, mode);
        }
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.changes.push((name.to_owned(), FileChange::Removal));
    }

    /// The names of the changed files in a subdirectory.
    pub(super) fn names_in<'a>(&'a self, subdirectory: &'a str) -> impl Iterator<Item = &'a str> {
        self.changes.iter().filter_map(move |(name, _)| name.strip_prefix(subdirectory)?.strip_prefix('/'))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub(super) fn write(&self) -> Result {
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
            // A link of 0.1.4 may have lost its target.
            if path.is_symlink() && !path.exists() {
                fs::remove_file(path)?;
            }
            let partial = PartialFile::beside(path)?;
            partial.file().write_all(bytes)?;
            partial.file().set_permissions(Permissions::from_mode(*mode))?;
            partial.publish(path)
        }
        FileChange::Removal => fs::remove_file(path).and_then(|()| durable::sync_name(path)),
    }
}

/// A text with Unix line ends.
pub(super) fn clean_text(text: &str) -> String {
    text.replace("\r\n", "\n")
}

pub(crate) fn failed(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::error(format!("{}: {}", path.display(), go::os_error(&error)))
}
