//! Tracks which files are the current data, so that all data can be replaced atomically: a crash leaves
//! either the old files or the new ones.
//!
//! The first generation of files is in the directory itself, each later one in its own subdirectory. A small
//! pointer file names the current generation. It is replaced only by a rename, so at any moment exactly one
//! generation is current:
//!
//! ```text
//! state/000012.sst ..          generation 0 (until it is removed)
//! state/generation-1/..        generation 1
//! state/GENERATION             "1"; without this file, generation 0 is current
//! ```
//!
//! [`Incoming`] is a generation that is being created. The next open removes what a crash leaves of
//! generations that are not current.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::{Error, Result};

/// The pointer file, which names the current generation.
const POINTER: &str = "GENERATION";
/// The new pointer file, before it is renamed.
const NEXT_POINTER: &str = "GENERATION.tmp";
const PREFIX: &str = "generation-";
/// The extension of files that RocksDB never modifies, so they can be hard-linked.
const IMMUTABLE: &str = "sst";

/// A step in replacing a generation, for tests that crash after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// One file of the new generation is copied; others may be missing.
    Copied,
    /// All files are copied and synced.
    Synced,
    /// The database has been opened, so it is complete.
    Opened,
    /// The new pointer file exists beside the old one.
    Pointed,
    /// The new generation is current.
    Switched,
}

/// The files of one generation. Once another generation has [replaced](Self::retire) it, dropping this value
/// deletes them.
#[derive(Debug)]
pub(super) struct Generation {
    root: PathBuf,
    number: u64,
    retired: AtomicBool,
}

impl Generation {
    /// The current generation in a directory, which is created if it does not exist.
    pub(super) fn current(root: &Path) -> Result<Self> {
        create_durable_dir(root).map_err(|error| failure("create", root, &error))?;
        Self::find(root)
    }

    /// The generation that the pointer file names. This changes no file.
    pub(super) fn find(root: &Path) -> Result<Self> {
        let pointer = root.join(POINTER);
        let number = match fs::read(&pointer) {
            Ok(text) => String::from_utf8_lossy(&text)
                .trim()
                .parse()
                .map_err(|_| Error::Corrupt { path: pointer, detail: "the file has no number".to_owned() })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(error) => return Err(failure("read", &pointer, &error)),
        };
        Ok(Self::new(root, number))
    }

    /// Checks that this generation, which has no database, belongs to a new directory. Every later
    /// generation has a database before it becomes current, and generation 0 loses its own only after that.
    pub(super) fn check_new(&self) -> Result<()> {
        if self.number > 0 {
            let detail = format!("the database that {POINTER} names is missing");
            return Err(Error::Corrupt { path: self.dir(), detail });
        }
        let entries = match fs::read_dir(&self.root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries.and_then(Iterator::collect::<io::Result<Vec<_>>>),
        };
        let entries = entries.map_err(|error| failure("read", &self.root, &error))?;
        let Some(number) = entries.iter().filter_map(|entry| numbered(&entry.path())).min() else {
            return Ok(());
        };
        let detail = format!(
            "the file is missing or wrong; the data is in {PREFIX}{number}, so it should say {number}"
        );
        Err(Error::Corrupt { path: self.root.join(POINTER), detail })
    }

    fn new(root: &Path, number: u64) -> Self {
        Self { root: root.to_owned(), number, retired: false.into() }
    }

    /// The generation's directory.
    pub(super) fn dir(&self) -> PathBuf {
        match self.number {
            0 => self.root.clone(),
            number => self.root.join(format!("{PREFIX}{number}")),
        }
    }

    /// Marks the generation as replaced; its files are deleted when this value is dropped.
    pub(super) fn retire(&self) {
        self.retired.store(true, Ordering::Release);
    }

    /// Whether another generation has replaced this one.
    pub(super) fn is_retired(&self) -> bool {
        self.retired.load(Ordering::Acquire)
    }

    /// Deletes the files of all other generations. This one must be current and complete.
    pub(super) fn clear_others(&self) -> Result<()> {
        let clear = || {
            // A killed process may have switched the pointer without syncing it.
            File::open(&self.root)?.sync_all()?;
            remove_if_there(&self.root.join(NEXT_POINTER))?;
            for entry in fs::read_dir(&self.root)? {
                let path = entry?.path();
                if numbered(&path).is_some_and(|number| number != self.number) {
                    fs::remove_dir_all(&path)?;
                }
            }
            if self.number > 0 { remove_files(&self.root) } else { Ok(()) }
        };
        clear().map_err(|error| failure("remove old files in", &self.root, &error))
    }

    /// Creates the next generation with a copy of the files in `from`.
    pub(super) fn next(&self, from: &Path, at: &mut dyn FnMut(Step)) -> Result<Incoming> {
        let incoming = Incoming { generation: Self::new(&self.root, self.number + 1) };
        let dir = incoming.generation.dir();
        let copy = |at: &mut dyn FnMut(Step)| {
            if dir.exists() {
                fs::remove_dir_all(&dir)?;
            }
            fs::create_dir(&dir)?;
            for entry in fs::read_dir(from)? {
                let entry = entry?;
                share_or_copy(&entry.path(), &dir.join(entry.file_name()))?;
                at(Step::Copied);
            }
            File::open(&dir)?.sync_all()?;
            at(Step::Synced);
            Ok(())
        };
        copy(at).map_err(|error: io::Error| failure("copy a checkpoint to", &dir, &error))?;
        Ok(incoming)
    }
}

impl Drop for Generation {
    fn drop(&mut self) {
        if *self.retired.get_mut() {
            // The next open deletes files that remain.
            let removed =
                if self.number == 0 { remove_files(&self.root) } else { fs::remove_dir_all(self.dir()) };
            drop(removed);
        }
    }
}

/// A new generation that is not current yet.
#[derive(Debug)]
pub(super) struct Incoming {
    generation: Generation,
}

impl Incoming {
    /// The generation's directory.
    pub(super) fn dir(&self) -> PathBuf {
        self.generation.dir()
    }

    /// Makes this generation the current one.
    pub(super) fn switch(self, at: &mut dyn FnMut(Step)) -> Result<Generation> {
        let next = self.generation.root.join(NEXT_POINTER);
        let pointer = self.generation.root.join(POINTER);
        let switch = |at: &mut dyn FnMut(Step)| {
            let mut file = durable::descriptors::retry(|| File::create(&next))?;
            writeln!(file, "{}", self.generation.number)?;
            at(Step::Pointed);
            durable::publish(&file, &next, &pointer)?;
            at(Step::Switched);
            Ok(())
        };
        switch(at).map_err(|error: io::Error| failure("switch", &pointer, &error))?;
        Ok(self.generation)
    }
}

/// Creates a private directory if it does not exist, and syncs its parent: otherwise a crash could lose the directory
/// with all its synced files.
fn create_durable_dir(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    durable::sync_name(dir)
}

/// The number in a generation's directory name.
fn numbered(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_prefix(PREFIX)?.parse().ok()
}

/// Hard-links files that RocksDB never modifies and copies the others, which it may still write to.
fn share_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    let immutable = from.extension().is_some_and(|extension| extension == IMMUTABLE);
    if !immutable || fs::hard_link(from, to).is_err() {
        fs::copy(from, to)?;
    }
    File::open(to)?.sync_all()
}

/// Deletes the files of generation 0, but no directories.
fn remove_files(root: &Path) -> io::Result<()> {
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(is_of_database) && entry.file_type()?.is_file() {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Whether the engine gives this name to a file. Other files belong to the application.
fn is_of_database(name: &str) -> bool {
    let numbered = name.split_once('.').filter(|(number, _)| number.parse::<u64>().is_ok());
    numbered.is_some_and(|(_, kind)| ["sst", "sst.trash", "log", "dbtmp"].contains(&kind))
        || ["CURRENT", "IDENTITY", "LOCK", "LOG", super::load::FILE, super::load::INDEX_FILE].contains(&name)
        || ["LOG.old.", "MANIFEST-", "OPTIONS-"].iter().any(|prefix| name.starts_with(prefix))
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn failure(operation: &'static str, path: &Path, error: &io::Error) -> Error {
    Error::Engine { operation, path: path.to_owned(), detail: error.to_string() }
}
