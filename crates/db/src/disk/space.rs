//! Divides the disk space that a database can use.
//!
//! ```text
//! usable  ├─ unflushed commits ─┼──────── claimed ────────┼─ available for puts ─┤
//!                                 compactions │ deletes
//! ```
//!
//! The claim grows with the data, but takes at most half of what is left. So a small or nearly full disk still accepts puts.

use backend::DiskBackend;

const MIB: u64 = 1 << 20;
/// The space for RocksDB's lists of files and options.
pub(super) const MARGIN_BYTES: u64 = MIB / 2;
/// With this much space, no compaction and no burst of writes fills the disk.
pub(super) const AMPLE_BYTES: u64 = 1 << 30;

/// Sizes in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Space {
    /// The free space, and the blocks of the reserve.
    pub(super) usable: u64,
    pub(super) claimed: u64,
    pub(super) unflushed: u64,
    /// RocksDB's table files.
    pub(super) tables: u64,
}

impl Space {
    fn after_flush(self) -> u64 {
        self.usable.saturating_sub(self.unflushed)
    }

    /// What a flush and a step of a compaction need, with room for deletes.
    fn workspace(self) -> u64 {
        (self.tables + 2 * self.unflushed + MIB).next_multiple_of(MIB).min(2 * DiskBackend::SMALL_STEP_BYTES)
    }

    /// The size that the reserve should have.
    pub(super) fn claim(self) -> u64 {
        self.workspace().min(self.claimed.max(self.after_flush() / 2 / MIB * MIB))
    }

    pub(super) fn available_for_puts(self) -> u64 {
        self.after_flush().saturating_sub(self.claim().max(MARGIN_BYTES))
    }

    /// Whether a flush leaves enough for a compaction.
    pub(super) fn fits_flush(self) -> bool {
        // Deletes shrink to a third in a table file. Values may not shrink at all.
        self.usable >= self.claim() / 4 * 3 + self.unflushed / 3
            && self.after_flush() >= (self.claim() / 3).max(MARGIN_BYTES / 2)
    }

    /// Whether the journal may grow by these deletes, which must also be flushed.
    pub(super) fn fits_deletes(self, bytes: u64) -> bool {
        match self.claim() {
            // Only deletes can make the flush smaller.
            0 => self.usable >= 2 * bytes + MARGIN_BYTES / 2,
            _ => Self { usable: self.usable.saturating_sub(2 * bytes), ..self }.fits_flush(),
        }
    }

    /// Whether RocksDB may compact when it likes.
    pub(super) fn fits_any_step(self) -> bool {
        self.after_flush() >= (self.tables + self.unflushed).min(DiskBackend::SMALL_STEP_BYTES) + MARGIN_BYTES
    }

    /// Whether flushes and compactions may need the reserve.
    pub(super) fn is_short(self) -> bool {
        self.available_for_puts() < self.workspace()
    }
}
