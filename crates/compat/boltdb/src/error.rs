//! Errors of reading and writing database files.

use std::{fmt, io};

/// The result of this crate's functions.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error of reading or writing a database file.
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// The file could not be read or written.
    Io(io::Error),
    /// The file is not a bbolt database: it has no valid meta page.
    Invalid,
    /// The file is an archive or is compressed.
    Packed {
        /// The name of its format, such as `gzip`.
        format: &'static str,
    },
    /// The file is shorter than its meta page requires.
    Truncated {
        /// The file's length in bytes.
        len: u64,
        /// The required length in bytes.
        needed: u64,
    },
    /// A page is corrupt.
    Corrupt {
        /// The page's id.
        page: u64,
        /// The reason.
        detail: String,
    },
    /// A record to be written is not in ascending order.
    Order,
    /// A key to be written is empty or longer than [`KEY_BYTES_MAX`](crate::KEY_BYTES_MAX), or a value is
    /// longer than [`VALUE_BYTES_MAX`](crate::VALUE_BYTES_MAX).
    Size,
    /// The written records do not fit into the measured [`Shape`](crate::Shape).
    Shape,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => error.fmt(f),
            Self::Invalid => f.write_str("invalid database"),
            Self::Packed { format } => {
                write!(f, "the file is a {format} archive, not a database; unpack it first")
            }
            Self::Truncated { len, needed } => {
                write!(f, "the database is truncated: {len} bytes of {needed}")
            }
            Self::Corrupt { page, detail } => write!(f, "page {page}: {detail}"),
            Self::Order => f.write_str("the keys are not in ascending order"),
            Self::Size => f.write_str("a key or a value is too long, or a key is empty"),
            Self::Shape => f.write_str("the written records exceed the measured ones"),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io(error) => Some(error),
            _ => None,
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl Error {
    pub(crate) fn corrupt(page: u64, detail: impl Into<String>) -> Self {
        Self::Corrupt { page, detail: detail.into() }
    }
}
