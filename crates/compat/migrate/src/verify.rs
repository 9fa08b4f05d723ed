//! Checks a snapshot file: the hash at its end, and the records that a restore would import.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use boltdb::Reader;
use ring::digest::{Context, SHA256};

use crate::error::{Error, Result};
use crate::import;

/// The size of the hash after a snapshot, in bytes.
const TRAILER: u64 = 32;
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
    if len % SECTOR != TRAILER {
        return Err(Error::DataDir("snapshot missing hash but --skip-hash-check=false".to_owned()));
    }
    Ok((file, len))
}

/// Compares the hash at the end of the file with the hash of its contents.
pub(crate) fn check_hash(path: &Path) -> Result<()> {
    let (file, len) = open_with_hash(path)?;
    let mut database = (&file).take(len - TRAILER);
    let mut hash = Context::new(&SHA256);
    let mut buffer = vec![0; 1 << 16];
    let read = || format!("read {}", path.display());
    loop {
        match database.read(&mut buffer).map_err(Error::io(read()))? {
            0 => break,
            bytes => hash.update(&buffer[..bytes]),
        }
    }
    let mut expected = [0; 32];
    (&file).read_exact(&mut expected).map_err(Error::io(read()))?;
    let found = hash.finish();
    if found.as_ref() == expected {
        return Ok(());
    }
    let list = |hash: &[u8]| hash.iter().map(u8::to_string).collect::<Vec<_>>().join(" ");
    Err(Error::DataDir(format!("expected sha256 [{}], got [{}]", list(&expected), list(found.as_ref()))))
}
