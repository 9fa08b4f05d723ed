//! Checks a snapshot file: the hash at its end, and the records that a restore would import.

use std::fs::File;
use std::path::Path;

use boltdb::Reader;

use crate::error::{Error, Result};
use crate::import;

/// The length of a snapshot without a hash is a multiple of this.
const SECTOR: u64 = 512;

/// Makes the checks of [`restore`](crate::restore()) on a snapshot, and writes nothing. Returns whether the file
/// has a hash. The database file of an etcd has none, and is restored only with `skip_hash_check`.
///
/// # Errors
/// The file is damaged or not a snapshot.
pub fn verify_snapshot(path: &Path) -> Result<bool> {
    let has_hash = !open(path)?.1.is_multiple_of(SECTOR);
    if has_hash {
        check_hash(path)?;
    }
    import::check(&Reader::open(path)?)?;
    Ok(has_hash)
}

/// Opens a snapshot, and returns it with its length.
pub(crate) fn open(path: &Path) -> Result<(File, u64)> {
    let open = || format!("open {}", path.display());
    let file = match File::open(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Err(Error::DataDir(format!("{}: no such file or directory", open())));
        }
        file => file.map_err(Error::io(open()))?,
    };
    let len = file.metadata().map_err(Error::io(open()))?.len();
    Ok((file, len))
}

/// Like [`open`], but fails if the file has no hash.
pub(crate) fn open_with_hash(path: &Path) -> Result<(File, u64)> {
    let (file, len) = open(path)?;
    if !snapshot::has_hash(len) {
        return Err(Error::DataDir("snapshot missing hash but --skip-hash-check=false".to_owned()));
    }
    Ok((file, len))
}

/// Compares the hash at the end of the file with the hash of its contents.
pub(crate) fn check_hash(path: &Path) -> Result<()> {
    let (file, len) = open_with_hash(path)?;
    snapshot::check_hash(file, len).map_err(|error| match error {
        snapshot::Error::File(boltdb::Error::Io(error)) => {
            Error::io(format!("read {}", path.display()))(error)
        }
        error => error.into(),
    })
}
