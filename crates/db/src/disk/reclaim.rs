//! Deletes compacted history, and frees its disk space.
//!
//! The deletes only add tombstones, which RocksDB acts on when later writes make it compact. A *rewrite* does not wait for
//! that. It may copy all remaining data, so it runs only if the deleted data is a large enough part.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use backend::{Backend as _, DiskBackend};
use mvcc::{Compaction, Reader, Store};

use super::journal::JOURNAL_BYTES;
use super::space::MARGIN_BYTES;
use super::{Disk, POLL};
use crate::{Error, Result};

/// After this time, a rewrite that lacked space is tried again although nothing has changed.
const SETBACK: Duration = Duration::from_secs(60);
/// What an open and the next flush need, besides the file descriptors that the stalled backend returns.
const REOPEN_DESCRIPTORS: usize = 16;

/// How much a rewrite is wanted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    #[default]
    Routine,
    /// The application has compacted.
    Requested,
    /// A request would be refused.
    Full,
}

impl Urgency {
    /// The deleted data that is worth a rewrite of this much remaining data.
    fn deleted_bytes_min(self, live: u64) -> u64 {
        match self {
            Self::Routine => live.max(16 << 20),
            Self::Requested => (live / 8).max(1 << 20),
            Self::Full => (live / 1024).max(64 << 10),
        }
    }
}

#[derive(Default)]
pub(super) struct Reclaim {
    /// `None` after each open of the backend.
    reader: Option<Reader>,
    /// The compaction that has yet to delete records.
    compaction: Option<Compaction>,
    /// The size of the records that were deleted since the last rewrite.
    deleted_bytes: u64,
    /// The size of their tombstones since the last flush.
    tombstone_bytes: u64,
    urgency: Urgency,
    /// Whether the open batch has a compaction by the application.
    is_requested: bool,
    rewrite: Option<JoinHandle<backend::Result<()>>>,
    /// Whether RocksDB may be compacting by itself.
    is_compacting: bool,
    is_postponed: bool,
    /// When RocksDB last lacked space, and the [headroom](Disk::headroom) then.
    setback: Option<(Instant, i128)>,
}

impl Reclaim {
    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Whether RocksDB may be writing files.
    pub(super) fn is_rewriting(&self) -> bool {
        self.rewrite.is_some() || self.is_compacting
    }

    /// Whether work waits for the end of a snapshot or of a setback.
    pub(super) fn is_postponed(&self) -> bool {
        self.is_postponed || self.setback.is_some()
    }

    /// Lets go of a backend whose work in the background has been stopped.
    pub(super) fn stop(&mut self) {
        // The rewrite was cancelled, so its result says nothing.
        drop(self.rewrite.take().map(JoinHandle::join));
        *self = Self { setback: self.setback, ..Self::default() };
    }

    fn live_bytes(&self) -> u64 {
        self.reader.as_ref().map_or(0, Reader::live_bytes)
    }
}

impl Disk {
    /// Takes over the compaction that the last commit has scheduled, or the work that the last close has interrupted.
    pub(super) fn follow(&mut self, store: &Store) -> Result<()> {
        self.reclaim.compaction = store.interrupted_compaction();
        if std::mem::take(&mut self.reclaim.is_requested) {
            self.reclaim.urgency = Urgency::Requested;
        }
        if self.reclaim.reader.is_none() {
            self.reclaim.reader = Some(store.reader());
            let stored =
                self.files().state.record_bytes().map_err(Error::storage)? + self.files().unflushed_bytes();
            if store.reader().compact_revision() > 0 {
                self.reclaim.deleted_bytes = stored.saturating_sub(self.reclaim.live_bytes());
            }
            self.reclaim.urgency = Urgency::Requested;
        }
        Ok(())
    }

    /// Before a flush, decides whether RocksDB may compact after it, and gives it the reserve if it may need that.
    pub(super) fn prepare_compactions(&mut self) -> Result<()> {
        let space = self.measure();
        if space.is_short() && !self.files().is_stalled() {
            self.reserve.release();
        }
        let paused = !space.fits_any_step() || self.reclaim.setback.is_some();
        self.files().unless_stalled(|state| state.pause_compactions(paused)).map_err(Error::storage)?;
        self.reclaim.is_compacting = true;
        self.reclaim.tombstone_bytes = 0;
        Ok(())
    }

    /// A stalled RocksDB keeps the files that it could not complete. Without file descriptors, no space is usable.
    pub(super) fn usable_after_reopen(&mut self) -> Result<u64> {
        let spare: io::Result<Vec<_>> =
            (0..REOPEN_DESCRIPTORS).map(|_| File::open(&self.directory.path)).collect();
        if spare.is_err_and(|error| durable::descriptors::are_exhausted(&error)) {
            return Ok(0);
        }
        let unfinished = self.files().state.unfinished_bytes().map_err(Error::storage)?;
        Ok(self.measure().usable.saturating_add(unfinished))
    }

    /// Grows with each byte that is freed or deleted. Either may let a rewrite fit.
    fn headroom(&self, usable: u64) -> i128 {
        i128::from(usable) - i128::from(self.reclaim.live_bytes())
    }

    /// Deletes up to `limit` changes, or starts a rewrite. Returns the time until the next step, if one will follow.
    pub(super) fn reclaim_step(&mut self, urgency: Urgency, limit: usize) -> Result<Option<Duration>> {
        self.poll_background_work()?;
        if !self.files().is_stalled() {
            self.delete_and_rewrite(urgency, limit)?;
        }
        if self.files().is_stalled() && self.reclaim.setback.is_none() {
            let usable = self.usable_after_reopen()?;
            self.reclaim.setback = Some((Instant::now(), self.headroom(usable)));
        }
        if self.can_delete() {
            return Ok(Some(Duration::ZERO));
        }
        if self.reclaim.is_rewriting() {
            return Ok(Some(POLL));
        }
        self.waiting_since = None;
        Ok(None)
    }

    fn poll_background_work(&mut self) -> Result<()> {
        if let Some(rewrite) = self.reclaim.rewrite.take_if(|rewrite| rewrite.is_finished()) {
            rewrite.join().map_err(|_| Error::storage("a rewrite has panicked"))?.map_err(Error::storage)?;
        }
        if self.reclaim.is_compacting && self.reclaim.rewrite.is_none() {
            let is_compacting =
                self.files().unless_stalled(DiskBackend::is_compacting).map_err(Error::storage)?;
            if is_compacting != Some(true) {
                self.reclaim.is_compacting = false;
                self.waiting_since = None;
                self.measure_tables()?;
                self.measure();
            }
        }
        Ok(())
    }

    /// A snapshot keeps the files that it reads, so a rewrite would only take space.
    fn has_snapshot(&self) -> bool {
        self.access.backend.try_write().is_none()
    }

    /// On a short disk, tombstones are added only when a rewrite can follow.
    fn can_delete(&self) -> bool {
        self.reclaim.compaction.is_some()
            && !self.files().is_stalled()
            && !(self.space().is_short() && (self.reclaim.is_rewriting() || self.has_snapshot()))
    }

    fn delete_and_rewrite(&mut self, urgency: Urgency, limit: usize) -> Result<()> {
        if self.can_delete() {
            self.delete(limit)?;
        }
        let space = self.space();
        let live = self.reclaim.live_bytes();
        let headroom = self.headroom(space.usable.saturating_sub(MARGIN_BYTES));
        self.reclaim.setback.take_if(|(at, before)| headroom > *before || at.elapsed() >= SETBACK);

        let has_many_tombstones = self.reclaim.tombstone_bytes
            >= (JOURNAL_BYTES as u64).min(space.usable / 4)
            && space.usable > space.unflushed;
        let is_wanted = if self.reclaim.compaction.is_some() {
            has_many_tombstones && space.is_short()
        } else {
            self.reclaim.deleted_bytes >= urgency.max(self.reclaim.urgency).deleted_bytes_min(live)
        };
        let waits = self.reclaim.rewrite.is_some()
            || self.reclaim.setback.is_some()
            || (space.is_short() && self.reclaim.is_compacting);
        self.reclaim.is_postponed = is_wanted && (waits || self.has_snapshot());
        if self.reclaim.compaction.is_none() && !self.reclaim.is_postponed {
            self.reclaim.urgency = Urgency::Routine;
        }
        if is_wanted && !self.reclaim.is_postponed {
            self.start_rewrite()?;
        } else if has_many_tombstones && !space.is_short() {
            self.flush()?;
        }
        Ok(())
    }

    fn delete(&mut self, limit: usize) -> Result<()> {
        let Some(compaction) = self.reclaim.compaction.take() else { return Ok(()) };
        let live = self.reclaim.live_bytes();
        let unflushed = self.files().unflushed_bytes();
        let has_more = self.files().without_journal(|| compaction.run_chunk(limit))?;
        self.reclaim.compaction = has_more.then_some(compaction);
        self.reclaim.deleted_bytes += live.saturating_sub(self.reclaim.live_bytes());
        self.reclaim.tombstone_bytes += self.files().unflushed_bytes() - unflushed;
        Ok(())
    }

    /// The flush may fit although [`Space`](super::Space) denies it, because it leaves the deleted records out.
    fn start_rewrite(&mut self) -> Result<()> {
        self.flush()?;
        let backend = Arc::clone(self.files());
        let rewrite = move || backend.unless_stalled(DiskBackend::reclaim).map(drop);
        let rewrite = thread::Builder::new().name("db-rewrite".to_owned()).spawn(rewrite);
        self.reclaim.rewrite = Some(rewrite.map_err(Error::storage)?);
        self.reclaim.deleted_bytes = 0;
        Ok(())
    }
}
