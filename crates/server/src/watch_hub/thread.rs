//! The thread of the watch hub.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ::auth::Rules;
use host::Work;
use tokio::sync::oneshot;
use watch::{FinishedRead, Hub, Outbox, Read, StreamId};

use super::inbox::{Message, StreamRequest};
use super::outbox::StreamOutbox;
use super::reads::Reads;
use super::{HubSource, WatchUser};
use crate::clock::round_up;

/// If a commit had events for this many streams, the next one is delayed a little so that further commits can
/// join it: waking and writing to a stream costs more than the events. A commit after an idle moment is sent
/// at once.
const WAVE_STREAMS: usize = 32;
/// The delay for each stream that got events. A shorter delay costs up to a quarter of the puts.
const WAVE_PER_STREAM: Duration = Duration::from_micros(100);
/// The maximum delay. Lowering it has the same cost as lowering [`WAVE_PER_STREAM`].
const WAVE_MAX: Duration = Duration::from_millis(20);
/// The cancel reason of a watch that has lost its permission. A new watch is refused with the same text.
const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

/// The state of the thread.
pub(super) struct Thread<'a> {
    source: HubSource<'a>,
    hub: Hub,
    streams: HashMap<u64, Open>,
    /// The rules that permit all watchers.
    rules: Arc<Rules>,
    /// The interval of progress notifications.
    progress_interval: Duration,
    /// When the next progress notification of any stream is due.
    next_progress: Option<Duration>,
    /// The thread does not process the inbox before this time, so that further commits can join. Zero if
    /// the last turn had events for few streams.
    next_wave: Duration,
    /// See [`Message::Await`].
    awaited: Vec<(i64, oneshot::Sender<()>)>,
}

struct Open {
    id: StreamId,
    outbox: Arc<StreamOutbox>,
    /// `None` before the first watch.
    user: Option<WatchUser>,
    /// When the next progress notification is due; `None` unless a watcher requested them.
    next_progress: Option<Duration>,
}

impl<'a> Thread<'a> {
    pub(super) fn new(source: HubSource<'a>, hub: Hub, progress_interval: Duration) -> Self {
        Self {
            source,
            hub,
            streams: HashMap::new(),
            rules: Arc::clone(&source.users.rules()),
            progress_interval,
            next_progress: None,
            next_wave: Duration::ZERO,
            awaited: Vec::new(),
        }
    }

    pub(super) async fn serve(&mut self, reads: &mut Reads) -> watch::Result<()> {
        loop {
            let hub_handle = &self.source.watches.hub_handle;
            let is_due = tokio::select! {
                biased;
                () = self.inbox_due() => true,
                () = poll_fn(|context| reads.poll_finished(context)) => false,
            };
            hub_handle.host.stall(Work::Processor).await;
            if is_due {
                let mut inbox = hub_handle.inbox();
                if inbox.stopped {
                    return Ok(());
                }
                let (messages, behind) = inbox.take();
                drop(inbox);
                self.turn(messages, behind);
            }
            let Some(finished) = reads.take_finished().await else { return Ok(()) };
            self.catch_up(finished, reads.running_max)?.into_iter().for_each(|read| reads.start(read));
        }
    }

    /// Ends all streams. Running reads end early without the hub.
    pub(super) fn end(self) {
        self.streams.into_values().for_each(|open| open.outbox.end());
    }

    /// Processes the messages.
    fn turn(&mut self, messages: VecDeque<Message>, behind: bool) {
        let is_wave = !std::mem::take(&mut self.next_wave).is_zero();
        if behind {
            // The reader's state contains all dropped commits. Commits that are still queued are either
            // contained in it, too, or follow it.
            self.hub.reset(self.source.reader.clone());
        }
        self.hub.set_raft_term(self.source.raft_term.load(Ordering::Acquire));
        self.hub.set_leader_id(self.source.leader.id());
        if !Arc::ptr_eq(&self.rules, &self.source.users.rules()) {
            self.follow_rules();
        }
        let mut joined = Vec::new();
        for message in messages {
            match message {
                Message::Commit(commit) if is_wave => joined.extend(commit.changes),
                message => {
                    if !joined.is_empty() {
                        self.hub.publish_from_memory(&std::mem::take(&mut joined), true);
                    }
                    self.take(message);
                }
            }
        }
        self.hub.publish_from_memory(&joined, true);
        self.tick();
        let reached = self.hub.flush();
        if reached >= WAVE_STREAMS {
            let wave = WAVE_MAX.min(WAVE_PER_STREAM * u32::try_from(reached).unwrap_or(u32::MAX));
            self.next_wave = self.source.clock.now() + wave;
        }
    }

    /// Ends the watchers that the current rules [do not permit](super::watch_user).
    fn follow_rules(&mut self) {
        let old = std::mem::replace(&mut self.rules, Arc::clone(&self.source.users.rules()));
        self.source.watches.rule_changes.send_replace(());
        let is_affected =
            |open: &Open| open.user.as_ref().is_some_and(|user| user.is_affected(&old, &self.rules));
        let mut affected =
            Vec::from_iter(self.streams.iter().filter(|(_, open)| is_affected(open)).map(|(id, _)| *id));
        affected.sort_unstable();
        let mut watchers = 0;
        let mut streams = 0;
        for id in affected {
            let Some(Open { id: stream, user: Some(user), .. }) = self.streams.get_mut(&id) else { continue };
            let denied =
                self.hub.watchers(*stream).filter(|(_, (key, end))| !user.may_read(&self.rules, key, end));
            let denied = Vec::from_iter(denied.map(|(watch_id, _)| watch_id));
            let keeps_stream = match denied.is_empty() {
                true => user.name.is_some(),
                false => user.is_authenticated && !user.ignores_cancel_reason,
            };
            if keeps_stream {
                user.is_authenticated = true;
                watchers += denied.len();
                denied.into_iter().for_each(|watch_id| self.hub.revoke(*stream, watch_id, DENIED));
            } else {
                streams += 1;
                self.end_stream(id);
            }
        }
        if watchers + streams > 0 {
            tracing::info!(watchers, streams, "ended watches that are no longer permitted");
        }
    }

    /// Ends a stream whose client may resume it.
    fn end_stream(&mut self, id: u64) {
        if let Some(open) = self.streams.remove(&id) {
            self.hub.close_with_progress(open.id);
            open.outbox.end();
        }
    }

    /// Sends what the reads have found to the watchers that are behind, and returns their next reads.
    fn catch_up(&mut self, finished: Vec<FinishedRead>, running_max: usize) -> watch::Result<Vec<Read>> {
        self.hub.limit_responses(self.source.watches.hub_handle.response_bytes_max.load(Ordering::Relaxed));
        let oversized = self.hub.oversized_total();
        finished.into_iter().try_for_each(|read| self.hub.finish_read(read))?;
        if let watchers @ 1.. = self.hub.oversized_total() - oversized {
            tracing::warn!(
                watchers,
                "the events of a revision do not fit into the memory limit; cancelled their watchers as after a compaction"
            );
        }
        let reads = self.hub.start_reads(running_max);
        self.hub.flush();
        self.awaited.retain(|(revision, _)| !self.hub.has_delivered(*revision));
        Ok(reads)
    }

    /// Waits for messages or the next progress notification, and then for the end of the wave. It is cancel safe.
    fn inbox_due(&self) -> impl Future<Output = ()> + use<'a> {
        let hub_handle = &self.source.watches.hub_handle;
        let clock = self.source.clock;
        let next_progress = self.next_progress;
        let next_wave = self.next_wave;
        let is_idle = || {
            let inbox = hub_handle.inbox();
            !inbox.stopped && inbox.is_idle(hub_handle.streams.load(Ordering::Relaxed))
        };
        async move {
            while is_idle() {
                let woken = hub_handle.wake.notified();
                match next_progress.map(|due| due.saturating_sub(clock.now())) {
                    None => woken.await,
                    Some(Duration::ZERO) => break,
                    Some(left) => drop(hub_handle.host.timeout(left, woken).await),
                }
            }
            let early = next_wave.saturating_sub(clock.now());
            if !early.is_zero() {
                hub_handle.host.sleep(early).await;
            }
        }
    }

    fn take(&mut self, message: Message) {
        match message {
            Message::Commit(commit) => self.hub.publish_from_memory(&commit.changes, false),
            Message::Stored(revision) => self.hub.publish_by_reads(revision),
            Message::Await(revision, sender) => {
                // The commit of that revision may follow this message, and need not wake the thread.
                self.hub.publish_by_reads(revision);
                self.awaited.push((revision, sender));
            }
            Message::Open(id, outbox) => {
                let open = Open {
                    id: self.hub.open(Arc::clone(&outbox) as Arc<dyn Outbox>),
                    outbox,
                    user: None,
                    next_progress: None,
                };
                self.streams.insert(id, open);
            }
            Message::Request(id, request) => self.answer(id, request),
            Message::End(id) => self.end_stream(id),
            Message::Close(id) => {
                if let Some(open) = self.streams.remove(&id) {
                    self.hub.close(open.id);
                }
            }
            Message::Room | Message::Rules => {}
            // The send fails only if the caller no longer waits.
            Message::Stats(asked) => drop(asked.send(self.hub.stats())),
            Message::WatchedRanges(max, asked) => {
                drop(asked.send((self.hub.ranges(max), self.hub.stats().watchers)));
            }
        }
    }

    fn answer(&mut self, id: u64, request: StreamRequest) {
        let Some(open) = self.streams.get_mut(&id) else { return };
        let bytes = request.weight();
        let is_permitted = |request, user: &WatchUser| {
            let (key, range_end) = watch::requested_range(request);
            user.may_read(&self.rules, &key, &range_end)
        };
        match request {
            StreamRequest::Create(ref request, ref user) if !is_permitted(request, user) => {
                if !user.is_authenticated {
                    return self.end_stream(id);
                }
                self.hub.deny(open.id, request, DENIED);
            }
            StreamRequest::Create(request, mut user) => {
                user.is_authenticated |= self.rules.enabled();
                open.user = Some(user);
                if request.progress_notify && open.next_progress.is_none() {
                    let due = progress_due(self.source.clock.now(), self.progress_interval);
                    open.next_progress = Some(due);
                    self.next_progress = Some(self.next_progress.map_or(due, |next| next.min(due)));
                }
                self.hub.create(open.id, &request);
            }
            StreamRequest::Deny(request, reason) => self.hub.deny(open.id, &request, &reason),
            StreamRequest::Cancel(watch_id) => self.hub.cancel(open.id, watch_id),
            StreamRequest::Progress => self.hub.progress(open.id),
        }
        open.outbox.answered(bytes);
    }

    /// Sends progress notifications to the streams for which they are due.
    fn tick(&mut self) {
        let now = self.source.clock.now();
        if self.next_progress.is_none_or(|due| due > now) {
            return;
        }
        let mut due: Vec<&mut Open> =
            self.streams.values_mut().filter(|open| open.next_progress.is_some_and(|at| at <= now)).collect();
        due.sort_by_key(|open| open.id);
        for open in due {
            open.next_progress = Some(progress_due(now, self.progress_interval));
            self.hub.tick_progress(open.id);
        }
        self.next_progress = self.streams.values().filter_map(|open| open.next_progress).min();
    }
}

/// When a stream gets its next progress notification: after the interval plus up to a tenth, as in etcd. Streams share
/// ten moments per interval, because waking two threads costs more than a notification.
fn progress_due(now: Duration, interval: Duration) -> Duration {
    round_up(now + interval, interval / 10)
}

#[cfg(test)]
mod tests;
