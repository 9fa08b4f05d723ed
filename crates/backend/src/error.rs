use std::path::PathBuf;

/// The result of an operation on a backend.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error of a backend.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The directory is open already.
    #[error("{} is in use by another process, or opened twice by this one", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The data on disk is corrupt.
    #[error("{} is corrupt: {detail}", path.display())]
    Corrupt {
        /// The corrupt file, or the directory if the engine names no file.
        path: PathBuf,
        /// The engine's error message.
        detail: String,
    },
    /// An operation of the engine failed, most often because of an I/O error.
    #[error("cannot {operation} {}: {detail}", path.display())]
    Engine {
        /// The operation that failed.
        operation: &'static str,
        /// The directory.
        path: PathBuf,
        /// The engine's error message.
        detail: String,
    },
    /// An earlier write failed. What it wrote is unknown until the backend is opened again.
    #[error("{} accepts no more writes because an earlier one failed", path.display())]
    Failed {
        /// The directory.
        path: PathBuf,
    },
}

/// The words for failures in the background after which RocksDB still accepts writes.
pub(crate) const BACKGROUND_ERRORS: &str = "background errors";

impl Error {
    /// Whether the disk or the user's quota is full. RocksDB tells this only in its message.
    #[doc(hidden)]
    #[must_use]
    pub fn is_no_space(&self) -> bool {
        let texts = ["no space left", "quota exceeded", BACKGROUND_ERRORS];
        matches!(self, Self::Engine { detail, .. } if texts.iter().any(|text| detail.to_lowercase().contains(text)))
    }
}
