//! File names in arguments, locked files, and temporary files.

mod part_file;
mod scratch_dir;

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::failure::{Failure, Result};

pub use part_file::PartFile;
pub use scratch_dir::ScratchDir;

/// The interval between attempts to lock a file.
pub const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Converts an argument to a path.
pub fn path(argument: &[u8]) -> PathBuf {
    OsString::from_vec(argument.to_vec()).into()
}

/// Converts the name of a snapshot or a key file to write. Refuses `-`, which users pass for stdout: a file of that name would hold secrets.
pub fn output_path(argument: &[u8]) -> Result<PathBuf> {
    if argument == b"-" {
        return Err(Failure::bad_args(
            "cannot write this file to standard output; for a file named -, pass ./-",
        ));
    }
    Ok(path(argument))
}

/// Whether `path` still refers to this file.
pub fn is_named(file: &File, path: &Path) -> io::Result<bool> {
    let file = file.metadata()?;
    let named = fs::metadata(path)?;
    Ok((file.dev(), file.ino()) == (named.dev(), named.ino()))
}
