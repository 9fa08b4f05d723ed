//! The files of a database, and what keeps them usable on a full disk.
//!
//! | part | job |
//! |---|---|
//! | [`journaled_backend`] | makes commits durable in the [`journal`], and keeps them in the [`overlay`] if RocksDB has no space |
//! | [`space`] | says what fits |
//! | [`reserve`] | keeps other programs from the space that a compaction needs |
//! | [`reclaim`] | deletes compacted history and frees its space |
//! | [`restore`] | fills a [`directory`] from a snapshot |
//!
//! A request gets its room in the journal while it can still be undone. So a refusal changes nothing, and a commit never
//! lacks space.

pub(crate) mod directory;
pub(crate) mod journal;
mod journal_file;
mod journaled_backend;
mod overlay;
mod reclaim;
mod reserve;
pub(crate) mod restore;
mod space;

use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use backend::{Backend, MemBackend, WriteTx};
use mvcc::Store;

use self::directory::{Directory, RESTORING, failure};
use self::journal::JOURNAL_BYTES;
use self::journaled_backend::JournaledBackend;
use self::reclaim::{Reclaim, Urgency};
use self::reserve::Reserve;
use self::space::{AMPLE_BYTES, MARGIN_BYTES, Space};
use crate::storage::{COMPACTION_STEP, Purpose, ReadAccess, Storage};
use crate::{Error, Result, Status};

/// The part of the journal that puts leave for deletes, and that deletes leave for compactions.
const DELETES_BYTES: u64 = 1 << 20;
const COMPACTIONS_BYTES: u64 = 16 << 10;
/// What a commit adds to its requests: the head of the record, and the positions.
const COMMIT_BYTES: u64 = 256;
/// How long requests wait for space that is being freed, before they are refused.
const PATIENCE: Duration = Duration::from_secs(10);
/// How often to look whether work in the background has ended.
const POLL: Duration = Duration::from_millis(5);
/// How often to look whether a short disk has space again.
const RETRY: Duration = Duration::from_millis(250);

pub(crate) struct Disk {
    directory: Arc<Directory>,
    /// `None` while it is opened again, and if that has failed.
    backend: Option<Arc<JournaledBackend>>,
    access: Arc<ReadAccess>,
    reserve: Reserve,
    reclaim: Reclaim,
    /// [`Space::usable`], if the file system tells it, and the time of that measurement.
    usable: (Option<u64>, Instant),
    table_bytes: u64,
    /// Since when requests have waited for the work that is still running.
    waiting_since: Option<Instant>,
    next_reopen: Instant,
    /// A failure during a batch. It closes the database after that batch.
    failure: Option<Error>,
}

impl Disk {
    pub(crate) fn open(dir: &Path, access: Arc<ReadAccess>, is_cancelled: &dyn Fn() -> bool) -> Result<Self> {
        let directory = Directory::lock(dir, is_cancelled).map_err(Error::of_files)?;
        if dir.join(RESTORING).exists() {
            return Err(Error::storage(format!(
                "the restore into {} is incomplete; repeat it",
                dir.display()
            )));
        }
        Self::open_locked(Arc::new(directory), access)
    }

    fn open_locked(directory: Arc<Directory>, access: Arc<ReadAccess>) -> Result<Self> {
        access.dir.get_or_init(|| directory.path.clone());
        let mut reserve = Reserve::find(&directory.path);
        let now = Instant::now();
        let backend = JournaledBackend::open(&directory, &mut reserve).map_err(Error::of_files)?;
        let mut disk = Self {
            directory,
            backend: Some(Arc::new(backend)),
            access,
            reserve,
            reclaim: Reclaim::default(),
            usable: (Some(0), now),
            table_bytes: 0,
            waiting_since: None,
            next_reopen: now,
            failure: None,
        };
        disk.measure();
        disk.measure_tables()?;
        Ok(disk)
    }

    fn files(&self) -> &Arc<JournaledBackend> {
        self.backend.as_ref().expect("the writer ends if the backend does not open again")
    }

    fn space(&self) -> Space {
        Space {
            usable: self.usable.0.unwrap_or(u64::MAX / 2),
            claimed: self.reserve.claimed,
            unflushed: self.files().unflushed_bytes(),
            tables: self.table_bytes,
        }
    }

    fn measure(&mut self) -> Space {
        if self.space().usable < AMPLE_BYTES || self.usable.1.elapsed() >= POLL {
            let free = host::free_disk_bytes(&self.directory.path);
            self.usable = (free.map(|free| free.saturating_add(self.reserve.held)), Instant::now());
        }
        self.space()
    }

    fn measure_tables(&mut self) -> Result<()> {
        let size = self.files().size().map_err(Error::storage)?;
        self.table_bytes = size.total_bytes - size.unflushed_bytes;
        Ok(())
    }

    /// Adjusts the reserve, and takes its blocks back if RocksDB does not need them.
    fn hold_reserve(&mut self, is_idle: bool) {
        let space = self.measure();
        let spare =
            if is_idle || !space.is_short() { space.usable.saturating_sub(MARGIN_BYTES / 2) } else { 0 };
        self.reserve.set(space.claim(), space.claim().min(spare.max(self.reserve.held)));
    }

    fn flush(&mut self) -> Result<()> {
        self.prepare_compactions()?;
        self.files().flush().map_err(Error::storage)?;
        self.measure_tables()
    }

    /// Frees space until `is_enough`, or until nothing more can be done soon. Returns whether it is enough.
    fn free_until(&mut self, urgency: Urgency, is_enough: impl Fn(&Self) -> bool) -> Result<bool> {
        let since = self.waiting_since.unwrap_or_else(Instant::now);
        let mut goes_on = true;
        self.measure();
        while goes_on && !is_enough(self) {
            self.waiting_since.get_or_insert_with(Instant::now);
            match self.reclaim_step(urgency, COMPACTION_STEP.into())? {
                Some(pause) if since.elapsed() < PATIENCE => thread::sleep(pause),
                _ => goes_on = false,
            }
            self.measure();
        }
        Ok(is_enough(self))
    }

    /// Returns whether the disk has space for puts of this size.
    fn make_space(&mut self, bytes: u64) -> Result<bool> {
        // The journal grows for a large batch.
        let bytes = bytes + (bytes + DELETES_BYTES).saturating_sub(JOURNAL_BYTES as u64);
        let fits = |disk: &Self| disk.space().available_for_puts() >= bytes && !disk.files().is_stalled();
        if self.free_until(Urgency::Full, fits)? {
            return Ok(true);
        }
        // Compression may leave space. Finding out must not cost the reserve.
        let Space { usable, claimed, unflushed, .. } = self.space();
        if unflushed < MARGIN_BYTES / 4 || usable < claimed + unflushed / 2 || !self.space().fits_flush() {
            return Ok(false);
        }
        self.flush()?;
        self.free_until(Urgency::Full, fits)
    }

    /// Returns whether a batch of this size can be committed.
    fn make_room(&mut self, purpose: Purpose, bytes: u64) -> Result<bool> {
        let needed = bytes
            + match purpose {
                Purpose::Put if !self.make_space(bytes)? => return Ok(false),
                Purpose::Put => DELETES_BYTES,
                Purpose::Delete => COMPACTIONS_BYTES,
                Purpose::AutomaticCompaction | Purpose::Compaction => 0,
            };
        let lacking = |disk: &Self| needed.saturating_sub(disk.files().journal().room());
        if lacking(self) > 0 && !self.files().journal().is_empty() {
            // Flushed files that pile up are merged in one large step.
            self.free_until(Urgency::Routine, |disk| {
                disk.space().usable >= AMPLE_BYTES || !disk.reclaim.is_rewriting()
            })?;
            if self.free_until(Urgency::Full, |disk| disk.space().fits_flush())? {
                self.flush()?;
            }
        }
        let lacking = lacking(self);
        if lacking == 0 {
            return Ok(true);
        }
        let space = self.measure();
        match purpose {
            Purpose::Put if self.files().is_stalled() => return Ok(false),
            Purpose::Put => {}
            Purpose::Delete if !space.fits_deletes(lacking) => return Ok(false),
            _ if space.usable < self.reserve.held + lacking + MARGIN_BYTES => self.reserve.release(),
            _ => {}
        }
        let grown = self.files().journal().grow(lacking);
        match grown.map_err(failure("extend", &self.files().journal_path)) {
            Err(error) if error.is_no_space() => Ok(false),
            grown => grown.map(|()| true).map_err(Error::storage),
        }
    }

    /// Gives back what the journal has taken for a large batch. No batch may be open, because it may count on that room.
    fn shrink_journal(&mut self) -> Result<()> {
        if self.files().journal().has_grown() && !self.files().is_stalled() && self.measure().fits_flush() {
            self.flush()?;
        }
        let shrunk = self.files().journal().shrink();
        shrunk.map_err(failure("shorten", &self.files().journal_path)).map_err(Error::storage)
    }

    /// Opens a stalled backend again, unless a snapshot reads it. Readers wait meanwhile; watchers and leases stay as they are.
    fn reopen(&mut self, store: &mut Store) -> Result<()> {
        let access = Arc::clone(&self.access);
        let begun = Instant::now();
        let Some(mut for_snapshots) = access.backend.try_write() else { return Ok(()) };
        let mut for_reads = access.reader.write();
        // After a failure, readers find nothing and learn the reason.
        *for_snapshots = None;
        *for_reads = None;
        self.stop_background_work();
        store.replace(Store::open(Arc::new(MemBackend::new()))?);
        self.backend = None;
        self.reserve.release();
        let backend =
            durable::descriptors::retry(|| JournaledBackend::open(&self.directory, &mut self.reserve));
        self.backend = Some(Arc::new(backend.map_err(Error::storage)?));
        store.replace(Store::open(self.backend())?);
        *for_snapshots = Some(self.backend());
        *for_reads = Some(store.reader());
        // Attempts that keep failing take a small part of the time.
        self.next_reopen = Instant::now() + RETRY.max(10 * begun.elapsed());
        self.measure_tables()
    }

    fn stop_background_work(&mut self) {
        if let Some(backend) = &self.backend {
            backend.state.stop_background_work();
        }
        self.reclaim.stop();
    }
}

impl Storage for Disk {
    fn backend(&self) -> Arc<dyn Backend> {
        Arc::<JournaledBackend>::clone(self.files())
    }

    fn admit(&mut self, purpose: Purpose, batch: &WriteTx) -> Result<()> {
        self.failure.clone().map_or(Ok(()), Err)?;
        let has_room = self.make_room(purpose, journal::changes_bytes(batch) + COMMIT_BYTES);
        if !has_room.inspect_err(|error| self.failure = Some(error.clone()))? {
            self.hold_reserve(!self.reclaim.is_rewriting());
            return Err(self.files().refusal());
        }
        if purpose == Purpose::Compaction {
            self.reclaim.request();
        }
        Ok(())
    }

    fn maintain(&mut self, store: &mut Store, limit: usize) -> Result<Option<Duration>> {
        self.failure.take().map_or(Ok(()), Err)?;
        self.follow(store)?;
        self.shrink_journal()?;
        let pause = self.reclaim_step(Urgency::Routine, limit)?;
        let is_due = self.files().is_stalled() && pause.is_none() && Instant::now() >= self.next_reopen;
        if is_due && self.usable_after_reopen()? >= MARGIN_BYTES {
            self.reopen(store)?;
            self.follow(store)?;
            return Ok(Some(Duration::ZERO));
        }
        self.hold_reserve(!self.reclaim.is_rewriting());
        let retries = self.is_short() || self.files().is_stalled() || self.reclaim.is_postponed();
        Ok(pause.or(retries.then_some(RETRY)))
    }

    fn is_short(&self) -> bool {
        self.space().is_short()
    }

    fn report(&mut self, status: &mut Status) {
        let available = if self.files().is_stalled() { 0 } else { self.measure().available_for_puts() };
        status.available_bytes = self.usable.0.map(|_| available);
        status.disk_bytes = self.directory.bytes();
    }

    /// Without space for a flush, the last commits stay in the journal.
    fn close(&mut self) -> Result<()> {
        if self.measure().available_for_puts() > 0 {
            self.flush()?;
        }
        self.shrink_journal()?;
        self.stop_background_work();
        self.hold_reserve(true);
        Ok(())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.stop_background_work();
    }
}
