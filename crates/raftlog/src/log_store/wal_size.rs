//! Extends the newest file of the write-ahead log.
//!
//! RocksDB allocates the blocks of a new file in advance, but not its size. While the file grows, each sync
//! writes its data and then the new size: 2000 flushes of the disk for 1000 lone puts. With the size set to the
//! end of the blocks there are 1100. RocksDB overwrites old files later, which needs 1000, but only after 100 MB
//! have been written since the start.
//!
//! The file then ends with zeros. For RocksDB's recovery and for ours these are no batches, just like an
//! incomplete last batch.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use super::recovery;

/// How many bytes are written between checks for a new file. A check takes some microseconds.
const CHECK_BYTES: u64 = 256 * 1024;

/// The number of bytes to write before the next check.
#[derive(Debug, Default)]
pub(super) struct WalSize(AtomicU64);

impl WalSize {
    /// Records written bytes. Only the writer thread may call this, so that the newest file does not grow
    /// meanwhile.
    pub(super) fn written(&self, dir: &Path, bytes: u64) {
        let left = self.0.load(Ordering::Relaxed).saturating_sub(bytes);
        self.0.store(if left == 0 { CHECK_BYTES } else { left }, Ordering::Relaxed);
        if left == 0
            && let Err(error) = extend_newest(dir)
        {
            tracing::debug!(%error, "cannot extend the write-ahead log; syncs will take longer");
        }
    }
}

fn extend_newest(dir: &Path) -> io::Result<()> {
    let Some((_, newest)) = recovery::wal_files(dir).map_err(io::Error::other)?.pop() else { return Ok(()) };
    let file = File::options().write(true).open(newest)?;
    let metadata = file.metadata()?;
    let allocated = metadata.blocks() * 512;
    if allocated > metadata.len() { file.set_len(allocated) } else { Ok(()) }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn the_newest_file_is_extended_to_its_allocated_size() {
        let dir = tempfile::tempdir().unwrap();
        let create = |name: &str| {
            let file = File::create(dir.path().join(name)).unwrap();
            rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, 1 << 20).unwrap();
            move || file.metadata().unwrap().len()
        };
        let (old, new, size) = (create("000008.log"), create("000012.log"), WalSize::default());
        size.written(dir.path(), 1);
        assert_eq!((old(), new()), (0, 1 << 20));

        let newer = create("000013.log");
        size.written(dir.path(), CHECK_BYTES - 1);
        assert_eq!(newer(), 0);
        size.written(dir.path(), 1);
        assert_eq!(newer(), 1 << 20);
    }
}
