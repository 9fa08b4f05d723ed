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

/// Like [`open`], but fails if the file has no hash. etcdutl then advises `--skip-hash-check`, which helps only with a
/// complete database. So the error names any other cause.
pub(crate) fn open_with_hash(path: &Path) -> Result<(File, u64)> {
    let (file, len) = open(path)?;
    let has_hash = snapshot::has_hash(len);
    let cause = match Reader::open(path) {
        Err(error @ (boltdb::Error::Packed { .. } | boltdb::Error::Truncated { .. })) => error.to_string(),
        _ if has_hash => return Ok((file, len)),
        _ if len == 0 => "the file is empty".to_owned(),
        Err(boltdb::Error::Invalid) => "the file is not a snapshot".to_owned(),
        Err(error) => error.to_string(),
        Ok(_) if len.is_multiple_of(SECTOR) => {
            return Err(Error::DataDir("snapshot missing hash but --skip-hash-check=false".to_owned()));
        }
        Ok(reader) if len - reader.len_bytes() < snapshot::HASH_BYTES => {
            "the hash at its end is truncated".to_owned()
        }
        Ok(_) => "other data follows the snapshot, such as the output of a script".to_owned(),
    };
    Err(Error::DataDir(format!("{}: {cause}", path.display())))
}

/// Compares the hash at the end of the file with the hash of its contents.
///
/// # Errors
/// The file has no hash or another one. The error names the cause.
pub fn check_hash(path: &Path) -> Result<()> {
    let (file, len) = open_with_hash(path)?;
    snapshot::check_hash(file, len).map_err(|error| match error {
        snapshot::Error::File(boltdb::Error::Io(error)) => {
            Error::io(format!("read {}", path.display()))(error)
        }
        error => error.into(),
    })
}
