//! Errors of reading a log.

use std::fmt;
use std::io;
use std::path::PathBuf;

/// The result of this crate's functions.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A position in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// The segment file.
    pub file: PathBuf,
    /// The offset in bytes.
    pub offset: u64,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at offset {}", self.file.display(), self.offset)
    }
}

/// An error of reading a log.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file or the directory could not be read.
    #[error("read {}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// No segment in the directory has this entry.
    #[error("{} has no log segment with entry {index}", dir.display())]
    Missing {
        /// The directory.
        dir: PathBuf,
        /// The requested entry.
        index: u64,
    },
    /// A segment between two others is missing.
    #[error("{}: segment {missing:016x} is missing", dir.display())]
    Hole {
        /// The directory.
        dir: PathBuf,
        /// The number of the missing segment.
        missing: u64,
    },
    /// The log is damaged.
    #[error("{place}: {detail}")]
    Corrupt {
        /// The position of the damaged record.
        place: Place,
        /// The reason.
        detail: String,
    },
}

impl Error {
    pub(crate) fn corrupt(place: Place, detail: impl Into<String>) -> Self {
        Self::Corrupt { place, detail: detail.into() }
    }
}
