//! A file without data, which keeps disk space from other programs until a flush or a compaction needs it.
//!
//! The length of the file is the space that puts must leave. It survives a release and a restart; only the blocks go.
//! Where a file system cannot allocate blocks in advance, the length alone counts.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};

use super::directory::RESERVE;

#[derive(Debug)]
pub(super) struct Reserve {
    path: PathBuf,
    /// The length of the file.
    pub(super) claimed: u64,
    /// The size of its blocks.
    pub(super) held: u64,
    /// The arguments of the last successful [`set`](Self::set).
    asked: Option<(u64, u64)>,
}

impl Reserve {
    pub(super) fn find(dir: &Path) -> Self {
        let mut reserve = Self { path: dir.join(RESERVE), claimed: 0, held: 0, asked: None };
        reserve.measure();
        reserve
    }

    fn measure(&mut self) {
        (self.claimed, self.held) =
            self.path.metadata().map_or((0, 0), |file| (file.len(), file.len().min(512 * file.blocks())));
    }

    /// Claims this much space, and holds a part of it. A database works without a reserve, so a failure is no error.
    pub(super) fn set(&mut self, claimed: u64, held: u64) {
        if [Some((self.claimed, self.held)), self.asked].contains(&Some((claimed, held))) {
            return;
        }
        let resize = || {
            let file = File::options().write(true).create(true).truncate(false).open(&self.path)?;
            if held < self.held {
                file.set_len(held)?;
            }
            file.set_len(claimed)?;
            if held > self.held {
                fallocate(&file, FallocateFlags::empty(), 0, held)?;
            } else if held == 0 {
                // ext4 reuses freed blocks only after a sync.
                file.sync_all()?;
            }
            io::Result::Ok(())
        };
        let is_final = resize().err().is_none_or(|error| error.kind() == io::ErrorKind::Unsupported);
        self.asked = is_final.then_some((claimed, held));
        self.measure();
    }

    pub(super) fn release(&mut self) {
        self.set(self.claimed, 0);
    }
}
