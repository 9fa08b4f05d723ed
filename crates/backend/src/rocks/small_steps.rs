//! Frees the space of deleted records on a disk that has only a few megabytes left.
//!
//! A step of a compaction writes its new files before it deletes the old ones. Tombstones span the table, so with a
//! large first level one step rewrites hundreds of megabytes. Here the first level is tiny. On their way down, RocksDB
//! cuts the tombstones into files that each cover one or two files of records.
//!
//! This suits an owner that flushes every few megabytes, and does not [announce](crate::Backend::begin_deletes) deletes.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rocksdb::{DB, LogLevel, properties};

use super::options::LARGE_TABLES;
use super::{DiskBackend, Options, open_files_max, opening};
use crate::{Error, Result, Table};

const FILE_BYTES: u64 = 8 << 20;
/// The owner survives a failed flush, and its callers may hold the descriptors until they get a response.
const DESCRIPTOR_TIMEOUT: Duration = Duration::from_secs(10);

fn adjust(table: Table, options: &mut rocksdb::Options) {
    options.set_max_compaction_bytes(FILE_BYTES);
    options.set_max_bytes_for_level_base(FILE_BYTES / 2);
    options.set_target_file_size_base(FILE_BYTES / 2);
    if table == Table::Rev {
        options.set_target_file_size_base(FILE_BYTES);
        // With RocksDB's 10, a file is rewritten when a twentieth of its records is dead.
        options.set_max_bytes_for_level_multiplier(4.0);
        options.set_level_zero_file_num_compaction_trigger(1);
    }
}

fn database(dir: &Path, options: Options, paused: bool) -> Result<DB> {
    let database =
        options.database(dir, open_files_max()).get_options_from_string("avoid_flush_during_shutdown=true");
    let mut database = database.expect("RocksDB knows this option");
    rocksdb::wait_for_descriptors(&mut database, DESCRIPTOR_TIMEOUT);
    database.set_log_level(LogLevel::Warn);
    database.set_keep_log_file_num(2);
    DB::open_cf_descriptors(&database, dir, options.adjusted_tables(paused, adjust))
        .map_err(|error| opening(error, dir))
}

impl DiskBackend {
    /// The free space that a small step usually needs at most.
    #[doc(hidden)]
    pub const SMALL_STEP_BYTES: u64 = 2 * FILE_BYTES;

    /// Like [`open`](Self::open), with compactions in small steps. Dropping this backend does not flush.
    #[doc(hidden)]
    pub fn open_with_small_steps(path: &Path, paused: bool) -> Result<Self> {
        Self::open_with(path, Options::default(), paused, database)
    }

    /// Frees the space of the deleted records. Unlike [`compact`](crate::Backend::compact), it rewrites only the files
    /// that tombstones cover.
    #[doc(hidden)]
    pub fn reclaim(&self) -> Result<()> {
        for table in LARGE_TABLES {
            let files = self.files_of(table)?;
            let spans = files.iter().filter(|file| file.num_deletions > 0);
            let from = spans.clone().filter_map(|file| file.start_key.as_ref()).min();
            if let Some(to) = spans.filter_map(|file| file.end_key.as_ref()).max() {
                self.db.compact_range_cf(self.family(table), from, Some(to));
                self.check_background("compact")?;
            }
            // A file keeps its tombstones if it was only moved, or written during a long read.
            let files = self.files_of(table)?;
            let last_level = files.iter().map(|file| file.level).max();
            for file in files.iter().filter(|file| file.num_deletions > 0 && Some(file.level) == last_level) {
                if let (Some(from), Some(to)) = (&file.start_key, &file.end_key) {
                    self.compact_between(table, from, to)?;
                }
            }
        }
        Ok(())
    }

    /// The uncompressed size of the values in the files of [`Table::Rev`], including the deleted ones.
    #[doc(hidden)]
    pub fn record_bytes(&self) -> Result<u64> {
        self.record_sums(["raw value size="]).map(|[bytes]| bytes)
    }

    /// Whether a compaction runs or is about to. Fails if one has failed.
    #[doc(hidden)]
    pub fn is_compacting(&self) -> Result<bool> {
        let mut count = 0;
        for table in LARGE_TABLES.into_iter().filter(|_| !self.paused.load(Ordering::Relaxed)) {
            count += self.property(table, properties::COMPACTION_PENDING.as_c_str())?;
        }
        count += self.property(Table::Rev, properties::NUM_RUNNING_COMPACTIONS.as_c_str())?;
        self.check_background("compact").map(|()| count > 0)
    }

    /// Ends all flushes and compactions for good, including [`reclaim`](Self::reclaim). Reads still work.
    #[doc(hidden)]
    pub fn stop_background_work(&self) {
        self.db.cancel_all_background_work(true);
    }

    /// Closes a backend that is [open for reading](Self::open_read_only), and deletes the files without data: RocksDB's
    /// diagnostics, and the table files that it does not list. An open for writing replaces them, but must write first.
    #[doc(hidden)]
    pub fn clear_unused_files(self) -> Result<()> {
        let files = self.db.live_files().map_err(|error| self.reading(error))?;
        let listed: BTreeSet<_> = files.iter().map(|file| file.name.trim_start_matches('/')).collect();
        let clear = || {
            let mut unused = Vec::new();
            for entry in fs::read_dir(&self.path)? {
                let name = entry?.file_name().to_string_lossy().into_owned();
                if name.starts_with("MANIFEST-") {
                    // A killed process may have changed the list without syncing it.
                    File::open(self.path.join(name))?.sync_all()?;
                } else if name == "LOG"
                    || ["LOG.old.", "OPTIONS-"].iter().any(|prefix| name.starts_with(prefix))
                    || (name.ends_with(".sst") && !listed.contains(&*name))
                {
                    unused.push(self.path.join(name));
                }
            }
            File::open(&self.path)?.sync_all()?;
            unused.into_iter().try_for_each(fs::remove_file)
        };
        clear().map_err(|error| Error::Engine {
            operation: "remove old files in",
            path: self.path.clone(),
            detail: error.to_string(),
        })
    }
}
