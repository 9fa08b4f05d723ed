//! Writes a batch directly as table files. That saves the inserts into memtables, and the copies from there.

use rocksdb::{IngestExternalFileOptions, SstFileWriter};

use super::DiskBackend;
use super::without_links::is_refused_link;
use crate::{Backend as _, Operation, Result, Table, Value, WriteTx};

/// The name of a file until RocksDB has taken it over.
pub(super) const FILE: &str = "load.part";
/// The same for the index, which another thread writes.
pub(super) const INDEX_FILE: &str = "load-index.part";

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
        let write = |table: Table, name| self.write_file(table, &tables[table.at()], name);
        std::thread::scope(|scope| {
            let index = scope.spawn(|| write(Table::Index, INDEX_FILE));
            Table::ALL
                .into_iter()
                .filter(|table| *table != Table::Index)
                .try_for_each(|table| write(table, FILE))?;
            index.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
        .map_err(|error| self.writing("load data into", error))
    }

    fn write_file(
        &self,
        table: Table,
        puts: &[(&[u8], Value<'_>)],
        name: &str,
    ) -> Result<(), rocksdb::Error> {
        if puts.is_empty() {
            return Ok(());
        }
        let path = self.path.join(name);
        let mut ingest = IngestExternalFileOptions::default();
        ingest.set_move_files(true);
        // After a crash, this name may be a second link to a file of the database.
        drop(std::fs::remove_file(&path));
        let options = self.options.file(table);
        let mut file = SstFileWriter::create(&options);
        file.open(&path)?;
        puts.iter().try_for_each(|(key, value)| file.put(key, value.as_slice()))?;
        file.finish()?;
        match self.db.ingest_external_file_cf_opts(self.family(table), &ingest, vec![&path]) {
            Err(error) if is_refused_link(&error) => {
                let copied = self.db.ingest_external_file_cf(self.family(table), vec![&path]);
                drop(std::fs::remove_file(&path));
                copied
            }
            moved => moved,
        }
    }
}
