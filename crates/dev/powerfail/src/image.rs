//! The durable state of the simulated disk: file contents by number, and the names in each directory.
//!
//! An image contains `files/<number>` and `names/<number of the directory>`. The latter has a line for each
//! name: `f` or `d`, the number, and the name. A list of names is replaced by renaming a new file over it, so
//! the image is consistent whenever the program is killed.
//!
//! A test can create a symbolic link `fault` in the image that points to a file or directory: the next sync
//! of it, or of a file in it, fails.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The number of a file or directory in the image. No number is used twice.
pub(crate) type Number = u64;

/// The simulated directory.
pub(crate) const ROOT: Number = 0;

/// A name in a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) is_dir: bool,
    pub(crate) number: Number,
    pub(crate) name: String,
}

/// An image directory.
#[derive(Debug)]
pub(crate) struct Image {
    path: PathBuf,
}

impl Image {
    /// Opens an image, or creates an empty one.
    pub(crate) fn open(path: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(path.join("files"))?;
        fs::create_dir_all(path.join("names"))?;
        let image = Self { path };
        if !image.names(ROOT).exists() {
            image.set_names(ROOT, &[])?;
        }
        Ok(image)
    }

    fn bytes(&self, number: Number) -> PathBuf {
        self.path.join("files").join(number.to_string())
    }

    fn names(&self, number: Number) -> PathBuf {
        self.path.join("names").join(number.to_string())
    }

    /// Writes bytes to a file in the image.
    pub(crate) fn keep(&self, number: Number, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file(number)?.write_all_at(bytes, offset)
    }

    /// The length of a file in the image.
    pub(crate) fn length(&self, number: Number) -> io::Result<u64> {
        Ok(self.file(number)?.metadata()?.len())
    }

    /// Sets the length of a file in the image.
    pub(crate) fn keep_length(&self, number: Number, length: u64) -> io::Result<()> {
        let file = self.file(number)?;
        if file.metadata()?.len() != length {
            file.set_len(length)?;
        }
        Ok(())
    }

    fn file(&self, number: Number) -> io::Result<File> {
        File::options().create(true).truncate(false).write(true).open(self.bytes(number))
    }

    /// Replaces the names in a directory.
    pub(crate) fn set_names(&self, directory: Number, entries: &[Entry]) -> io::Result<()> {
        let line = |entry: &Entry| {
            format!("{} {} {}\n", if entry.is_dir { 'd' } else { 'f' }, entry.number, entry.name)
        };
        let next = self.path.join("next");
        fs::write(&next, entries.iter().map(line).collect::<String>())?;
        fs::rename(next, self.names(directory))
    }

    /// The names in a directory; empty if they were never saved.
    pub(crate) fn entries(&self, directory: Number) -> io::Result<Vec<Entry>> {
        let text = match fs::read_to_string(self.names(directory)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read?,
        };
        let parse = |line: &str| {
            let (kind, rest) = line.split_once(' ')?;
            let (number, name) = rest.split_once(' ')?;
            Some(Entry { is_dir: kind == "d", number: number.parse().ok()?, name: name.to_owned() })
        };
        text.lines()
            .map(|line| parse(line).ok_or_else(|| io::Error::other(format!("{line:?} in the image"))))
            .collect()
    }

    /// Whether a sync of this path must fail. Removes the link, so that only one sync fails.
    pub(crate) fn take_fault(&self, path: &Path) -> io::Result<bool> {
        let fault = self.path.join("fault");
        match fs::read_link(&fault) {
            Ok(place) if path.starts_with(&place) => fs::remove_file(fault).map(|()| true),
            Ok(_) => Ok(false),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Replaces the contents of a directory with those of the image. Calls `made` for each file and directory
    /// with its inode number and its entry. Deletes files without a name from the image.
    pub(crate) fn restore(&self, directory: &Path, made: &mut impl FnMut(u64, &Entry)) -> io::Result<()> {
        if directory.exists() {
            fs::remove_dir_all(directory)?;
        }
        let root = Entry { is_dir: true, number: ROOT, name: String::new() };
        let mut paths = vec![(directory.to_owned(), root)];
        let mut alive = BTreeSet::new();
        while let Some((path, entry)) = paths.pop() {
            let first_name = alive.insert(entry.number);
            if entry.is_dir {
                fs::create_dir_all(&path)?;
                for inner in self.entries(entry.number)? {
                    paths.push((path.join(&inner.name), inner));
                }
            } else if self.bytes(entry.number).exists() {
                // A file with two names may become two files: such a file is never written again.
                fs::copy(self.bytes(entry.number), &path)?;
            } else {
                File::create(&path)?;
            }
            if first_name {
                made(fs::symlink_metadata(&path)?.ino(), &entry);
            }
        }
        for kind in ["files", "names"] {
            for found in fs::read_dir(self.path.join(kind))? {
                let found = found?;
                let number = found.file_name().to_str().and_then(|name| name.parse().ok());
                if !number.is_some_and(|number: Number| alive.contains(&number)) {
                    fs::remove_file(found.path())?;
                }
            }
        }
        Ok(())
    }
}
