//! Looks at a database without changing a file.
//!
//! Opening a database for writing destroys the evidence of damage: without the file `CURRENT` RocksDB creates
//! an empty database, and it deletes every table file that a shortened `MANIFEST` does not name.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::{ColumnFamilyDescriptor, DB, Error, ErrorKind, Options};

/// A `MANIFEST` consists of blocks of this size, and a block of records.
const BLOCK: usize = 32 * 1024;
/// The header of a record: the checksum (4 bytes), the length (2) and the type (1).
const HEADER: usize = 7;
/// The highest type of a record in a `MANIFEST`.
const TYPE_MAX: u8 = 4;

/// Why a database cannot be used.
#[derive(Debug)]
#[non_exhaustive]
pub struct Fault {
    /// The file, or the directory if the file is unknown.
    pub path: PathBuf,
    /// What is wrong with the file.
    pub reason: String,
    /// Whether a file is damaged or missing. Otherwise the operating system refused to read it.
    pub is_damage: bool,
}

impl Fault {
    fn damage(path: &Path, reason: impl Into<String>) -> Self {
        Self { path: path.to_owned(), reason: reason.into(), is_damage: true }
    }

    fn io(path: &Path, error: &io::Error) -> Self {
        if error.kind() == io::ErrorKind::NotFound {
            return Self::damage(path, "the file is missing");
        }
        Self { path: path.to_owned(), reason: error.to_string(), is_damage: false }
    }

    fn engine(dir: &Path, error: Error) -> Self {
        let is_damage = error.kind() != ErrorKind::IOError || error.as_ref().contains("No such file");
        Self { path: dir.to_owned(), reason: error.into_string(), is_damage }
    }
}

/// Whether `dir` has a database with these column families. The answer is `false` if the database was never
/// created, or if a crash interrupted its creation.
///
/// # Errors
/// The directory has data, but its list of files is missing or damaged.
pub fn has_database(dir: &Path, families: &[&str]) -> Result<bool, Fault> {
    let current = dir.join("CURRENT");
    let largest = |extension| largest_file(dir, extension).map_err(|error| Fault::io(dir, &error));
    if !current.try_exists().map_err(|error| Fault::io(&current, &error))? {
        // RocksDB creates this file before any other that has data.
        let is_new = largest("sst")?.is_none() && largest("log")?.is_none();
        return if is_new { Ok(false) } else { Err(Fault::damage(&current, "the file is missing")) };
    }
    let manifest = check_manifest(dir, &current)?;
    let found = DB::list_cf(&Options::default(), dir).map_err(|error| Fault::engine(dir, error))?;
    let Some(family) = families.iter().find(|name| !found.iter().any(|found| found == *name)) else {
        return Ok(true);
    };
    if largest("sst")?.is_some() || largest("log")? > Some(0) {
        return Err(Fault::damage(&manifest, format!("the column family {family} is missing")));
    }
    // RocksDB can complete the creation only if it can read what there is.
    open_read_only(&Options::default(), dir, []).map(|_| false)
}

/// Opens an existing database for reading, and checks that its table files are complete.
///
/// # Errors
/// A file is missing, damaged or unreadable.
pub fn open_read_only(
    options: &Options,
    dir: &Path,
    families: impl IntoIterator<Item = ColumnFamilyDescriptor>,
) -> Result<DB, Fault> {
    let db = DB::open_cf_descriptors_read_only(options, dir, families, false);
    let db = db.map_err(|error| Fault::engine(dir, error))?;
    // RocksDB opens only some of the files at once.
    for file in db.live_files().map_err(|error| Fault::engine(dir, error))? {
        let path = dir.join(file.name.trim_start_matches('/'));
        let bytes = fs::metadata(&path).map_err(|error| Fault::io(&path, &error))?.len();
        if bytes != file.size as u64 {
            return Err(Fault::damage(&path, format!("the file has {bytes} bytes instead of {}", file.size)));
        }
    }
    Ok(db)
}

/// The size of the largest file with this extension; `None` if there is no such file.
///
/// # Errors
/// The directory exists, but cannot be read.
pub fn largest_file(dir: &Path, extension: &str) -> io::Result<Option<u64>> {
    let mut largest = None;
    if dir.try_exists()? {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.path().extension().is_some_and(|found| found == extension) {
                largest = largest.max(Some(entry.metadata()?.len()));
            }
        }
    }
    Ok(largest)
}

/// Returns the path of the `MANIFEST` that `current` names, if RocksDB can be trusted to read it.
fn check_manifest(dir: &Path, current: &Path) -> Result<PathBuf, Fault> {
    let read = |path: &Path| fs::read(path).map_err(|error| Fault::io(path, &error));
    let text = String::from_utf8(read(current)?).unwrap_or_default();
    let is_name = |name: &&str| name.strip_prefix("MANIFEST-").is_some_and(|n| n.parse::<u64>().is_ok());
    let Some(name) = text.strip_suffix('\n').filter(is_name) else {
        return Err(Fault::damage(current, "the file does not name a MANIFEST"));
    };
    let manifest = dir.join(name);
    match foreign_record(&read(&manifest)?) {
        Some(at) => Err(Fault::damage(&manifest, format!("the record at offset {at} has an unknown type"))),
        None => Ok(manifest),
    }
}

/// The offset of the first record in a `MANIFEST` whose type does not belong there. RocksDB loops forever at
/// a record with the type of a recycled write-ahead log, before it compares the checksum.
#[must_use]
pub fn foreign_record(manifest: &[u8]) -> Option<usize> {
    manifest.chunks(BLOCK).enumerate().find_map(|(number, block)| {
        let mut at = 0;
        loop {
            let [.., low, high, kind] = *block.get(at..)?.first_chunk::<HEADER>()?;
            match kind {
                // Zeros that a crash has left. RocksDB skips the rest of the block.
                0 => return None,
                1..=TYPE_MAX => at += HEADER + usize::from(u16::from_le_bytes([low, high])),
                _ => return Some(number * BLOCK + at),
            }
        }
    })
}
