//! Sends history to unsynced watchers: those that started in the past, are slow, need a previous value from the disk, or
//! fell behind when the hub missed commits.
//!
//! For an unsynced watcher the hub stores only the next revision that it needs and buffers no events, so the
//! slowest client needs no memory. While its stream has no room, the watcher waits with the stream and costs
//! no time.
//!
//! History is read in chunks. A [`Read`] is for the watchers that need the same revision next, but its chunk also serves
//! all others whose next revision is in it. A watcher gets its events up to the first previous value that is not in
//! memory, and then queues for a cold read, which fetches such values, too.
//!
//! Only the scan shows where a chunk ends. So if other watchers are still queued for values of that chunk afterwards, one
//! more read fetches the values of all of them, without a scan. They all continue at the end of the chunk, and share the
//! next read.
//!
//! Only watchers that have lacked a value share cold reads, and only with watchers of the same
//! [density](crate::density). A watcher that needs no more values leaves them again. Replays that read their values
//! apart still share the [scan](crate::scan) of a chunk.
//!
//! **Safety.** A result may arrive at any time. History never changes, each watcher is in one queue or one read at most, and it
//! gets only the published revisions from its next one on. A shared scan is like a late result: it covers only the revisions that
//! were published before it began, or that it has found. The store reports a compaction that has deleted from a read.
//!
//! **Progress.** Each read takes its watchers past their next revision, cancels them, or moves them to a queue whose read
//! does. No read waits for a client, or for more of another read than its running scan. A kept chunk is used once, so each
//! queue's round goes on.

use std::collections::BTreeSet;
use std::sync::Arc;

use mvcc::{Changes, Error as StoreError};

use crate::Result;
use crate::batch::{Batch, PreviousValues};
use crate::density::{Density, are_alike};
use crate::hub::Hub;
use crate::interval_tree::End;
use crate::read::{Audience, FinishedRead, Found, Limits, Read, Ticket};
use crate::read_queue::{Need, Turn};
use crate::scan::Scan;
use crate::stream::{Stream, StreamId};
use crate::watcher::{Span, State, Watcher};
use crate::wire::Control;

/// Near the published revision, a cold read has only this many revisions, so that the next watcher soon gets its turn. A read
/// for more watchers has one revision for each, because the hub visits them all.
const COLD_REVISIONS: usize = 128;
/// A watcher parts from others once it has had no previous value for this many events per watcher. An earlier departure
/// would often be premature, and each costs further scans.
const QUIET_EVENTS_MAX: usize = 4;

/// The hub's side of a [`Read`].
#[derive(Debug)]
pub(crate) struct RunningRead {
    pub(crate) watchers: BTreeSet<usize>,
    /// Dropping it ends the read early.
    _is_wanted: Arc<()>,
}

/// History that is being sent.
struct Chunk<'a> {
    batch: Batch<'a>,
    by_key: Vec<usize>,
    values: &'a PreviousValues,
    /// The last revision that it covers.
    last: i64,
    /// About the size of the largest response.
    bytes_max: usize,
    /// The number of watchers for which the values were read.
    readers: usize,
    /// Whether a watcher that needs no values may leave the others.
    may_leave: bool,
    /// The number of watchers that a sparse replay may have to wait for.
    crowd: usize,
}

impl<'a> Chunk<'a> {
    fn new(history: &'a [Changes], values: &'a PreviousValues, last: i64, bytes_max: usize) -> Self {
        let batch = Batch::new(history);
        Self {
            by_key: batch.by_key(),
            batch,
            values,
            last,
            bytes_max,
            readers: 0,
            may_leave: false,
            crowd: 0,
        }
    }
}

impl Hub {
    /// Sends history to unsynced watchers, reading at most this many chunks of it. Returns whether more can
    /// be sent immediately. If it returns false, some watchers may still be waiting for room in their
    /// outboxes.
    ///
    /// # Errors
    /// The history could not be read.
    pub fn sync(&mut self, chunks: usize) -> Result<bool> {
        self.wake_streams_with_room();
        for _ in 0..chunks {
            if !self.read_once()? {
                break;
            }
        }
        self.end_holds();
        self.answer_stranded_progress();
        Ok(self.queues.len() > 0)
    }

    /// Runs one read on this thread. Returns false if no watcher needs one.
    pub(crate) fn read_once(&mut self) -> Result<bool> {
        self.serve_without_reads();
        let Some(read) = self.start_read(usize::MAX) else { return Ok(false) };
        self.finish_read(read.run()).map(|()| true)
    }

    /// Like [`sync`](Self::sync), but returns the reads instead of running them. Run each on another thread, pass its
    /// result to [`finish_read`](Self::finish_read), and then call this again. The hub can be used meanwhile.
    ///
    /// There are four kinds of reads: of history and of previous values, for watchers near the published revision and for those
    /// far behind. At most `running_max` of each kind run at once, and each holds about
    /// [`history_bytes`](crate::Options::history_bytes). Up to five more read previous values, so that a watcher with few
    /// events does not wait for those with many. Two more may read [large revisions](Self::limit_responses).
    pub fn start_reads(&mut self, running_max: usize) -> Vec<Read> {
        self.wake_streams_with_room();
        self.serve_without_reads();
        self.answer_stranded_progress();
        std::iter::from_fn(|| self.start_read(running_max.max(1))).collect()
    }

    /// After a reset, progress requests may be waiting for revisions that are never published.
    fn answer_stranded_progress(&mut self) {
        if self.queues.len() == 0 && self.reads.is_empty() {
            self.answer_delayed_progress();
        }
    }

    fn serve_without_reads(&mut self) {
        loop {
            self.cancel_compacted();
            self.serve_recent();
            if !self.end_holds() {
                return;
            }
        }
    }

    fn serve_recent(&mut self) {
        let Some(first) = self.recent.first() else { return };
        let watchers = self.queues.take_served_by(&(first..=self.revision));
        let Some((from, _)) = watchers.first() else { return };
        let mut recent = std::mem::take(&mut self.recent);
        let values = PreviousValues::new();
        // Unlike in a chunk from the store, the previous values have not been counted.
        let chunk = Chunk::new(recent.since(*from), &values, self.revision, self.options.history_bytes);
        self.serve(chunk, watchers);
        self.recent = recent;
    }

    fn start_read(&mut self, running_max: usize) -> Option<Read> {
        let mut needs = Need::ALL;
        needs.rotate_left(usize::try_from(self.next_read % Need::ALL.len() as u64).unwrap_or(0));
        let revisions = self.options.history_revisions;
        let watcher = |at: usize| self.watchers[at].as_ref().expect("a queued watcher exists");
        let shares = |one, other| are_alike(watcher(one), watcher(other));
        self.queues.forget_needless_scans();
        let (need, Turn { watchers, history }) = needs
            .into_iter()
            .find_map(|need| Some((need, self.queues.start(need, running_max, revisions, shares)?)))?;
        let (from, first) = watchers[0];
        let id = self.next_read;
        let is_scan = history.is_none();
        let scan = match history {
            None if need.is_replay => self.queues.scans.share(from, revisions, self.revision),
            history => Scan::new(from, self.revision, history),
        };
        let ticket = Ticket { id, need, from, is_scan, published: scan.published };
        self.next_read += 1;
        for &(next, at) in &watchers {
            self.watcher_mut(at).state = State::Reading { next, read: id };
        }
        let stream = self.watcher(first).stream;
        let wanted_bytes = Stream::at(&mut self.streams, stream).outbox.history_bytes();
        let revisions_max =
            if need.is_cold && !need.is_replay { COLD_REVISIONS.max(watchers.len()) } else { usize::MAX };
        let limits = Limits {
            revisions: self.options.history_revisions.min(revisions_max),
            chunk_bytes: self.options.history_bytes.min(wanted_bytes),
            part_bytes: self.options.history_bytes,
            fragment_bytes: self.options.fragment_bytes,
            response_bytes: self.response_bytes_max,
        };
        let selective = watchers.iter().filter(|_| need.is_large || need.is_cold);
        let audiences = Audience::group(selective.map(|&(next, at)| (next, at, self.watcher(at))));
        let is_wanted = Arc::new(());
        let read = Read {
            ticket,
            reader: self.reader.clone(),
            limits,
            scan,
            audiences,
            is_wanted: Arc::downgrade(&is_wanted),
        };
        let watchers = watchers.into_iter().map(|(_, at)| at).collect();
        self.reads.insert(id, RunningRead { watchers, _is_wanted: is_wanted });
        Some(read)
    }

    /// Removes a watcher from its read.
    pub(crate) fn leave_read(&mut self, at: usize, id: u64) {
        let watchers = &mut self.reads.get_mut(&id).expect("a read with watchers is running").watchers;
        watchers.remove(&at);
        if watchers.is_empty() {
            self.reads.remove(&id);
        }
    }

    /// Sends what a read of [`start_reads`](Self::start_reads) has found. Reads may finish in any order.
    ///
    /// # Errors
    /// The history could not be read.
    pub fn finish_read(&mut self, read: FinishedRead) -> Result<()> {
        let Ticket { id, need, from, is_scan, published } = read.ticket;
        self.queues[need].finish(from);
        let Some(RunningRead { watchers, .. }) = self.reads.remove(&id) else { return Ok(()) };
        match read.found {
            Ok(Found::History(mut history, values)) => {
                // Synced watchers get unpublished revisions from `publish`, so do not send those from here.
                let end = history.partition_point(|changes| changes.main <= self.revision);
                if end < history.len() {
                    Arc::make_mut(&mut history).truncate(end);
                }
                let last = history.last().map_or(published, |changes| changes.main).max(from - 1);
                self.cancel_compacted();
                let next = |at| self.watcher(at).state.next().expect("the watcher is reading");
                let mut watchers = Vec::from_iter(watchers.into_iter().map(|at| (next(at), at)));
                let readers = watchers.len();
                watchers.extend(self.queues.take_served_by(&(from..=last)));
                for (_, at) in &watchers {
                    let watcher = self.watcher_mut(*at);
                    watcher.is_replaying = !watcher.has_kept_up && last < published;
                }
                self.serve(Chunk { readers, ..Chunk::new(&history, &values, last, usize::MAX) }, watchers);
                if need.is_cold && is_scan {
                    self.queues[need].keep(history);
                }
            }
            Ok(Found::TooLarge) => {
                watchers.into_iter().for_each(|at| self.make_ready(at, from, need.large()));
            }
            Ok(Found::Large(audiences)) => {
                for (audience, events) in audiences {
                    let remaining = audience.watchers.into_iter().filter(|at| watchers.contains(at));
                    remaining.for_each(|at| self.send_large(at, from, &events));
                }
            }
            Err(StoreError::Compacted) => {
                let compacted = self.reader.compact_revision().max(from + 1);
                watchers.into_iter().for_each(|at| self.cancel_with_room(at, from, compacted));
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Serves watchers, given with their next revisions, that are in no queue.
    fn serve(&mut self, mut chunk: Chunk<'_>, watchers: Vec<(i64, usize)>) {
        // Watchers that leave a shared read begin a scan of their own. Only one such scan runs at a time.
        chunk.may_leave = self.queues[Need::REPLAY].is_idle();
        let reading: usize = self.reads.values().map(|read| read.watchers.len()).sum();
        chunk.crowd = reading + self.queues[Need { is_replay: true, ..Need::VALUES }].len();
        for (next, at) in watchers {
            let stream = self.watcher(at).stream;
            let has_kept_up = self.watcher(at).has_kept_up;
            // Like a synced watcher, one that has kept up needs room only for an event.
            if has_kept_up || Stream::at(&mut self.streams, stream).outbox.has_room() {
                self.send_history(at, next, &mut chunk);
            } else {
                self.wait_for_room(at, next);
            }
        }
    }

    /// Sends one watcher its events from a chunk of history in one response, as far as possible, and sets its next state.
    fn send_history(&mut self, at: usize, next: i64, chunk: &mut Chunk<'_>) {
        let watcher = self.watcher(at);
        let batch = &mut chunk.batch;
        let variant = watcher.variant;
        let stream = watcher.stream;
        let open = self.stream(StreamId(stream)).expect("a watcher's stream is open");
        let mut events = batch.select(&chunk.by_key, (&watcher.span, variant), next);
        let values = if variant.wants_prev_kv() { batch.count_previous(&events, &self.reader) } else { 0 };
        let density = Density::of(values, batch.len());
        let unheld = events.partition_point(|event| !open.holds(batch.revision(*event)));
        let held = events.drain(unheld..).next().map(|event| batch.revision(event));
        // The chunk may have been read for a stream with more room.
        let bytes_max = chunk.bytes_max.min(open.outbox.history_bytes().saturating_mul(2));
        let unsent = batch.truncate(&mut events, variant, bytes_max, (&self.reader, chunk.values));
        if let Some(last) = events.last() {
            let header = self.history_header(at, batch.revision(*last));
            let prefix = [&header[..], watcher.id_field.as_slice()];
            let mut response = prefix.to_vec();
            batch.pieces(events.iter().copied(), variant, &mut response);
            let limit = self.options.fragment_bytes;
            let is_split = watcher.fragment
                && events.len() > 1
                && response.iter().map(|piece| piece.len()).sum::<usize>() >= limit;
            if is_split && open.outbox.has_room() {
                batch.push_fragments(&*open.outbox, prefix, (&events, variant), limit);
            } else if is_split || !open.outbox.offer(&response) {
                return self.wait_for_room(at, next);
            }
            self.count_sent(at, events.len());
        }
        match (unsent, held) {
            (Some((unsent, Need::VALUES)), _) => {
                let watcher = self.watcher_mut(at);
                let average = if density == Density::Dense { batch.len() / values } else { 0 };
                let quiet_events = std::mem::replace(&mut watcher.quiet_events, average);
                let is_rare = watcher.is_replaying && quiet_events > QUIET_EVENTS_MAX * chunk.crowd;
                let density = if is_rare && density == Density::Sparse { Density::Rare } else { density };
                self.make_ready(at, unsent, Need::values(density));
            }
            (Some((unsent, need)), _) => self.make_ready(at, unsent, need),
            (None, Some(held)) => self.hold_back(at, held),
            (None, None) => {
                let need =
                    if self.stays_cold(at, values, chunk) { Need::values(density) } else { Need::HISTORY };
                self.continue_after(at, chunk.last, need);
            }
        }
    }

    /// Whether a watcher that had `values` previous values in a chunk continues with a cold read, which saves a scan.
    fn stays_cold(&mut self, at: usize, values: usize, chunk: &Chunk<'_>) -> bool {
        let watcher = self.watcher_mut(at);
        let was_cold = matches!(watcher.state, State::Reading { .. }) && !chunk.values.is_empty();
        watcher.quiet_events =
            chunk.batch.len().checked_div(values).unwrap_or(watcher.quiet_events + chunk.batch.len());
        let leaves = chunk.may_leave && watcher.quiet_events >= QUIET_EVENTS_MAX * chunk.readers;
        let is_alone = chunk.readers == 1 && values < 2;
        was_cold && !leaves && !is_alone
    }

    /// The header for events up to `last`. A watcher that has kept up gets the header of a synced one.
    pub(crate) fn history_header(&self, at: usize, last: i64) -> Vec<u8> {
        self.header(if self.watcher(at).has_kept_up { last } else { self.revision })
    }

    pub(crate) fn count_sent(&mut self, at: usize, events: usize) {
        let stream = self.watcher(at).stream;
        Stream::at(&mut self.streams, stream).touch(stream, &mut self.touched);
        self.delivered += events as u64;
        let revision = self.revision;
        let watcher = self.watcher_mut(at);
        watcher.active = true;
        watcher.last_sent = revision;
    }

    /// Sets the state of a watcher that has its events up to `last`, and is likely to have this need next.
    pub(crate) fn continue_after(&mut self, at: usize, last: i64, need: Need) {
        if last >= self.revision {
            return self.join_group(at, last + 1);
        }
        let is_recent = self.recent.first().is_some_and(|first| first <= last + 1);
        self.make_ready(at, last + 1, if is_recent { Need::HISTORY } else { need });
    }

    /// Cancels the ready watchers that need a compacted revision. Those that have kept up get it while it is stored, and
    /// leave the queues for previous values, because its events have none.
    fn cancel_compacted(&mut self) {
        let compacted = self.reader.compact_revision();
        for need in Need::ALL {
            for (next, at) in self.queues[need].within(0..=compacted) {
                if next < compacted && !self.watcher(at).has_kept_up {
                    self.queues[need].remove(next, at);
                    self.cancel_with_room(at, next, compacted);
                } else if need.is_cold {
                    self.queues[need].remove(next, at);
                    self.make_ready(at, next, Need { is_large: need.is_large, ..Need::HISTORY });
                }
            }
        }
    }

    fn cancel_with_room(&mut self, at: usize, next: i64, compacted: i64) {
        let stream = self.watcher(at).stream;
        if Stream::at(&mut self.streams, stream).outbox.has_room() {
            self.compacted_total += 1;
            self.cancel_as_compacted(at, compacted);
        } else {
            self.wait_for_room(at, next);
        }
    }

    pub(crate) fn cancel_as_compacted(&mut self, at: usize, compact_revision: i64) {
        let Watcher { stream, id, .. } = self.forget_watcher(at);
        Stream::at(&mut self.streams, stream).compacted.insert(id);
        let canceled = Control { canceled: true, compact_revision, ..Control::default() };
        self.push_control(StreamId(stream), id, 0, canceled);
    }

    /// Suspends a watcher until its stream has room.
    pub(crate) fn wait_for_room(&mut self, at: usize, next: i64) {
        let watcher = self.watcher_mut(at);
        watcher.state = State::Waiting { next };
        watcher.has_kept_up = false;
        let stream = watcher.stream;
        Stream::at(&mut self.streams, stream).waiting.insert((next, at));
        self.waiting_streams.insert(stream);
    }

    pub(crate) fn stop_waiting(&mut self, at: usize, next: i64) {
        let stream = self.watcher(at).stream;
        let open = Stream::at(&mut self.streams, stream);
        open.waiting.remove(&(next, at));
        if open.waiting.is_empty() {
            self.waiting_streams.remove(&stream);
        }
    }

    fn wake_streams_with_room(&mut self) {
        let streams = &self.streams;
        let has_room = |at: &usize| streams[*at].as_ref().is_some_and(|stream| stream.outbox.has_room());
        let awake: Vec<usize> = self.waiting_streams.iter().copied().filter(has_room).collect();
        for stream in awake {
            self.waiting_streams.remove(&stream);
            for (next, at) in std::mem::take(&mut Stream::at(&mut self.streams, stream).waiting) {
                self.make_ready(at, next, Need::HISTORY);
            }
        }
    }
}

impl Span {
    /// The part of `events`, which are sorted by key, whose keys are in this span.
    pub(crate) fn within<'a, 'k>(&self, events: &'a [usize], key: impl Fn(usize) -> &'k [u8]) -> &'a [usize] {
        let before = |bound: &[u8]| events.partition_point(|event| key(*event) < bound);
        let (start, end) = match self {
            Self::Key(only) => (before(only), events.partition_point(|event| key(*event) <= &only[..])),
            Self::Range(start, End::Before(end)) => (before(start), before(end)),
            Self::Range(start, End::Open) => (before(start), events.len()),
        };
        &events[start..end]
    }
}
