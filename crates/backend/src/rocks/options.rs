//! The RocksDB options of each table, and the reasons for them.

use std::path::Path;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BlockBasedTablePinningTier, Cache, ColumnFamilyDescriptor,
    DBCompressionType, DataBlockIndexType, WriteBufferManager,
};

use crate::Table;

/// RocksDB requires this column family; it stays empty.
pub(super) const DEFAULT_FAMILY: &str = "default";

/// The tables whose compactions need much disk space.
pub(super) const LARGE_TABLES: [Table; 2] = [Table::Rev, Table::Index];

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// The maximum size of files in the first level. It keeps each compaction step short.
const FILE_BYTES: u64 = 64 << 20;
/// The write rate limit of flushes and compactions together, which share the disk with the syncs of the log.
const BACKGROUND_BYTES_PER_SECOND: i64 = 256 << 20;
/// The limiter grants the bytes of this period at once. RocksDB's default of 100 ms would grant a whole flush.
const REFILL_MICROS: i64 = 10_000;

/// The lowest limit of open files that RocksDB accepts.
const OPEN_FILES_MIN: u64 = 20;
/// Enough to keep all files of 100 GB open. A flushed file is a quarter of [`FILE_BYTES`].
const OPEN_FILES_MAX: u64 = 8192;

/// The number of table files that a [`DiskBackend`](super::DiskBackend) keeps open: an eighth of the file
/// limit of this process up to 512, and a twentieth up to 8,192. A file has up to 64 MB of data. While a snapshot is
/// [installed](crate::Backend::install), two backends are open.
#[must_use]
pub fn open_files_max() -> u32 {
    use rustix::process::{Resource, getrlimit};
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    u32::try_from((limit / 8).min(512).max(limit / 20).clamp(OPEN_FILES_MIN, OPEN_FILES_MAX))
        .expect("it is at most 8,192")
}

/// Sizes the thread pools that all RocksDB instances of this process share, for a backend and a Raft log. By default
/// they have only the threads of one instance, so the log would wait behind the backend's flushes and compactions.
#[doc(hidden)]
pub fn size_thread_pools() {
    let mut shared = rocksdb::Env::new().expect("the default environment exists");
    shared.set_high_priority_background_threads(i32::from(background_threads(cores(), usize::MAX)) + 1);
    shared.set_low_priority_background_threads(2);
}

fn cores() -> usize {
    resources::ThreadBudget::of_process().cores
}

/// How many flushes run at once, and how many threads share one compaction. Each takes about a quarter of the CPU time of
/// large puts. A small write buffer means that there is no memory for more threads.
fn background_threads(cores: usize, write_buffer_bytes: usize) -> u8 {
    u8::try_from((cores / 4).min(write_buffer_bytes / (8 * MIB)).clamp(1, 4)).expect("it is at most 4")
}

/// When and how RocksDB merges the files of a table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Levels {
    pub(super) file_bytes: u64,
    /// The size up to which the first level is left alone. A tombstone counts as twice the mean value.
    pub(super) base_bytes: u64,
    /// What one step reads at most.
    pub(super) step_bytes: u64,
    /// This many flushed files are merged into the first level.
    pub(super) flushed_files: i32,
}

impl Levels {
    /// The first level and one compaction step together fit into the compaction headroom.
    pub(super) const PLAIN: Self = Self {
        file_bytes: FILE_BYTES,
        base_bytes: 4 * FILE_BYTES,
        step_bytes: crate::WORKSPACE_BYTES_MAX / 2,
        flushed_files: 4,
    };
}

/// The memory limits of a [`DiskBackend`](super::DiskBackend).
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The cache for blocks read from disk, including their indexes and filters.
    pub cache_bytes: usize,
    /// The buffer for committed data that is not flushed yet. When it is full, all tables are flushed.
    pub write_buffer_bytes: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self { cache_bytes: 64 * MIB, write_buffer_bytes: 64 * MIB }
    }
}

impl Options {
    pub(super) fn database(&self, dir: &Path, open_files: u32) -> rocksdb::Options {
        // With fallocate, RocksDB takes up to 70 MB of the disk for a file before it knows the file's size.
        let files = format!("allow_fallocate=false;{}", rocksdb::paced_writes(dir));
        // The workspace on the disk holds one compaction, so further threads share that one.
        let threads = background_threads(cores(), self.write_buffer_bytes);
        let options = rocksdb::Options::default().get_options_from_string(format!(
            "{files};max_background_flushes={threads};max_background_compactions=1;max_subcompactions={threads}"
        ));
        let mut options = options.expect("RocksDB knows these options");
        rocksdb::wait_for_descriptors(&mut options, durable::descriptors::TIMEOUT);
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_paranoid_checks(true);
        options.set_atomic_flush(true);
        options.set_max_open_files(open_files.cast_signed());
        // By default, RocksDB starts 16 threads for each table.
        options.set_max_file_opening_threads(threads.into());
        // Each shard closes files for itself, so it must have room for many.
        options.set_table_cache_num_shard_bits((open_files / 32).max(1).ilog2().cast_signed());
        options.set_write_buffer_manager(&WriteBufferManager::new_write_buffer_manager(
            self.write_buffer_bytes,
            false,
        ));
        // One thread applies entries; at most a compaction writes at the same time.
        options.set_allow_concurrent_memtable_write(false);
        options.set_ratelimiter(BACKGROUND_BYTES_PER_SECOND, REFILL_MICROS, 10);
        // The list of files grows with each flush. RocksDB rewrites it at this size, or at six times its content.
        options.set_max_manifest_file_size(256 * KIB);
        options.set_keep_log_file_num(4);
        options.set_max_log_file_size(4 * MIB);
        options.set_stats_dump_period_sec(0);
        options
    }

    /// `paused` is whether the background compactions of the [large tables](LARGE_TABLES) are off.
    pub(super) fn tables(&self, paused: bool) -> Vec<ColumnFamilyDescriptor> {
        self.adjusted_tables(paused, |_, _| ())
    }

    pub(super) fn adjusted_tables(
        &self,
        paused: bool,
        adjust: fn(Table, &mut rocksdb::Options),
    ) -> Vec<ColumnFamilyDescriptor> {
        let cache = Cache::new_hyper_clock_cache(self.cache_bytes, 0);
        let default = ColumnFamilyDescriptor::new(DEFAULT_FAMILY, self.small(&cache));
        let tables = Table::ALL.into_iter().map(|table| {
            let mut options = self.table(table, &cache);
            options.set_disable_auto_compactions(paused && LARGE_TABLES.contains(&table));
            adjust(table, &mut options);
            ColumnFamilyDescriptor::new(table.name(), options)
        });
        std::iter::once(default).chain(tables).collect()
    }

    /// The options for a file of a table that is written outside the database. It needs no cache.
    pub(super) fn file(&self, table: Table) -> rocksdb::Options {
        self.table(table, &Cache::new_lru_cache(0))
    }

    fn table(&self, table: Table, cache: &Cache) -> rocksdb::Options {
        match table {
            Table::Rev => self.rev(cache),
            Table::Index => self.index(cache),
            Table::Lease
            | Table::Auth
            | Table::AuthUsers
            | Table::AuthRoles
            | Table::Member
            | Table::RemovedMember
            | Table::Cluster
            | Table::Alarm
            | Table::Meta => self.small(cache),
        }
    }

    /// Keys only grow, so files do not overlap, and RocksDB moves them to lower levels without rewriting
    /// them, provided that all levels have the same options. LZ4 halves Kubernetes' objects. Point reads need
    /// small blocks. The deletes of a compaction widen the key range of new files; the bloom filter keeps
    /// point reads out of those.
    ///
    /// Blocks of 2 KiB gain nothing. With mmap, paging through keys is up to a quarter faster, but a read error
    /// would end the process with a signal.
    fn rev(&self, cache: &Cache) -> rocksdb::Options {
        let mut blocks = partitioned_blocks(cache, 4 * KIB);
        blocks.set_partition_filters(true);
        blocks.set_bloom_filter(10.0, false);
        blocks.set_optimize_filters_for_memory(true);
        blocks.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
        // With a hint, an insert begins its search at the previous one. That helps the sorted deletes of a compaction. In the
        // table of the index, it would slow down each put.
        let mut options =
            self.common(&blocks, "memtable_insert_with_hint_prefix_extractor=rocksdb.CappedPrefix.1");
        // The index names only records that exist, so the last level needs no filter.
        options.set_optimize_filters_for_hits(true);
        options.set_compression_type(DBCompressionType::Lz4);
        options
    }

    /// This table is read by seeks and scans, not by whole keys, so bloom filters would not help. Adjacent
    /// records are versions of one key and compress well, better still in larger blocks.
    fn index(&self, cache: &Cache) -> rocksdb::Options {
        let mut options = self.common(&partitioned_blocks(cache, 8 * KIB), "");
        // A flushed file has about a megabyte and spans the table, so each few of them rewrite the first level.
        options.set_max_bytes_for_level_base(FILE_BYTES / 4);
        options.set_target_file_size_base(FILE_BYTES / 8);
        options.set_compression_type(DBCompressionType::Lz4);
        options
    }

    fn small(&self, cache: &Cache) -> rocksdb::Options {
        let mut options = self.common(&blocks(cache, 4 * KIB), "");
        options.set_compression_type(DBCompressionType::None);
        options.set_arena_block_size(16 * KIB);
        options
    }

    /// `more` has options that the bindings take only as text.
    fn common(&self, blocks: &BlockBasedOptions, more: &str) -> rocksdb::Options {
        // After a start or a long read, RocksDB would rewrite each file that it has only moved, to clear its sequence
        // numbers. Most files are replaced before they are 30 days old.
        let options = rocksdb::Options::default()
            .get_options_from_string(format!("bottommost_file_compaction_delay=2592000;{more}"));
        let mut options = options.expect("RocksDB knows these options");
        options.set_block_based_table_factory(blocks);
        // The memory budget of all tables together triggers a flush, not the size of a single table.
        options.set_write_buffer_size(self.write_buffer_bytes);
        options.set_max_write_buffer_number(4);
        options.set_target_file_size_base(Levels::PLAIN.file_bytes);
        options.set_max_bytes_for_level_base(Levels::PLAIN.base_bytes);
        options.set_max_compaction_bytes(Levels::PLAIN.step_bytes);
        options.set_level_compaction_dynamic_level_bytes(true);
        options.set_level_zero_file_num_compaction_trigger(Levels::PLAIN.flushed_files);
        options
    }
}

fn blocks(cache: &Cache, bytes: usize) -> BlockBasedOptions {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_block_size(bytes);
    // Indexes and filters count towards the cache's budget but are evicted last.
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_cache_index_and_filter_blocks_with_high_priority(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    blocks
}

/// The indexes and filters of a large store exceed any cache. In partitions, a read loads 4 KiB of each instead of all
/// that a file has.
fn partitioned_blocks(cache: &Cache, bytes: usize) -> BlockBasedOptions {
    let mut blocks = blocks(cache, bytes);
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    blocks.set_top_level_index_pinning_tier(BlockBasedTablePinningTier::All);
    blocks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_threads_grow_with_the_cores_unless_memory_is_small() {
        assert_eq!([1, 7, 8, 16, 128].map(|cores| background_threads(cores, 32 * MIB)), [1, 1, 2, 4, 4]);
        assert_eq!([0, 8, 16].map(|mib| background_threads(128, mib * MIB)), [1, 1, 2]);
    }
}
