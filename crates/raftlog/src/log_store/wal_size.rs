//! Fills the newest file of the write-ahead log with zeros, ahead of the batches.
//!
//! RocksDB allocates the blocks of a new file in advance, but neither its size nor its content. So each sync that reaches a
//! new block also commits the file system's journal: three device writes instead of one. RocksDB overwrites old files
//! later, but only after 8 MiB have been written since the start, which takes a quiet member hours.
//!
//! Zeros are only appended, and only between two batches, so they overwrite nothing. For RocksDB's recovery and for ours
//! they are no batches, just like an incomplete last batch.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use super::recovery;

/// How many bytes are written between checks for a new file. A check takes some microseconds.
const CHECK_BYTES: u64 = 256 * 1024;
/// The next sync waits for this many zeros. A batch of half this size would gain nothing from them.
const FILL_BYTES: u64 = 64 * 1024;
/// RocksDB's header of a batch.
const HEADER_BYTES: u64 = 11;

/// The number of bytes to write before the next check.
#[derive(Debug, Default)]
pub(super) struct WalSize(AtomicU64);

impl WalSize {
    /// Records a written batch. Only the writer thread may call this, so that the newest file does not grow
    /// meanwhile.
    pub(super) fn written(&self, dir: &Path, bytes: u64) {
        let mut left = self.0.load(Ordering::Relaxed).saturating_sub(HEADER_BYTES + bytes);
        // A batch that passes the last zero would commit the journal once more.
        if left < HEADER_BYTES + bytes && bytes < FILL_BYTES / 2 {
            let filled = fill_newest(dir).unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot fill the write-ahead log; syncs will take longer");
                0
            });
            left += if filled == 0 { CHECK_BYTES } else { filled };
        }
        self.0.store(left, Ordering::Relaxed);
    }
}

/// Returns the number of zeros. They stay within the allocated blocks, so they take no further disk space.
fn fill_newest(dir: &Path) -> io::Result<u64> {
    let Some((_, newest)) = recovery::wal_files(dir).map_err(io::Error::other)?.pop() else { return Ok(0) };
    let mut file = File::options().append(true).open(newest)?;
    let metadata = file.metadata()?;
    if metadata.blocks() * 512 < metadata.len() + 2 * FILL_BYTES {
        return Ok(0);
    }
    file.write_all(&vec![0; usize::try_from(FILL_BYTES).expect("it is small")])?;
    Ok(FILL_BYTES)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::fs;
    use std::os::unix::fs::FileExt as _;

    use super::*;

    const ALLOCATED: u64 = 1 << 20;

    /// Writes batches to half of a new file. Returns their number, and how many of them made the file grow.
    fn write_batches(batch_bytes: u64, allocated: u64) -> (u64, u64) {
        let dir = tempfile::tempdir().unwrap();
        let size = WalSize::default();
        let [old, new] = ["000008.log", "000012.log"].map(|name| {
            let file = File::create(dir.path().join(name)).unwrap();
            rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, allocated).unwrap();
            file
        });
        let record = HEADER_BYTES + batch_bytes;
        let mut growing = 0;
        let batches = ALLOCATED / 2 / record;
        let content = vec![1; record.try_into().unwrap()];
        for at in (0..batches).map(|batch| batch * record) {
            growing += u64::from(at + record > new.metadata().unwrap().len());
            new.write_all_at(&content, at).unwrap();
            size.written(dir.path(), batch_bytes);
        }
        let found = fs::read(dir.path().join("000012.log")).unwrap();
        let (written, rest) = found.split_at((batches * record).try_into().unwrap());
        assert!(!written.contains(&0) && !rest.contains(&1) && (rest.len() as u64) < 2 * FILL_BYTES);
        assert_eq!(old.metadata().unwrap().len(), 0);
        (batches, growing)
    }

    #[test]
    fn zeros_stay_ahead_of_small_batches_and_overwrite_none() {
        for batch_bytes in (300..FILL_BYTES / 2).step_by(997) {
            assert_eq!(write_batches(batch_bytes, ALLOCATED).1, 1, "{batch_bytes}");
        }
    }

    /// On a full disk, a further block would be taken from the reserve, or its write would fail.
    #[test]
    fn zeros_take_no_block_that_was_not_allocated() {
        for allocated in (FILL_BYTES..6 * FILL_BYTES).step_by(5 * 4096) {
            let dir = tempfile::tempdir().unwrap();
            let size = WalSize::default();
            let file = File::create(dir.path().join("000012.log")).unwrap();
            rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, allocated).unwrap();
            for at in (0..allocated - 1000).step_by(1000) {
                file.write_all_at(&[1; 1000], at).unwrap();
                size.written(dir.path(), 1000 - HEADER_BYTES);
                assert!(file.metadata().unwrap().len() <= allocated, "{at} of {allocated}");
            }
        }
    }

    #[test]
    fn large_batches_and_files_without_allocated_blocks_get_no_zeros() {
        for (batches, growing) in [write_batches(FILL_BYTES / 2, ALLOCATED), write_batches(8000, 1)] {
            assert_eq!(growing, batches);
        }
    }
}
