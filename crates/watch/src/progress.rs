//! Progress notifications: they tell a client up to which revision it has received all events, so that it can
//! resume from there.
//!
//! They go through the same outbox as the events and report the published revision, not the store's, so they
//! cannot overtake an event. If the outbox has no room, a notification is dropped; a later one replaces it.
//!
//! The response to a progress request holds for all watchers of the stream, and a client resumes each of them after its
//! revision. So it must follow their events up to that revision, and precede all later ones. If a watcher waits for a
//! read, the stream therefore gets a [`Hold`].
//!
//! The revisions that a watcher is told never decrease: each is the published revision, or the revision of its
//! stream's hold.

use std::collections::BTreeSet;

use crate::hub::{Hub, NO_WATCH_ID};
use crate::read_queue::Need;
use crate::stream::{Stream, StreamId};
use crate::watcher::State;
use crate::wire::Control;

/// A progress response that waits for the reads of watchers that have kept up. It waits for no client: it is dropped if
/// one of them finds no room.
#[derive(Debug)]
pub(crate) struct Hold {
    /// The revision of the response. The stream gets no later events meanwhile.
    pub(crate) revision: i64,
    /// The ids of the watchers that may still lack events up to that revision.
    lagging: Vec<i64>,
    /// The watchers in state `Held`.
    pub(crate) held: BTreeSet<usize>,
}

impl Hub {
    /// Answers a progress request if the stream has watchers, and all of them have kept up and have reached
    /// their start revision. Otherwise it drops the request.
    pub fn progress(&mut self, stream: StreamId) {
        let Some(open) = self.stream(stream) else { return };
        let revision = self.current_revision();
        if revision <= self.revision && open.hold.is_none() {
            return self.answer_progress(stream);
        }
        // If the store is ahead of the published revision, the client may know that revision.
        self.delay_progress(stream.0, revision);
    }

    /// Answers a request once this revision is published. It keeps at most two requests: the oldest, to answer soon, and
    /// the newest, to answer with its revision.
    fn delay_progress(&mut self, stream: usize, revision: i64) {
        let waiting = &mut Stream::at(&mut self.streams, stream).delayed_progress;
        waiting.truncate(1);
        waiting.push(revision);
        self.delayed_progress.insert(stream);
    }

    pub(crate) fn answer_delayed_progress(&mut self) {
        for stream in Vec::from_iter(self.delayed_progress.difference(&self.held_streams).copied()) {
            let published = self.revision;
            let waiting = &mut Stream::at(&mut self.streams, stream).delayed_progress;
            let before = waiting.len();
            waiting.retain(|revision| *revision > published);
            let is_due = waiting.len() < before;
            if waiting.is_empty() {
                self.delayed_progress.remove(&stream);
            }
            if is_due {
                self.answer_progress(StreamId(stream));
            }
        }
    }

    fn answer_progress(&mut self, stream: StreamId) {
        let Some(open) = self.stream(stream) else { return };
        let watchers = || open.watchers.values().map(|at| self.watcher(*at));
        let is_answered =
            watchers().all(|watcher| watcher.has_kept_up && watcher.start_revision <= self.revision);
        if !is_answered || open.watchers.is_empty() || !open.compacted.is_empty() {
            return;
        }
        let lagging = watchers().filter(|watcher| watcher.state.next().is_some()).map(|watcher| watcher.id);
        let hold = Hold { revision: self.revision, lagging: lagging.collect(), held: BTreeSet::new() };
        if hold.lagging.is_empty() {
            return self.push_progress(stream.0, self.revision);
        }
        Stream::at(&mut self.streams, stream.0).hold = Some(hold);
        self.held_streams.insert(stream.0);
    }

    fn push_progress(&mut self, stream: usize, revision: i64) {
        if Stream::at(&mut self.streams, stream).outbox.has_room() {
            self.push_control(StreamId(stream), NO_WATCH_ID, revision, Control::default());
        }
    }

    /// Suspends a watcher whose event at `next` must wait for the progress response of its stream.
    pub(crate) fn hold_back(&mut self, at: usize, next: i64) {
        self.watcher_mut(at).state = State::Held { next };
        self.hold_of(at).held.insert(at);
    }

    pub(crate) fn hold_of(&mut self, at: usize) -> &mut Hold {
        let stream = self.watcher(at).stream;
        Stream::at(&mut self.streams, stream).hold.as_mut().expect("the stream of a held watcher has a hold")
    }

    /// Sends or drops the progress responses that wait for no read any more. Returns whether there were any.
    pub(crate) fn end_holds(&mut self) -> bool {
        let before = self.held_streams.len();
        for stream in Vec::from_iter(self.held_streams.iter().copied()) {
            let mut hold = Stream::at(&mut self.streams, stream).hold.take().expect("the stream has a hold");
            let open = self.streams[stream].as_ref().expect("the stream is open");
            // The lagging watcher that decides, unless it has got the revision or its client has cancelled it.
            let decisive = |id: &i64| {
                let Some(at) = open.watchers.get(id) else {
                    return open.compacted.contains(id).then_some(false);
                };
                let watcher = self.watcher(*at);
                let lacks_events = watcher.state.next().is_some_and(|next| next <= hold.revision);
                lacks_events.then_some(watcher.has_kept_up)
            };
            while hold.lagging.pop_if(|id| decisive(id).is_none()).is_some() {}
            match hold.lagging.last().and_then(decisive) {
                Some(true) => Stream::at(&mut self.streams, stream).hold = Some(hold),
                Some(false) => self.release(stream, hold),
                None => {
                    self.push_progress(stream, hold.revision);
                    self.release(stream, hold);
                }
            }
        }
        let has_ended = self.held_streams.len() < before;
        if has_ended {
            self.answer_delayed_progress();
        }
        has_ended
    }

    /// Makes a waiting progress response report this revision at least, because a new watcher starts after it.
    pub(crate) fn postpone_hold(&mut self, stream: usize, revision: i64) {
        if let Some(hold) = Stream::at(&mut self.streams, stream).hold.take() {
            self.release(stream, hold);
            Stream::at(&mut self.streams, stream).delayed_progress.clear();
            self.delay_progress(stream, revision);
        }
    }

    fn release(&mut self, stream: usize, hold: Hold) {
        self.held_streams.remove(&stream);
        for at in hold.held {
            let next = self.watcher(at).state.next().expect("a held watcher has a next revision");
            self.make_ready(at, next, Need::HISTORY);
        }
    }

    /// Handles one tick of a stream's progress timer: notifies every watcher that requested it, is synced,
    /// and got no events since the last tick.
    pub fn tick_progress(&mut self, stream: StreamId) {
        let Some(open) = self.stream(stream) else { return };
        // A held response follows these notifications, and is for their watchers, too.
        let revision = open.hold.as_ref().map_or(self.revision, |hold| hold.revision);
        for (id, watcher) in open.watchers.iter().map(|(id, at)| (*id, *at)).collect::<Vec<_>>() {
            if !self.watcher(watcher).progress_notify {
                continue;
            }
            let was_active = self.take_active(watcher);
            let has_room = Stream::at(&mut self.streams, stream.0).outbox.has_room();
            if !was_active && has_room && self.is_in_sync(watcher) {
                self.push_control(stream, id, revision, Control::default());
            }
        }
    }

    /// Notifies each synced watcher of a stream, and [closes](Self::close) it. The client can then resume a quiet watcher
    /// from the published revision. The revision of its last event may be compacted.
    ///
    /// A watcher that may have an event at the published revision is left out. Go's client before 2023 resumes at the
    /// revision of a notification, not after it, and would get that event twice.
    pub fn close_with_progress(&mut self, stream: StreamId) {
        let Some(open) = self.stream(stream) else { return };
        // A held response is never sent, so these notifications cannot overtake it.
        for (id, watcher) in open.watchers.iter().map(|(id, at)| (*id, *at)).collect::<Vec<_>>() {
            if self.is_in_sync(watcher) && self.last_sent(watcher) < self.revision {
                self.push_control(stream, id, self.revision, Control::default());
            }
        }
        self.close(stream);
    }

    /// Whether the watcher has been sent everything up to the published revision and has reached its start
    /// revision.
    fn is_in_sync(&self, watcher: usize) -> bool {
        let watcher = self.watcher(watcher);
        matches!(watcher.state, State::Synced { .. }) && watcher.start_revision <= self.revision
    }

    fn last_sent(&mut self, at: usize) -> i64 {
        let watcher = self.watcher(at);
        let (stream, State::Synced { group, at }) = (watcher.stream, watcher.state) else {
            return watcher.last_sent;
        };
        self.groups.member_mut(group, stream, at).last_sent
    }

    fn take_active(&mut self, at: usize) -> bool {
        let watcher = self.watcher_mut(at);
        let active = std::mem::take(&mut watcher.active);
        let (stream, State::Synced { group, at }) = (watcher.stream, watcher.state) else { return active };
        active | std::mem::take(&mut self.groups.member_mut(group, stream, at).active)
    }
}
