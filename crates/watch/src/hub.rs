//! The hub: its streams, their watchers, and their requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::etcdserverpb::WatchCreateRequest;
use bytes::Bytes;
use mvcc::Reader;

use crate::catch_up::RunningRead;
use crate::group::{Groups, Member};
use crate::outbox::Outbox;
use crate::read_queue::{Need, ReadQueues};
use crate::recent::Recent;
use crate::stream::{Stream, StreamId};
use crate::watcher::{Span, State, Variant, Watcher};
use crate::wire::{self, Control, Identity, WatchIdField};

/// The watch id in responses that concern no watcher: failed creations, and the progress of a whole stream.
pub const NO_WATCH_ID: i64 = -1;

const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

/// Options of the hub.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster and member ids in response headers.
    pub identity: Identity,
    /// Responses of this size or more are split for watchers that requested fragments.
    pub fragment_bytes: usize,
    /// The maximum number of revisions in one response from history.
    pub history_revisions: usize,
    /// The maximum number of bytes of history to read at once, including previous values. Only a single
    /// revision may exceed it.
    pub history_bytes: usize,
}

impl Options {
    /// Uses etcd's limits. etcd bounds its responses from history only by revisions; these are also bounded
    /// by bytes, to keep responses to a slow stream small.
    #[must_use]
    pub const fn new(identity: Identity) -> Self {
        Self { identity, fragment_bytes: 2 << 20, history_revisions: 1000, history_bytes: 512 << 10 }
    }
}

/// Statistics for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Open streams.
    pub streams: usize,
    /// Watchers in any state, without those that a compaction has cancelled.
    pub watchers: usize,
    /// Watchers that still need history.
    pub unsynced: usize,
    /// Unsynced watchers whose stream has no room.
    pub slow: usize,
    /// Events delivered since the hub was created.
    pub events_total: u64,
    /// Watchers that were cancelled because of the [limit of responses](Hub::limit_responses).
    pub oversized_total: u64,
    /// Watchers that were cancelled because they needed a compacted revision.
    pub compacted_total: u64,
}

/// All watch streams of a member.
///
/// Commits arrive through [`publish`](Self::publish), and requests through [`create`](Self::create),
/// [`cancel`](Self::cancel) and [`progress`](Self::progress). Encoded responses go to each stream's
/// [`Outbox`]. Call [`sync`](Self::sync) whenever a watcher may need history: after a creation, and when an
/// outbox has room again. Call [`flush`](Self::flush) after any number of calls, so that each stream is woken
/// once for all its responses.
///
/// `publish` and `sync` may wait for the disk, and all streams with them. To avoid that, use
/// [`publish_from_memory`](Self::publish_from_memory), and run the [reads](Self::start_reads) on other threads.
#[derive(Debug)]
pub struct Hub {
    pub(crate) reader: Reader,
    pub(crate) options: Options,
    /// The last published revision. Synced watchers have been sent everything up to it.
    pub(crate) revision: i64,
    pub(crate) raft_term: u64,
    pub(crate) leader_id: u64,
    pub(crate) streams: Vec<Option<Stream>>,
    free_streams: Vec<usize>,
    pub(crate) watchers: Vec<Option<Watcher>>,
    free_watchers: Vec<usize>,
    /// Watchers in state `Synced`.
    pub(crate) groups: Groups,
    /// Watchers in state `Ready`.
    pub(crate) queues: ReadQueues,
    /// The reads with watchers in state `Reading`, by their ids.
    pub(crate) reads: BTreeMap<u64, RunningRead>,
    pub(crate) next_read: u64,
    pub(crate) recent: Recent,
    /// Streams with watchers in state `Waiting`.
    pub(crate) waiting_streams: BTreeSet<usize>,
    /// Streams with progress requests that wait until a revision is published.
    pub(crate) delayed_progress: BTreeSet<usize>,
    /// Streams with a [hold](crate::progress::Hold).
    pub(crate) held_streams: BTreeSet<usize>,
    /// Streams to flush.
    pub(crate) touched: Vec<usize>,
    /// A buffer that `publish` reuses: pairs of a group and a matching event.
    pub(crate) matches: Vec<(usize, usize)>,
    pub(crate) delivered: u64,
    /// See [`limit_responses`](Self::limit_responses).
    pub(crate) response_bytes_max: usize,
    pub(crate) oversized: u64,
    pub(crate) compacted_total: u64,
}

impl Hub {
    /// Creates a hub at the reader's current revision. All later commits must be [published](Self::publish).
    #[must_use]
    pub fn new(reader: Reader, options: Options) -> Self {
        Self {
            revision: reader.revision(),
            reader,
            options,
            raft_term: 0,
            leader_id: 0,
            streams: Vec::new(),
            free_streams: Vec::new(),
            watchers: Vec::new(),
            free_watchers: Vec::new(),
            groups: Groups::default(),
            queues: ReadQueues::default(),
            reads: BTreeMap::new(),
            next_read: 0,
            recent: Recent::default(),
            waiting_streams: BTreeSet::new(),
            delayed_progress: BTreeSet::new(),
            held_streams: BTreeSet::new(),
            touched: Vec::new(),
            matches: Vec::new(),
            delivered: 0,
            response_bytes_max: usize::MAX,
            oversized: 0,
            compacted_total: 0,
        }
    }

    /// Switches to another history, after the installation of a snapshot. Every watcher gets the events that
    /// it has not been sent yet from there, or is cancelled if they are compacted.
    pub fn reset(&mut self, reader: Reader) {
        self.advance_unsynced(reader.revision());
        self.reader = reader;
        for watcher in self.watchers.iter_mut().flatten() {
            watcher.has_kept_up = matches!(watcher.state, State::Synced { .. });
        }
    }

    /// Counts the revisions up to `last` as published. The watchers that need them become ready.
    pub(crate) fn advance_unsynced(&mut self, last: i64) {
        if last <= self.revision {
            return;
        }
        let behind = self.groups.members().filter(|member| member.from <= last);
        for watcher in Vec::from_iter(behind.map(|member| member.watcher)) {
            let member = self.leave_group(watcher);
            self.make_ready(watcher, member.from.max(self.revision + 1), Need::HISTORY);
        }
        self.revision = last;
        self.recent.clear();
    }

    /// Whether all watchers that have kept up have been sent this revision. A [`Compaction`](mvcc::Compaction) that runs
    /// only then cancels none of them.
    ///
    /// This waits for no client, because a watcher without room has not kept up. It waits for no previous values either,
    /// because the events of compacted revisions have none.
    #[must_use]
    pub fn has_delivered(&self, revision: i64) -> bool {
        let lacks = |watcher: &Watcher| {
            watcher.has_kept_up && watcher.state.next().is_some_and(|next| next <= revision)
        };
        self.revision >= revision && !self.watchers.iter().flatten().any(lacks)
    }

    /// Opens a stream.
    pub fn open(&mut self, outbox: Arc<dyn Outbox>) -> StreamId {
        StreamId(place(&mut self.streams, &mut self.free_streams, Stream::new(outbox)))
    }

    /// Closes a stream and removes its watchers; nothing more is sent on it.
    pub fn close(&mut self, stream: StreamId) {
        let Some(open) = self.streams.get(stream.0).and_then(Option::as_ref) else { return };
        for watcher in open.watchers.values().copied().collect::<Vec<_>>() {
            self.remove_watcher(watcher);
        }
        self.delayed_progress.remove(&stream.0);
        self.held_streams.remove(&stream.0);
        self.touched.retain(|touched| *touched != stream.0);
        self.streams[stream.0] = None;
        self.free_streams.push(stream.0);
    }

    /// Creates a watcher, or responds with the reason for a failure. The server must have checked the
    /// client's permission; see [`deny`](Self::deny).
    pub fn create(&mut self, stream: StreamId, request: &WatchCreateRequest) {
        self.create_or_deny(stream, request, None);
    }

    /// Rejects the creation of a watcher for which the client has no permission, with the given reason.
    pub fn deny(&mut self, stream: StreamId, request: &WatchCreateRequest, reason: &str) {
        self.create_or_deny(stream, request, Some(reason));
    }

    fn create_or_deny(&mut self, stream: StreamId, request: &WatchCreateRequest, denied: Option<&str>) {
        if self.stream(stream).is_none() {
            return;
        }
        if request.start_revision < 0 {
            return self.refuse(stream, api::status::COMPACTED.text());
        }
        if let Some(reason) = denied {
            return self.refuse(stream, reason);
        }
        let Some(span) = Span::of(request) else { return self.refuse(stream, EMPTY_RANGE) };
        let Some(id) = Stream::at(&mut self.streams, stream.0).choose_id(request.watch_id) else {
            return self.refuse(stream, DUPLICATE_ID);
        };
        let current = self.current_revision();
        let next = if request.start_revision == 0 { current + 1 } else { request.start_revision };
        let watcher = Watcher {
            stream: stream.0,
            id,
            id_field: WatchIdField::new(id),
            span,
            start_revision: request.start_revision,
            variant: Variant::of(request),
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            active: false,
            last_sent: 0,
            has_kept_up: false,
            is_replaying: false,
            quiet_events: 0,
            state: State::Ready { next, need: Need::HISTORY },
        };
        self.postpone_hold(stream.0, current);
        let at = place(&mut self.watchers, &mut self.free_watchers, watcher);
        Stream::at(&mut self.streams, stream.0).watchers.insert(id, at);
        let created = Control { created: true, ..Control::default() };
        self.push_control(stream, id, current, created);
        // The published revision may be older than the compacted one.
        if next > self.revision && (next > current || next >= self.reader.compact_revision()) {
            self.join_group(at, next);
        } else {
            self.make_ready(at, next, Need::HISTORY);
        }
    }

    fn refuse(&mut self, stream: StreamId, cancel_reason: &str) {
        let refused = Control { created: true, canceled: true, cancel_reason, ..Control::default() };
        self.push_control(stream, NO_WATCH_ID, self.current_revision(), refused);
    }

    /// Cancels a watcher. It gets only the response to this request, and no more events. An unknown id gets
    /// no response.
    pub fn cancel(&mut self, stream: StreamId, watch_id: i64) {
        let Some(open) = self.streams.get_mut(stream.0).and_then(Option::as_mut) else { return };
        match open.watchers.get(&watch_id).copied() {
            Some(watcher) => self.remove_watcher(watcher),
            None if open.compacted.remove(&watch_id) => {}
            None => return,
        }
        let canceled = Control { canceled: true, ..Control::default() };
        self.push_control(stream, watch_id, self.current_revision(), canceled);
    }

    /// Cancels a watcher whose client has lost its permission, with the given reason.
    pub fn revoke(&mut self, stream: StreamId, watch_id: i64, cancel_reason: &str) {
        let Some(&watcher) = self.stream(stream).and_then(|open| open.watchers.get(&watch_id)) else {
            return;
        };
        self.remove_watcher(watcher);
        let canceled = Control { canceled: true, cancel_reason, ..Control::default() };
        // A client may resume after the revision of any response, and this watcher may lack events.
        self.push_control(stream, watch_id, 0, canceled);
    }

    /// The watchers of a stream: their ids, and the key and the end of their requests.
    pub fn watchers(&self, stream: StreamId) -> impl Iterator<Item = (i64, (Bytes, Bytes))> {
        let watchers = self.stream(stream).into_iter().flat_map(|open| &open.watchers);
        watchers.map(|(id, at)| (*id, self.watcher(*at).span.range()))
    }

    /// Sets the raft term in the headers of later responses.
    pub const fn set_raft_term(&mut self, raft_term: u64) {
        self.raft_term = raft_term;
    }

    /// Sets the leader in the headers of later responses; 0 means that no leader is known.
    pub const fn set_leader_id(&mut self, leader_id: u64) {
        self.leader_id = leader_id;
    }

    /// The last published revision.
    #[must_use]
    pub const fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns statistics for metrics. It visits every stream.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let slow = self.streams.iter().flatten().map(|stream| stream.waiting.len()).sum();
        let held: usize =
            self.streams.iter().flatten().flat_map(|stream| &stream.hold).map(|hold| hold.held.len()).sum();
        let reading: usize = self.reads.values().map(|read| read.watchers.len()).sum();
        Stats {
            streams: self.streams.len() - self.free_streams.len(),
            watchers: self.watchers.len() - self.free_watchers.len(),
            unsynced: self.queues.len() + reading + held + slow,
            slow,
            events_total: self.delivered,
            oversized_total: self.oversized,
            compacted_total: self.compacted_total,
        }
    }

    /// The ranges of the watchers, each given as the key and the end of a request. If there are more than
    /// `max`, the result is an evenly spaced sample.
    #[must_use]
    pub fn ranges(&self, max: usize) -> Vec<(Bytes, Bytes)> {
        let distance = self.watchers.len().div_ceil(max.max(1)).max(1);
        self.watchers.iter().flatten().step_by(distance).map(|watcher| watcher.span.range()).collect()
    }

    /// The revision for responses to requests: the store's revision, which may be ahead of the published one.
    pub(crate) fn current_revision(&self) -> i64 {
        self.reader.revision().max(self.revision)
    }

    pub(crate) fn stream(&self, stream: StreamId) -> Option<&Stream> {
        self.streams.get(stream.0).and_then(Option::as_ref)
    }

    pub(crate) fn watcher(&self, at: usize) -> &Watcher {
        self.watchers[at].as_ref().expect("removed watchers are not referenced")
    }

    pub(crate) fn watcher_mut(&mut self, at: usize) -> &mut Watcher {
        self.watchers[at].as_mut().expect("removed watchers are not referenced")
    }

    /// The encoded header of a response.
    pub(crate) fn header(&self, revision: i64) -> Vec<u8> {
        let mut header = Vec::with_capacity(wire::HEADER_BYTES_MAX);
        wire::header(&mut header, self.options.identity, revision, self.raft_term, self.leader_id);
        header
    }

    pub(crate) fn push_control(
        &mut self,
        stream: StreamId,
        watch_id: i64,
        revision: i64,
        about: Control<'_>,
    ) {
        let mut response = self.header(revision);
        response.extend_from_slice(WatchIdField::new(watch_id).as_slice());
        wire::control(&mut response, about);
        let open = Stream::at(&mut self.streams, stream.0);
        open.outbox.push(&[&response]);
        open.touch(stream.0, &mut self.touched);
    }

    /// Flushes each outbox that was pushed to since the last call, and returns their number.
    pub fn flush(&mut self) -> usize {
        let streams = self.touched.len();
        for stream in self.touched.drain(..) {
            Stream::at(&mut self.streams, stream).flush();
        }
        streams
    }

    /// Makes a watcher synced that has been sent everything up to the published revision.
    pub(crate) fn join_group(&mut self, at: usize, from: i64) {
        assert!(
            from > self.revision,
            "a synced watcher needs no history: {from}, published {}",
            self.revision
        );
        let watcher = self.watchers[at].as_mut().expect("the watcher exists");
        let member = Member {
            from,
            watcher: at,
            id_field: watcher.id_field,
            variant: watcher.variant,
            fragment: watcher.fragment,
            active: watcher.active,
            last_sent: watcher.last_sent,
        };
        let (group, at) = self.groups.join(&watcher.span, watcher.stream, member);
        watcher.state = State::Synced { group, at };
        watcher.has_kept_up = true;
        watcher.is_replaying = false;
    }

    /// Removes a watcher from its group; the caller sets its new state.
    pub(crate) fn leave_group(&mut self, watcher: usize) -> Member {
        let State::Synced { group, at } = self.watcher(watcher).state else {
            unreachable!("only a synced watcher is in a group: {:?}", self.watcher(watcher));
        };
        let (member, moved) = self.groups.leave(group, self.watcher(watcher).stream, at);
        assert_eq!(member.watcher, watcher, "a watcher's state has its index in the group");
        if let Some(moved) = moved {
            self.watcher_mut(moved).state = State::Synced { group, at };
        }
        let left = self.watcher_mut(watcher);
        left.active = member.active;
        left.last_sent = member.last_sent;
        member
    }

    /// Makes a watcher ready to be sent history.
    pub(crate) fn make_ready(&mut self, watcher: usize, next: i64, need: Need) {
        let need = Need { is_replay: !need.is_large && self.watcher(watcher).is_replaying, ..need };
        self.watcher_mut(watcher).state = State::Ready { next, need };
        self.queues[need].insert(next, watcher);
    }

    /// Removes a watcher, whatever its state.
    fn remove_watcher(&mut self, at: usize) {
        match self.watcher(at).state {
            State::Synced { .. } => {
                self.leave_group(at);
            }
            State::Ready { next, need } => self.queues[need].remove(next, at),
            State::Reading { read, .. } => self.leave_read(at, read),
            State::Held { .. } => drop(self.hold_of(at).held.remove(&at)),
            State::Waiting { next } => self.stop_waiting(at, next),
        }
        self.forget_watcher(at);
    }

    /// Removes a watcher that is in no group, queue or read.
    pub(crate) fn forget_watcher(&mut self, at: usize) -> Watcher {
        let watcher = self.watchers[at].take().expect("the watcher exists");
        self.free_watchers.push(at);
        Stream::at(&mut self.streams, watcher.stream).watchers.remove(&watcher.id);
        watcher
    }
}

/// The key and range end of a creation, for the permission check. An empty key stands for the smallest
/// possible key.
#[must_use]
pub fn requested_range(request: &WatchCreateRequest) -> (Bytes, Bytes) {
    let key = if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key.clone() };
    (key, request.range_end.clone())
}

fn place<T>(places: &mut Vec<Option<T>>, free: &mut Vec<usize>, new: T) -> usize {
    let at = free.pop().unwrap_or_else(|| {
        places.push(None);
        places.len() - 1
    });
    places[at] = Some(new);
    at
}
