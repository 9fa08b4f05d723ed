//! Hides values that imitate a batch from RocksDB.
//!
//! In a recycled file an old value follows the last batch, and RocksDB reads it as the next header. If the checksum is
//! right, RocksDB applies the value's changes to the entries and the vote. So such a file must end with its last batch
//! before RocksDB opens it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// The files in which an imitation follows the last batch, each with the end of that batch.
#[derive(Debug, Default)]
pub(in crate::log_store) struct Imitations(pub(super) BTreeMap<PathBuf, u64>);

impl Imitations {
    /// Cuts the imitations off.
    pub(in crate::log_store) fn remove(&self) -> io::Result<()> {
        self.0.iter().try_for_each(|(path, end)| cut(path, *end))
    }

    /// Calls `read` with a directory that has the write-ahead logs of `dir` without imitations. It changes no file of
    /// `dir`, so it makes temporary copies if there are imitations.
    pub(in crate::log_store) fn hide<T>(&self, dir: &Path, read: impl FnOnce(&Path) -> T) -> io::Result<T> {
        let copies = dir.with_extension("tmp");
        if copies.try_exists()? {
            fs::remove_dir_all(&copies)?;
        }
        if self.0.is_empty() {
            return Ok(read(dir));
        }
        fs::create_dir(&copies)?;
        let result = self.copy(dir, &copies).map(|()| read(&copies));
        fs::remove_dir_all(&copies)?;
        result
    }

    fn copy(&self, dir: &Path, copies: &Path) -> io::Result<()> {
        for (_, path) in super::wal_files(dir).map_err(io::Error::other)? {
            let copy = copies.join(path.file_name().unwrap_or_default());
            fs::copy(&path, &copy)?;
            if let Some(end) = self.0.get(&path) {
                cut(&copy, *end)?;
            }
        }
        Ok(())
    }
}

/// This needs no sync: after a crash the next start finds the imitation again.
fn cut(path: &Path, end: u64) -> io::Result<()> {
    File::options().write(true).open(path)?.set_len(end)
}
