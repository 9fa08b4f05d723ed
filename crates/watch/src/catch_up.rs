//! Sends history to unsynced watchers: those that started in the past, are slow, or fell behind when a
//! snapshot was installed.
//!
//! For an unsynced watcher the hub stores only the next revision that it needs and buffers no events, so the
//! slowest client needs no memory. While its stream has no room, the watcher waits with the stream and costs
//! no time.
//!
//! History is read in chunks. The sweep visits the watchers by their next revision and reads the chunk that
//! the first one needs; the same chunk also serves all other watchers whose next revision is in it. Then the
//! sweep continues after the chunk, so a watcher that lacks little history never waits for one that lacks all
//! of it:
//!
//! ```text
//! next revisions:     3 3 3 7      5000                 published: 5100, chunks of 1000
//! sweep, 1st chunk: 3..1002   read once for four watchers, which then need 1003
//! sweep, 2nd chunk: 5000..5100   one watcher is synced
//! sweep, 3rd chunk: 1003..2002   starts over
//! ```

use mvcc::{Changes, Error as StoreError};

use crate::batch::Batch;
use crate::hub::Hub;
use crate::interval_tree::End;
use crate::stream::{Stream, StreamId};
use crate::watcher::{Span, State};
use crate::wire::Control;
use crate::{Result, wire};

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
            self.cancel_compacted(self.reader.compact_revision());
            let Some((from, first)) = self.ready.range(self.sweep..).next().or(self.ready.first()).copied()
            else {
                break;
            };
            let stream = self.watcher(first).stream;
            let wanted = Stream::at(&mut self.streams, stream).outbox.history_bytes();
            self.catch_up(from, wanted)?;
        }
        if self.ready.is_empty() {
            // After a reset, these requests may be waiting for revisions that are never published.
            self.answer_delayed_progress();
        }
        Ok(!self.ready.is_empty())
    }

    /// Serves all watchers whose next revision is in the chunk of history that starts at `from`. The chunk has
    /// at most about the `wanted` bytes.
    fn catch_up(&mut self, from: i64, wanted: usize) -> Result<()> {
        let (revisions, bytes) = (self.options.history_revisions, self.options.history_bytes);
        let mut history = match self.reader.small_changes(from, revisions, bytes.min(wanted), bytes) {
            Ok(Some(history)) => history,
            Ok(None) if from > self.revision => Vec::new(),
            Ok(None) => {
                self.sweep = (from + 1, usize::MAX);
                return self.serve_large(from);
            }
            Err(StoreError::Compacted) => {
                self.cancel_compacted(self.reader.compact_revision().max(from + 1));
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        };
        // Synced watchers get unpublished revisions from `publish`, so do not send those from here.
        history.truncate(history.partition_point(|changes| changes.main <= self.revision));
        let last = history.last().map_or(self.revision, |changes| changes.main);
        self.serve(&history, from, last)?;
        self.sweep = (last + 1, usize::MAX);
        Ok(())
    }

    fn serve(&mut self, history: &[Changes], from: i64, last: i64) -> Result<()> {
        let mut batch = Batch::new(history);
        let by_key = batch.by_key();
        let mut header = Vec::with_capacity(57);
        wire::header(&mut header, self.options.identity, self.revision, self.raft_term, self.leader_id);

        let watchers: Vec<_> = self.ready.range((from, 0)..=(last, usize::MAX)).copied().collect();
        for (next, at) in watchers {
            self.ready.remove(&(next, at));
            let stream = self.watcher(at).stream;
            if !Stream::at(&mut self.streams, stream).outbox.has_room() {
                self.wait_for_room(at, next);
                continue;
            }
            let unsent = self.send_history(at, next, &mut batch, &by_key, &header)?;
            self.continue_after(at, unsent.map_or(last, |unsent| unsent - 1));
        }
        Ok(())
    }

    pub(crate) fn continue_after(&mut self, at: usize, last: i64) {
        if last >= self.revision {
            self.join_group(at, last + 1);
        } else {
            self.make_ready(at, last + 1);
        }
    }

    /// Sends one watcher its events from a chunk of history in one response, or nothing if it has none. Returns the
    /// first revision that did not fit.
    fn send_history(
        &mut self,
        at: usize,
        next: i64,
        batch: &mut Batch<'_>,
        by_key: &[usize],
        header: &[u8],
    ) -> Result<Option<i64>> {
        let watcher = self.watcher(at);
        let (variant, fragment, stream, id) =
            (watcher.variant, watcher.fragment, watcher.stream, watcher.id_field);
        let mut events = batch.select(by_key, (&watcher.span, variant), next, &self.reader)?;
        if events.is_empty() {
            return Ok(None);
        }
        let open = Stream::at(&mut self.streams, stream);
        // The chunk may have been read for a stream with more room.
        let unsent = batch.truncate(&mut events, variant, open.outbox.history_bytes().saturating_mul(2));
        let prefix = [header, id.as_slice()];
        let mut response = prefix.to_vec();
        batch.pieces(events.iter().copied(), variant, &mut response);
        let limit = self.options.fragment_bytes;
        if fragment && events.len() > 1 && response.iter().map(|piece| piece.len()).sum::<usize>() >= limit {
            batch.push_fragments(&*open.outbox, prefix, (&events, variant), limit);
        } else {
            open.outbox.push(&response);
        }
        open.touch(stream, &mut self.touched);
        self.delivered += events.len() as u64;
        self.watcher_mut(at).active = true;
        Ok(unsent)
    }

    /// Cancels ready watchers that need a revision older than `compacted`.
    pub(crate) fn cancel_compacted(&mut self, compacted: i64) {
        while let Some((next, at)) = self.ready.first().copied()
            && next < compacted
        {
            self.ready.remove(&(next, at));
            let stream = self.watcher(at).stream;
            if Stream::at(&mut self.streams, stream).outbox.has_room() {
                self.cancel_as_compacted(at, compacted);
            } else {
                self.wait_for_room(at, next);
            }
        }
    }

    pub(crate) fn cancel_as_compacted(&mut self, at: usize, compact_revision: i64) {
        let (stream, id) = (self.watcher(at).stream, self.watcher(at).id);
        self.watcher_mut(at).state = State::Compacted;
        let canceled = Control { canceled: true, compact_revision, ..Control::default() };
        self.push_control(StreamId(stream), id, 0, canceled);
    }

    /// Suspends a watcher until its stream has room.
    pub(crate) fn wait_for_room(&mut self, at: usize, next: i64) {
        self.watcher_mut(at).state = State::Waiting { next };
        let stream = self.watcher(at).stream;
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
                self.make_ready(at, next);
            }
        }
    }

    /// After a reset, makes those watchers synced that need no revision published so far.
    pub(crate) fn join_future_watchers(&mut self) {
        for (next, at) in self.ready.split_off(&(self.revision + 1, 0)) {
            self.join_group(at, next);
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
