//! Writes a batch directly as table files. That saves the inserts into memtables, and the copies from there.

use rocksdb::{IngestExternalFileOptions, SstFileWriter};

use super::DiskBackend;
use super::without_links::is_refused_link;
use crate::{Backend as _, Operation, Result, Table, Value, WriteTx};

/// The name of a file until RocksDB has taken it over.
pub(super) const FILE: &str = "load.part";

/// The puts of each table.
type Tables<'a> = [Vec<(&'a [u8], Value<'a>)>; Table::ALL.len()];

/// Sorts a batch by table and key. Returns `None` if it deletes, or puts a key twice.
pub(super) fn sorted(tx: &WriteTx) -> Option<Tables<'_>> {
    let mut tables = Tables::default();
    for operation in tx.operations() {
        let Operation::Put { table, key, value } = operation else { return None };
        tables[table.at()].push((key, value));
    }
    tables.iter_mut().for_each(|puts| puts.sort_unstable_by_key(|(key, _)| *key));
    tables.iter().all(|puts| puts.is_sorted_by(|a, b| a.0 < b.0)).then_some(tables)
}

impl DiskBackend {
    /// Adds one file to each table that has puts.
    pub(super) fn write_files(&self, tables: &Tables<'_>) -> Result<()> {
        // The files are durable at once, and must not overtake earlier commits.
        self.flush()?;
        let (path, mut ingest) = (self.path.join(FILE), IngestExternalFileOptions::default());
        ingest.set_move_files(true);
        for table in Table::ALL.into_iter().filter(|table| !tables[table.at()].is_empty()) {
            // After a crash, this name may be a second link to a file of the database.
            drop(std::fs::remove_file(&path));
            let options = self.options.file(table);
            let write = || {
                let mut file = SstFileWriter::create(&options);
                file.open(&path)?;
                tables[table.at()].iter().try_for_each(|(key, value)| file.put(key, value.as_slice()))?;
                file.finish()?;
                match self.db.ingest_external_file_cf_opts(self.family(table), &ingest, vec![&path]) {
                    Err(error) if is_refused_link(&error) => {
                        let copied = self.db.ingest_external_file_cf(self.family(table), vec![&path]);
                        drop(std::fs::remove_file(&path));
                        copied
                    }
                    moved => moved,
                }
            };
            write().map_err(|error| self.writing("load data into", error))?;
        }
        Ok(())
    }
}
