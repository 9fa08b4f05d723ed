//! Lets the tombstones of [`Table::Rev`] wait above the records until a rewrite is worth it.
//!
//! A compaction of the history deletes records all over the table. A file with its tombstones and with new records
//! spans the table, so RocksDB rewrites everything to move those records down. Therefore both get their own files:
//!
//! ```text
//! first level   tombstones of several compactions
//! last level    records │ records │ records │ records  ◄── new files move here without a rewrite
//! ```
//!
//! RocksDB then rewrites the file with the most dead records first. The files take about 1.5 times the size of the
//! history instead of 1.2 times. This changes only the moments of flushes and merges, so a crash may interrupt it anywhere.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rocksdb::LiveFile;

use super::options::Levels;
use super::{DiskBackend, failure};
use crate::{Backend as _, Result, Table};

/// The unit of the sizes below. Tests have a smaller scale.
const MIB: u64 = if cfg!(test) { 16 << 10 } else { 1 << 20 };
/// Below this uncompressed size, RocksDB's own way writes less.
const DATABASE_BYTES_MIN: u64 = 256 * MIB;
/// Each compaction leaves a file. So the database may be at most this many times larger than the commits between two.
const DATABASE_PER_ROUND: u64 = 128;
/// RocksDB needs a choice among this many files.
const FILES: u64 = 24;
const FILE_BYTES_MIN: u64 = 8 * MIB;
/// During the deletes, each merge of flushed files rewrites all new records. They move down after this many bytes of commits.
const MIXED_BYTES_MAX: u64 = 128 * MIB;

#[derive(Debug, Default)]
pub(super) struct Tombstones {
    /// The size of the commits since the last compaction began.
    round_bytes: AtomicU64,
    /// The size of the commits since records last moved down.
    mixed_bytes: AtomicU64,
    /// Whether the table has the levels of this module.
    are_waiting: AtomicBool,
}

impl Tombstones {
    pub(super) fn count_commit(&self, bytes: usize) {
        self.round_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.mixed_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

impl DiskBackend {
    /// Moves the records after the last tombstone to the last level, or returns to the plain levels.
    pub(super) fn sink_records(&self) -> Result<()> {
        let bytes_max = self.tombstones.round_bytes.swap(0, Ordering::Relaxed) * DATABASE_PER_ROUND;
        let is_worthwhile = !self.paused.load(Ordering::Relaxed)
            && bytes_max >= DATABASE_BYTES_MIN
            && (DATABASE_BYTES_MIN..=bytes_max).contains(&self.uncompressed_bytes()?);
        let were_waiting = self.tombstones.are_waiting.swap(is_worthwhile, Ordering::Relaxed);
        if !is_worthwhile {
            return if were_waiting { self.set_levels(Levels::PLAIN) } else { Ok(()) };
        }
        self.flush()?;
        let files = self.files_of(Table::Rev)?;
        self.set_levels(levels(&files))?;
        let mixed =
            files.iter().filter(|file| file.num_deletions > 0).filter_map(|file| file.end_key.as_ref()).max();
        let from =
            files.iter().filter_map(|file| file.start_key.as_ref()).filter(|key| Some(*key) > mixed).min();
        self.sink_from(from, &files)
    }

    /// Moves the records that have arrived during long deletes to the last level. Otherwise the merges would grow until
    /// RocksDB stops all writes. Only the deletes wait for this.
    pub(super) fn sink_mixed_records(&self) -> Result<()> {
        if !self.separates_tombstones()
            || self.tombstones.mixed_bytes.load(Ordering::Relaxed) < MIXED_BYTES_MAX
        {
            return Ok(());
        }
        let files = self.files_of(Table::Rev)?;
        let last = files.iter().filter_map(|file| Some((file.level, file.end_key.as_deref()?))).max();
        self.sink_from(last.map(|(_, key)| [key, &[0]].concat()).as_ref(), &files)
    }

    fn sink_from(&self, from: Option<&Vec<u8>>, files: &[LiveFile]) -> Result<()> {
        let to = files.iter().filter_map(|file| file.end_key.as_ref()).max();
        if from.is_some() && from <= to {
            self.db.compact_range_cf(self.family(Table::Rev), from, to);
        }
        // Counting from here lets the deletes proceed, however long the move took.
        self.tombstones.mixed_bytes.store(0, Ordering::Relaxed);
        self.check_background("compact")
    }

    fn separates_tombstones(&self) -> bool {
        self.tombstones.are_waiting.load(Ordering::Relaxed) && !self.paused.load(Ordering::Relaxed)
    }

    /// Flushes the tombstones before more records join them, and lets each later file leave the top level alone.
    pub(super) fn flush_tombstones(&self) -> Result<()> {
        if !self.separates_tombstones() {
            return Ok(());
        }
        self.flush()?;
        self.set_levels(Levels { flushed_files: 1, ..levels(&self.files_of(Table::Rev)?) })
    }

    pub(super) fn files_of(&self, table: Table) -> Result<Vec<LiveFile>> {
        let mut files = self.db.live_files().map_err(|error| self.reading(error))?;
        files.retain(|file| file.column_family_name == table.name());
        Ok(files)
    }

    fn set_levels(&self, levels: Levels) -> Result<()> {
        let options = [
            ("target_file_size_base", levels.file_bytes.to_string()),
            ("max_bytes_for_level_base", levels.base_bytes.to_string()),
            ("max_compaction_bytes", levels.step_bytes.to_string()),
            ("level0_file_num_compaction_trigger", levels.flushed_files.to_string()),
        ];
        let options = options.each_ref().map(|(name, value)| (*name, value.as_str()));
        let set = self.db.set_options_cf(self.family(Table::Rev), &options);
        set.map_err(|error| failure(error, "configure", &self.path))
    }
}

/// The levels with which tombstones wait until they cover about a third of these files.
fn levels(files: &[LiveFile]) -> Levels {
    let bytes = |file: &LiveFile| file.size as u64;
    let last_level = files.iter().map(|file| file.level).max();
    // Records that arrive during the deletes stay among the tombstones. One step may merge all of them, and must
    // fit into the workspace.
    let mixed = files.iter().filter(|file| file.num_deletions > 0 && Some(file.level) < last_level);
    if mixed.map(bytes).sum::<u64>() > Levels::PLAIN.base_bytes {
        return Levels::PLAIN;
    }
    let table_bytes: u64 = files.iter().map(bytes).sum();
    let file_bytes = (table_bytes / FILES).clamp(FILE_BYTES_MIN, Levels::PLAIN.file_bytes);
    Levels { file_bytes, base_bytes: MIB + table_bytes / 5 * 3, step_bytes: 2 * file_bytes, ..Levels::PLAIN }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::hash::{DefaultHasher, Hasher as _};

    use rocksdb::WaitForCompactOptions;

    use super::*;
    use crate::Options;

    const VALUE_BYTES: u64 = 1000;

    /// Commits records that do not compress.
    fn put(backend: &DiskBackend, keys: std::ops::Range<u64>) {
        let mut tx = backend.begin();
        let mut random = DefaultHasher::new();
        for key in keys {
            let word = |_| {
                random.write_u64(key);
                random.finish().to_be_bytes()
            };
            tx.put(Table::Rev, &key.to_be_bytes(), &(0..VALUE_BYTES / 8).flat_map(word).collect::<Vec<_>>());
        }
        backend.commit(tx).unwrap();
    }

    #[test]
    fn scattered_deletes_cause_few_rewrites_and_free_their_space() {
        let dir = tempfile::tempdir().unwrap();
        let keys = 6000;
        let round = 500;
        let rounds = 24;
        let backend = DiskBackend::open(dir.path(), Options::default()).unwrap();
        let mut live = Vec::new();
        let mut seen = BTreeMap::new();
        for first in (0..keys / round + rounds).map(|number| number * round) {
            put(&backend, first..first + round);
            backend.flush().unwrap();
            backend.begin_deletes().unwrap();
            let mut tx = backend.begin();
            for key in (first..first + round).filter(|key| *key >= keys) {
                let dead: u64 = live.swap_remove(usize::try_from(key * 7919).unwrap() % live.len());
                tx.delete(Table::Rev, &dead.to_be_bytes());
            }
            live.extend(first..first + round);
            backend.commit(tx).unwrap();
            backend.end_deletes().unwrap();
            backend.db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
            seen.extend(
                backend.files_of(Table::Rev).unwrap().into_iter().map(|file| (file.name, file.size as u64)),
            );
            assert!(backend.size().unwrap().total_bytes < 2 * keys * VALUE_BYTES);
        }
        let written = seen.values().sum::<u64>() / VALUE_BYTES - keys;
        assert!(written < 3 * rounds * round, "{written} records were written");
        assert!(live.iter().all(|key| backend.persisted(Table::Rev, &key.to_be_bytes()).unwrap().is_some()));
    }

    /// Returns the most bytes that were above the last level, and how many files from before the deletes were rewritten.
    fn delete_amid_puts(rounds: u64, paused: bool) -> (u64, usize) {
        let dir = tempfile::tempdir().unwrap();
        let keys = 20_000;
        let round = 500;
        let backend = DiskBackend::open(dir.path(), Options::default()).unwrap();
        for first in (0..keys).step_by(1000) {
            put(&backend, first..first + 1000);
            backend.flush().unwrap();
        }
        backend.begin_deletes().and_then(|()| backend.pause_compactions(paused)).unwrap();
        let mut old = backend.files_of(Table::Rev).unwrap();
        let mut most = 0;
        for number in 0..rounds {
            put(&backend, keys + number * round..keys + (number + 1) * round);
            let mut tx = backend.begin();
            (number..keys).step_by(1000).for_each(|key| tx.delete(Table::Rev, &key.to_be_bytes()));
            backend.commit(tx).and_then(|()| backend.flush()).unwrap();
            backend.continue_deletes().unwrap();
            let upper =
                backend.files_of(Table::Rev).unwrap().into_iter().filter(|file| file.level < old[0].level);
            most = most.max(upper.map(|file| file.size as u64).sum());
        }
        for key in 0..keys + rounds * round {
            let is_deleted = key < keys && key % 1000 < rounds;
            assert_eq!(backend.get(Table::Rev, &key.to_be_bytes()).unwrap().is_none(), is_deleted, "{key}");
        }
        let files = backend.files_of(Table::Rev).unwrap();
        old.retain(|old| files.iter().all(|file| file.name != old.name));
        (most, old.len())
    }

    /// Regression: they stayed above the last level, and merging them stopped all writes for seconds.
    #[test]
    fn records_move_down_during_long_deletes_while_the_tombstones_wait() {
        let (upper_bytes, rewritten) = delete_amid_puts(18, false);
        assert!(
            upper_bytes < 2 * MIXED_BYTES_MAX && rewritten <= 5,
            "{upper_bytes} bytes, {rewritten} files"
        );
    }

    #[test]
    fn records_stay_during_short_deletes_and_on_a_full_disk() {
        for (rounds, paused) in [(3, false), (18, true)] {
            let (upper_bytes, rewritten) = delete_amid_puts(rounds, paused);
            assert!(
                upper_bytes > rounds * 500 * VALUE_BYTES && rewritten == 0,
                "{upper_bytes} bytes, {rewritten} files"
            );
        }
    }

    /// Regression: RocksDB counted the tombstones of only 20 files. The other files looked like new records, and
    /// were merged each round.
    #[test]
    fn the_tombstones_of_many_files_are_counted_also_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let files = 30;
        let records = 300;
        let backend = DiskBackend::open(dir.path(), Options::default()).unwrap();
        for first in (0..files).map(|file| file * records) {
            put(&backend, first..first + records);
            backend.flush().unwrap();
        }
        let table_bytes = files * records * VALUE_BYTES;
        backend.db.compact_range_cf(backend.family(Table::Rev), None::<&[u8]>, None::<&[u8]>);
        let base_bytes = table_bytes / 2;
        let step_bytes = records * VALUE_BYTES / 2;
        backend.set_levels(Levels { base_bytes, step_bytes, flushed_files: 1, ..Levels::PLAIN }).unwrap();
        let mut tx = backend.begin();
        (0..files).for_each(|file| tx.delete(Table::Rev, &(file * records + 1).to_be_bytes()));
        backend.commit(tx).and_then(|()| backend.flush()).unwrap();
        backend.db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
        let counted = |backend: DiskBackend| {
            backend.files_of(Table::Rev).unwrap().iter().filter(|file| file.num_deletions > 0).count() as u64
        };
        assert_eq!(counted(backend), files);
        assert_eq!(counted(DiskBackend::open_paused(dir.path(), Options::default()).unwrap()), files);
    }

    #[test]
    fn small_tables_small_rounds_and_full_disks_get_no_flush() {
        let dir = tempfile::tempdir().unwrap();
        let backend = DiskBackend::open(dir.path(), Options::default()).unwrap();
        let mut next = 0;
        let rounds = [
            (1000, false, false),
            (5000, false, true),
            (10, false, false),
            (500, true, false),
            (500, false, true),
        ];
        for (records, paused, flushes) in rounds {
            put(&backend, next..next + records);
            next += records;
            backend.pause_compactions(paused).unwrap();
            backend.begin_deletes().and_then(|()| backend.end_deletes()).unwrap();
            assert_eq!(
                backend.persisted(Table::Rev, &(next - 1).to_be_bytes()).unwrap().is_some(),
                flushes,
                "{next}"
            );
        }
    }

    #[test]
    fn compression_does_not_hide_the_size_of_the_records() {
        let dir = tempfile::tempdir().unwrap();
        let backend = DiskBackend::open(dir.path(), Options::default()).unwrap();
        let mut tx = backend.begin();
        tx.put(Table::Rev, b"key", &vec![0; 10_000_000]);
        backend.commit(tx).and_then(|()| backend.flush()).unwrap();
        assert!(backend.size().unwrap().total_bytes < 1_000_000);
        assert_eq!(backend.uncompressed_bytes().unwrap() / 1_000_000, 10);
    }
}
