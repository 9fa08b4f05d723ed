//! The log. openraft appends, truncates and purges entries; each change takes effect in memory at once, and
//! on disk later in the same order.
//!
//! ```text
//! openraft ──append──> Log (memory) ──clone──> Queue ──drain──> Writer ──one synced batch──> Disk
//!     │                    ▲                                      │
//!     └──read──────────────┴── (older entries: Disk)              └──> callbacks, Durable
//! ```
//!
//! openraft calls these functions from its main loop, so none of them waits for the disk except
//! [`save_vote`](RaftLogStorage::save_vote), which must.

use std::cmp::Ordering;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;

use futures_util::stream::{self, Stream};
use host::Host;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use self::disk::{Disk, Meta};
use self::durable::Durable;
use self::log::Log;
use self::pace::Pace;
use self::queue::{DeferredPositions, Queue, Step};
use self::reclaimer::Reclaimer;
use self::writer::Writer;
use crate::application::LogId;
use crate::apply_queue::ApplyQueue;
use crate::error::{Error, Result};
use crate::failure::Failure;
use crate::log_store::sole_voter::SoleVoter;
use crate::metrics::LogMetrics;
use crate::types::{self, LogEntry, RaftLogId, TypeConfig, Vote, record};

pub(crate) mod check;
pub(crate) mod disk;
pub(crate) mod durable;
mod identity;
pub(crate) mod lag;
mod log;
mod mark;
pub(crate) mod memory;
mod pace;
mod queue;
mod reclaimer;
pub(crate) mod recovery;
pub(crate) mod replay;
pub(crate) mod roster;
pub(crate) mod sole_voter;
pub(crate) mod synced;
#[cfg(test)]
mod tests;
mod wal_size;
mod writer;

/// The maximum size of the entries that one read returns for replication or applying, as in etcd. A single
/// larger entry is returned, too.
const READ_BYTES: usize = 1 << 20;

/// The log of one member. Clones are handles to the same log.
#[derive(Clone)]
pub(crate) struct LogStore {
    shared: Arc<SharedLog>,
}

struct SharedLog {
    host: Host,
    /// Lock order: this before the queue's lock.
    log: Mutex<Log>,
    queue: Queue,
    disk: Arc<dyn Disk>,
    durable: Arc<Durable>,
    failure: Failure,
    metrics: Arc<LogMetrics>,
    sole_voter: Arc<SoleVoter>,
    /// The queue to which a sole voter's entries are passed as soon as they are durable.
    apply: Arc<ApplyQueue>,
    cache_bytes: usize,
    read_bytes: usize,
    pace: Mutex<Pace>,
}

/// The writer thread; joined when the log is closed.
pub(crate) type WriterThread = host::Worker;

impl LogStore {
    /// Loads the log from disk and starts the writer thread.
    ///
    /// # Errors
    ///
    /// Fails if the disk does, or if entries are missing within the log.
    pub(crate) fn open(
        host: Host,
        disk: Arc<dyn Disk>,
        cache_bytes: usize,
        failure: Failure,
        sole_voter: Arc<SoleVoter>,
        apply: Arc<ApplyQueue>,
    ) -> Result<(Self, WriterThread)> {
        let log = load(&*disk, cache_bytes)?;
        let deferred = DeferredPositions { committed: log.committed, purged: log.purged };
        let shared = Arc::new(SharedLog {
            host,
            durable: Arc::new(Durable::new(log.end())),
            log: Mutex::new(log),
            queue: Queue::default(),
            disk,
            failure,
            metrics: Arc::default(),
            sole_voter,
            apply,
            cache_bytes: host.limit("log cache bytes", cache_bytes),
            read_bytes: host.limit("log read bytes", READ_BYTES),
            pace: Mutex::default(),
        });
        shared.queue.defer(|queued| *queued = deferred);
        let writer = Writer::new(Arc::clone(&shared), deferred, Reclaimer::start(Arc::clone(&shared))?);
        let thread = host.worker("raftlog-writer", writer.run());
        let thread =
            thread.map_err(|error| Error::Core(format!("cannot start the writer thread: {error}")))?;
        Ok((Self { shared }, thread))
    }

    /// Lets the writer finish the queued work and close the disk.
    pub(crate) fn close(&self) {
        self.shared.queue.close();
    }

    pub(crate) fn host(&self) -> Host {
        self.shared.host
    }

    pub(crate) fn durable(&self) -> Arc<Durable> {
        Arc::clone(&self.shared.durable)
    }

    pub(crate) fn metrics(&self) -> Arc<LogMetrics> {
        Arc::clone(&self.shared.metrics)
    }

    /// The first and last position, and the commit position.
    pub(crate) fn positions(&self) -> Positions {
        let log = self.shared.log.lock();
        Positions { purged: log.purged, last: log.last, committed: log.committed }
    }

    /// The commit position that openraft has saved last. A sole voter may know a later one.
    pub(crate) fn saved_commit(&self) -> Option<LogId> {
        self.shared.queue.deferred().committed
    }

    /// The vote of this member. It votes for another candidate, or becomes one, only after this has changed.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.shared.log.lock().vote
    }

    /// Like [`vote`](Self::vote), but `None` if the log has failed or is closed. Another node may then use its disk, and
    /// vote again.
    pub(crate) fn current_vote(&self) -> Option<Vote> {
        self.vote().filter(|_| !self.shared.durable.is_closed() && self.shared.failure.get().is_none())
    }

    /// Makes the starting follower `id` forget, in memory, that its candidate has won. openraft would otherwise renew the
    /// lease of that leader, and refuse to vote or to campaign for an election timeout.
    ///
    /// Term and candidate stay, so this member votes for no other candidate of that term. It must have an entry of the term,
    /// so it also refuses a leader that has lost its log and campaigns in that term again. No guarantee rests on a lease.
    /// The next heartbeat restores the lease without a sync, and until then a campaign begins with a pre-vote.
    pub(crate) fn forget_leader(&self, id: u64) {
        let mut log = self.shared.log.lock();
        let last_term = log.last.map(|last| last.term);
        if let Some(vote) = &mut log.vote
            && vote.leader_id.voted_for != id
            && last_term == Some(vote.leader_id.term)
        {
            vote.committed = false;
        }
    }

    /// The number of bytes of entries in memory, and of bytes that are not written yet.
    pub(crate) fn memory(&self) -> (usize, usize) {
        (self.shared.log.lock().recent_bytes(), self.shared.queue.bytes())
    }

    /// Records that the state of the application is durable up to this position, so that the log may be purged.
    pub(crate) fn state_flushed(&self, position: Option<LogId>) {
        let mut log = self.shared.log.lock();
        log.flushed = log.flushed.max(position);
    }

    /// Stops the member if a request shows that the leader lacks an entry that is committed here. openraft takes all
    /// entries up to the commit position for equal, and would append the entries of that leader after them.
    ///
    /// A leader of this member's term or a newer one has all committed entries, and terms never decrease along a log.
    /// This check compares only terms. In the server, the rolling hash finds other losses.
    pub(crate) fn check_leader(&self, request: &AppendEntriesRequest<TypeConfig>) -> Result<()> {
        let log = self.shared.log.lock();
        // After a crash the state may be ahead of the stored commit position. Entry 0 of a restored state comes from no
        // leader.
        let committed = log.committed.max(log.flushed).filter(|committed| committed.index > 0);
        let (Some(committed), Some(vote)) = (committed, log.vote) else { return Ok(()) };
        drop(log);
        let previous = request.prev_log_id.as_ref().map(types::from_raft);
        let mut positions = previous.into_iter().chain(request.entries.iter().map(LogEntry::position));
        let replaces = |position: LogId| match position.term.cmp(&committed.term) {
            Ordering::Greater => position.index <= committed.index,
            Ordering::Less => position.index >= committed.index,
            Ordering::Equal => false,
        };
        if request.vote.leader_id.term >= vote.leader_id.term && positions.any(replaces) {
            return Err(self.stop_for_lost_entry(committed));
        }
        Ok(())
    }

    /// This is no assertion, because an operator can cause it. The entries stay in the log.
    fn stop_for_lost_entry(&self, committed: LogId) -> Error {
        let error = Error::Core(format!(
            "the leader lacks entry {committed}, which is committed here; other members may run on older copies of \
             their data. Keep the data directory of this member, and see docs/recovery.md"
        ));
        self.shared.failure.set(error.clone());
        error
    }

    /// The snapshot that was installed last, or whose installation began.
    pub(crate) fn installed(&self) -> Result<Option<LogId>> {
        position(&*self.shared.disk, Meta::Installed)
    }

    /// Records durably that a snapshot is about to be installed, which may be ahead of the log.
    pub(crate) async fn save_installed(&self, log_id: LogId) -> Result<()> {
        self.shared.save(Meta::Installed, record::encode_log_id(log_id)).await
    }

    pub(crate) fn pace(&self) -> MutexGuard<'_, Pace> {
        self.shared.pace.lock()
    }

    /// Waits until all earlier changes are durable, including positions that are written with the next batch.
    pub(crate) async fn synced(&self) -> Result<()> {
        let identity = self.shared.disk.meta(Meta::Identity)?.unwrap_or_default();
        self.shared.save(Meta::Identity, identity).await
    }

    /// The index up to which a purge leaves at most `bytes` in files; `None` if they take no more.
    pub(crate) fn excess(&self, bytes: usize) -> Result<Option<u64>> {
        let mut tables = self.shared.disk.tables()?;
        let mut sum = 0;
        tables.sort_unstable();
        Ok(tables.into_iter().rev().find_map(|(last, size)| {
            sum += size;
            (sum > bytes).then_some(last)
        }))
    }

    /// The size of the files that have only entries after this index. It is less than the size of those entries.
    pub(crate) fn bytes_after(&self, index: Option<u64>) -> Result<u64> {
        let mut tables = self.shared.disk.tables()?;
        tables.sort_unstable();
        let begins = std::iter::once(None).chain(tables.iter().map(|(last, _)| Some(*last)));
        let later = tables.iter().zip(begins).filter(|(_, before)| *before >= index);
        Ok(later.map(|((_, size), _)| *size as u64).sum())
    }

    /// The size of the files that purging can free.
    pub(crate) fn file_bytes(&self) -> Result<usize> {
        Ok(self.shared.disk.tables()?.iter().map(|(_, size)| size).sum())
    }

    /// Deletes all files of purged entries, and returns when their space is free.
    pub(crate) async fn free_purged(&self) -> Result<()> {
        let disk = Arc::clone(&self.shared.disk);
        if position(&*disk, Meta::Purged)? != self.positions().purged {
            self.synced().await?;
        }
        // Only the position on disk counts: after a crash the log must not lack its beginning.
        let Some(purged) = position(&*disk, Meta::Purged)? else { return Ok(()) };
        let freed = self.shared.host.blocking(move || disk.shrink(purged.index + 1)).await;
        freed.map_err(|error| Error::Core(format!("cannot shrink the log: {error}")))?
    }

    pub(crate) fn path(&self) -> &Path {
        self.shared.disk.path()
    }

    /// Reads entries `from..to`, limited to a moderate size. Returns at least the first one if it exists.
    pub(crate) async fn read(&self, from: u64, to: u64) -> Result<Vec<LogEntry>> {
        self.shared.read(from, to, self.shared.read_bytes).await
    }
}

/// The positions of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Positions {
    pub(crate) purged: Option<LogId>,
    pub(crate) last: Option<LogId>,
    pub(crate) committed: Option<LogId>,
}

fn damaged(disk: &dyn Disk, reason: String) -> Error {
    Error::Damaged { path: disk.path().to_owned(), reason }
}

fn position(disk: &dyn Disk, meta: Meta) -> Result<Option<LogId>> {
    let bytes = disk.meta(meta)?;
    let decoded = bytes.map(|bytes| record::decode_log_id(&bytes)).transpose();
    decoded.map_err(|error| damaged(disk, format!("cannot decode {meta:?}: {error}")))
}

/// Reads the whole log once to detect damage and gaps, and keeps its newest entries in memory. Of a log that was
/// checked already, it reads only the first and the last entry.
fn load(disk: &dyn Disk, cache_bytes: usize) -> Result<Log> {
    let mut log = Log::default();
    if let Some(purged) = position(disk, Meta::Purged)? {
        log.purge(purged);
    }
    if let Some(vote) = disk.meta(Meta::Vote)? {
        let vote = record::decode_vote(&vote);
        log.vote = Some(vote.map_err(|error| damaged(disk, format!("cannot decode the vote: {error}")))?);
    }
    let mut gap = None;
    let checked_last = disk.checked_last()?;
    disk.read(log.start, u64::MAX, &mut |entry| {
        let index = entry.index;
        gap = log.push(entry).err().map(|expected| (expected, index));
        log.evict(cache_bytes, u64::MAX);
        gap.is_none() && checked_last.is_none()
    })?;
    if let Some((expected, found)) = gap {
        return Err(damaged(disk, format!("entry {expected} is missing; entry {found} follows")));
    }
    // The files may still have purged entries.
    if checked_last.is_some_and(|last| last.index >= log.end()) {
        log.evict(0, u64::MAX);
        log.last = checked_last;
    }
    // Older versions may write the commit position before the entries, so after a crash it may be ahead of them.
    log.committed = position(disk, Meta::Committed)?.min(log.last);
    Ok(log)
}

impl SharedLog {
    /// Writes a value and waits until it is durable.
    async fn save(&self, meta: Meta, value: Vec<u8>) -> Result<()> {
        let (done, saved) = oneshot::channel();
        self.queue.push(Step::Meta { meta, value, done });
        saved.await.unwrap_or_else(|_| Err(Error::Core("the writer thread has ended".to_owned())))
    }

    async fn read(self: &Arc<Self>, from: u64, to: u64, limit: usize) -> Result<Vec<LogEntry>> {
        let (from, older) = {
            let log = self.log.lock();
            let from = from.max(log.start);
            let to = to.min(log.end());
            if from >= to {
                return Ok(Vec::new());
            }
            if from >= log.recent_start() {
                return Ok(log.recent(from, to, limit));
            }
            (from, to.min(log.recent_start()))
        };
        let shared = Arc::clone(self);
        let read = self.host.blocking(move || shared.read_disk(from, older, limit));
        read.await.map_err(|error| Error::Core(format!("cannot read the log: {error}")))?
    }

    fn read_disk(&self, from: u64, to: u64, limit: usize) -> Result<Vec<LogEntry>> {
        let mut entries: Vec<LogEntry> = Vec::new();
        let mut bytes = 0;
        let mut gap = None;
        self.disk.read(from, to, &mut |entry| {
            let expected = from + entries.len() as u64;
            if entry.index != expected {
                gap = Some((expected, entry.index));
                return false;
            }
            bytes += entry.size();
            let fits = entries.is_empty() || bytes <= limit;
            if fits {
                entries.push(entry);
            }
            fits
        })?;
        match gap {
            Some((expected, found)) => {
                Err(damaged(&*self.disk, format!("entry {expected} is missing; entry {found} follows")))
            }
            None if entries.is_empty() => Err(damaged(&*self.disk, format!("entry {from} is missing"))),
            None => Ok(entries),
        }
    }
}

/// Reads the log for replication and applying.
#[derive(Clone)]
pub(crate) struct LogReader {
    shared: Arc<SharedLog>,
}

/// Converts the bounds of a range to `from..to`.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(&from) => from,
        Bound::Excluded(&before) => before + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(&last) => last.saturating_add(1),
        Bound::Excluded(&to) => to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<LogEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (mut from, to) = bounds(&range);
        let mut entries = Vec::new();
        loop {
            let mut more = self.shared.read(from, to, usize::MAX).await.map_err(io::Error::other)?;
            match more.last() {
                Some(last) => from = last.index + 1,
                None => return Ok(entries),
            }
            entries.append(&mut more);
        }
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        let entries = self.shared.read(start, end, self.shared.read_bytes).await;
        // openraft postpones a purge while a stream may read. If it did not, it would send the entries after the purged
        // ones as if they began at `start`. For an empty result it sends a heartbeat.
        if start < self.shared.log.lock().start {
            return Ok(Vec::new());
        }
        entries.map_err(io::Error::other)
    }

    /// Returns the entries without their data, which [`apply`](crate::state_machine::StateMachine) reads in pieces.
    /// openraft collects the whole stream before it applies an entry, and further ranges while the application is busy.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<LogEntry>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (from, to) = bounds(&range);
        let rest = (Arc::clone(&self.shared), from, Vec::<LogEntry>::new().into_iter());
        stream::try_unfold(rest, move |(shared, mut from, mut piece)| async move {
            loop {
                if let Some(entry) = piece.next() {
                    return Ok(Some((entry.into_outline(), (shared, from, piece))));
                }
                let more = shared.read(from, to, shared.read_bytes).await.map_err(io::Error::other)?;
                match more.last() {
                    Some(last) => from = last.index + 1,
                    None => return Ok(None),
                }
                piece = more.into_iter();
            }
        })
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.log.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let Positions { purged, last, .. } = self.positions();
        Ok(LogState { last_purged_log_id: purged.map(types::to_raft), last_log_id: last.map(types::to_raft) })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader { shared: Arc::clone(&self.shared) }
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let shared = &self.shared;
        shared.failure.check()?;
        let before = self.vote();
        assert!(
            before.is_none_or(|before| before.leader_id == vote.leader_id || before < *vote),
            "the vote goes back from {before:?} to {vote:?}"
        );
        shared.sole_voter.vote_changes(vote);
        let meta = Meta::Vote;
        let value = record::encode_vote(vote);
        if vote.committed && before == Some(Vote { committed: false, ..*vote }) {
            // The candidate has won. Raft needs only term and candidate on disk, and both are there. No entry was
            // appended since, and this leader's entries are written after this record.
            shared.queue.push_for_later(Step::Meta { meta, value, done: oneshot::channel().0 });
        } else {
            shared.save(meta, value).await.map_err(io::Error::other)?;
        }
        shared.pace.lock().vote_saved(vote.committed);
        shared.log.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> io::Result<()> {
        let committed = committed.as_ref().map(types::from_raft);
        let before = self.saved_commit();
        assert!(before <= committed, "the commit position goes back from {before:?} to {committed:?}");
        self.shared.log.lock().commit(committed);
        self.shared.queue.defer(|deferred| deferred.committed = committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<RaftLogId>> {
        Ok(self.shared.log.lock().committed.map(types::to_raft))
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + Send,
        I::IntoIter: Send,
    {
        let shared = &self.shared;
        shared.failure.check()?;
        let entries: Vec<LogEntry> = entries.into_iter().collect();
        let bytes = entries.iter().map(LogEntry::size).sum();
        let epoch = shared.durable.epoch();
        {
            let mut log = shared.log.lock();
            for entry in &entries {
                if let Some(membership) = &entry.payload.membership {
                    shared.sole_voter.membership_appended(entry.index, membership);
                }
                log.push(entry.clone()).map_err(|expected| {
                    io::Error::other(format!("entry {expected} must follow, not entry {}", entry.index))
                })?;
            }
            log.evict(shared.cache_bytes, shared.durable.next());
        }
        shared.queue.push(Step::Append { entries, bytes, flushed, epoch });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> io::Result<()> {
        let shared = &self.shared;
        shared.failure.check()?;
        let last = last.as_ref().map(types::from_raft);
        let from = last.map_or(0, |last| last.index + 1);
        let committed = shared.log.lock().committed;
        if let Some(committed) = committed.filter(|committed| committed.index >= from) {
            return Err(io::Error::other(self.stop_for_lost_entry(committed)));
        }
        shared.log.lock().truncate_after(last);
        shared.durable.truncate(from);
        shared.queue.push(Step::Truncate { from });
        Ok(())
    }

    async fn purge(&mut self, upto: RaftLogId) -> io::Result<()> {
        let shared = &self.shared;
        shared.failure.check()?;
        let upto = types::from_raft(&upto);
        let mut log = shared.log.lock();
        assert!(
            Some(upto) <= log.flushed,
            "entry {upto} is purged, but the state is durable up to {:?}",
            log.flushed
        );
        log.purge(upto);
        let purged = log.purged;
        let end = log.end();
        let last = log.last;
        drop(log);
        if last == purged {
            // The log is empty, for example because a snapshot replaced it. The next entry is appended after
            // the snapshot.
            shared.durable.advance(shared.durable.epoch(), end);
        }
        shared.queue.defer(|deferred| deferred.purged = purged);
        Ok(())
    }
}
