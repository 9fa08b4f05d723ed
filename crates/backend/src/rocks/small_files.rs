//! Merges the small files that frequent flushes leave. RocksDB merges only files whose keys overlap, and revisions
//! only grow.

use super::DiskBackend;
use crate::{Result, Table};

const SMALL_BYTES: usize = 256 << 10;
/// This many small neighbours are worth a merge.
const FILES_MIN: usize = 32;
/// This limit keeps a flush short.
const FILES_MAX: usize = 128;

/// Files whose keys overlap with no file outside the group.
struct FileGroup {
    from: Vec<u8>,
    to: Vec<u8>,
    files: usize,
    is_small: bool,
}

impl DiskBackend {
    /// Merges at most one run of small files in each table.
    pub(super) fn merge_small_files(&self) -> Result<()> {
        let mut files = self.db.live_files().map_err(|error| self.reading(error))?;
        files.sort_by(|a, b| a.start_key.cmp(&b.start_key));
        for table in Table::ALL {
            let mut groups: Vec<FileGroup> = Vec::new();
            for file in files.iter().filter(|file| file.column_family_name == table.name()) {
                let (Some(from), Some(to)) = (file.start_key.clone(), file.end_key.clone()) else { continue };
                let is_small = file.size < SMALL_BYTES;
                match groups.last_mut().filter(|last| from <= last.to) {
                    Some(last) => {
                        last.to = to.max(std::mem::take(&mut last.to));
                        last.files += 1;
                        last.is_small &= is_small;
                    }
                    None => groups.push(FileGroup { from, to, files: 1, is_small }),
                }
            }
            let mut runs = groups.split(|group| !group.is_small).flat_map(|run| run.chunks(FILES_MAX));
            let run = runs.find(|run| run.iter().map(|group| group.files).sum::<usize>() >= FILES_MIN);
            if let Some([first, .., last]) = run {
                self.compact_between(table, &first.from, &last.to)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Backend as _, Options};

    /// Regression: each flush left a file that was never merged.
    #[test]
    fn frequent_flushes_leave_few_files() {
        let dir = tempfile::tempdir().unwrap();
        let backend = DiskBackend::open(dir.path(), Options::default()).unwrap();
        let keys = (0..3 * FILES_MIN).map(usize::to_be_bytes);
        for key in keys.clone() {
            let mut tx = backend.begin();
            tx.put(Table::Rev, &key, b"value");
            backend.commit(tx).unwrap();
            backend.flush().unwrap();
            assert!(backend.db.live_files().unwrap().len() <= FILES_MIN);
        }
        keys.for_each(|key| assert!(backend.persisted(Table::Rev, &key).unwrap().is_some()));
    }
}
