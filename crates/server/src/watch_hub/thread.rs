//! The thread of the watch hub.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use host::Work;
use tokio::sync::oneshot;
use watch::{Hub, Outbox, StreamId};

use super::HubSource;
use super::inbox::{Message, StreamRequest};
use super::outbox::StreamOutbox;

/// If a commit had events for this many streams, the next one is delayed a little so that further commits can
/// join it: waking and writing to a stream costs more than the events. A commit after an idle moment is sent
/// at once.
const WAVE_STREAMS: usize = 32;
/// The delay for each stream that got events. A shorter delay costs up to a quarter of the puts.
const WAVE_PER_STREAM: Duration = Duration::from_micros(100);
/// The maximum delay. Lowering it has the same cost as lowering [`WAVE_PER_STREAM`].
const WAVE_MAX: Duration = Duration::from_millis(20);
/// The number of history chunks to read before the inbox is checked again.
const SYNC_STRETCHES: usize = 4;

/// The state of the thread.
pub(super) struct Thread<'a> {
    source: HubSource<'a>,
    hub: Hub,
    pub(super) streams: HashMap<u64, Open>,
    /// The default interval of progress notifications.
    progress_interval: Duration,
    /// When the next progress notification of any stream is due.
    next_progress: Option<Duration>,
    /// The thread does not process the inbox before this time, so that further commits can join. Zero if
    /// the last turn had events for few streams.
    next_wave: Duration,
    /// The hub must read the revisions up to this one from the store.
    stored: i64,
    /// See [`Message::Await`].
    awaited: Vec<(i64, oneshot::Sender<()>)>,
}

pub(super) struct Open {
    id: StreamId,
    pub(super) outbox: Arc<StreamOutbox>,
    /// When the next progress notification is due; `None` unless a watcher requested them.
    next_progress: Option<Duration>,
    /// The progress interval of this stream: the configured one plus up to a tenth, so that not all streams
    /// are notified at once.
    progress_interval: Duration,
}

impl<'a> Thread<'a> {
    pub(super) fn new(source: HubSource<'a>, hub: Hub, progress_interval: Duration) -> Self {
        Self {
            source,
            hub,
            streams: HashMap::new(),
            progress_interval,
            next_progress: None,
            next_wave: Duration::ZERO,
            stored: 0,
            awaited: Vec::new(),
        }
    }

    pub(super) async fn serve(&mut self) -> watch::Result<()> {
        let mut more = false;
        while let Some((messages, behind)) = self.wait(more).await {
            more = self.turn(messages, behind)?;
        }
        Ok(())
    }

    /// Processes the messages and lets watchers catch up that are behind. Returns whether they need another
    /// turn.
    fn turn(&mut self, messages: VecDeque<Message>, behind: bool) -> watch::Result<bool> {
        let is_wave = !std::mem::take(&mut self.next_wave).is_zero();
        if behind {
            // The reader's state contains all dropped commits. Commits that are still queued are either
            // contained in it, too, or follow it.
            self.hub.reset(self.source.reader.clone());
        }
        self.hub.set_raft_term(self.source.raft_term.load(Ordering::Acquire));
        self.hub.set_leader_id(self.source.leader.id());
        let mut joined = Vec::new();
        for message in messages {
            match message {
                Message::Commit(commit) if self.lags() => self.stored = commit.revision,
                Message::Commit(commit) if is_wave => joined.extend(commit.changes),
                message => {
                    if !joined.is_empty() {
                        self.hub.publish_joined(&std::mem::take(&mut joined))?;
                    }
                    self.take(message)?;
                }
            }
        }
        self.hub.publish_joined(&joined)?;
        self.hub.limit_responses(self.source.watches.hub_handle.response_bytes_max.load(Ordering::Relaxed));
        let oversized = self.hub.oversized_total();
        if self.lags() {
            self.hub.publish_stored(self.stored)?;
        }
        self.awaited.retain(|(revision, _)| *revision > self.hub.revision());
        self.tick();
        let reached = self.hub.flush();
        if reached >= WAVE_STREAMS {
            let wave = WAVE_MAX.min(WAVE_PER_STREAM * u32::try_from(reached).unwrap_or(u32::MAX));
            self.next_wave = self.source.clock.now() + wave;
        }
        let more = self.hub.sync(SYNC_STRETCHES)?;
        if let watchers @ 1.. = self.hub.oversized_total() - oversized {
            tracing::warn!(
                watchers,
                "the events of a revision do not fit into the memory limit; cancelled their watchers as after a compaction"
            );
        }
        self.hub.flush();
        Ok(more || self.lags())
    }

    fn lags(&self) -> bool {
        self.hub.revision() < self.stored
    }

    /// Waits for messages or the next progress notification. Returns the messages and whether revisions were
    /// skipped, or `None` to stop.
    #[expect(clippy::needless_pass_by_ref_mut, reason = "a shared reference to the hub is not `Send`")]
    async fn wait(&mut self, busy: bool) -> Option<(VecDeque<Message>, bool)> {
        let (hub_handle, clock) = (&self.source.watches.hub_handle, self.source.clock);
        let is_idle = || {
            let inbox = hub_handle.inbox();
            !inbox.stopped && inbox.is_idle(hub_handle.streams.load(Ordering::Relaxed))
        };
        while !busy && is_idle() {
            let woken = hub_handle.wake.notified();
            match self.next_progress.map(|due| due.saturating_sub(clock.now())) {
                None => woken.await,
                Some(Duration::ZERO) => break,
                Some(left) => drop(hub_handle.host.timeout(left, woken).await),
            }
        }
        let early = self.next_wave.saturating_sub(clock.now());
        if !busy && !early.is_zero() {
            hub_handle.host.sleep(early).await;
        }
        hub_handle.host.stall(Work::Processor).await;
        let mut inbox = hub_handle.inbox();
        (!inbox.stopped).then(|| inbox.take())
    }

    fn take(&mut self, message: Message) -> watch::Result<()> {
        match message {
            Message::Commit(commit) => self.hub.publish(&commit)?,
            Message::Stored(revision) => self.stored = revision,
            Message::Await(revision, sender) => self.awaited.push((revision, sender)),
            Message::Open(id, outbox) => {
                let tenths = 1000 + u32::try_from(id * 37 % 100).expect("below a hundred");
                let open = Open {
                    id: self.hub.open(Arc::clone(&outbox) as Arc<dyn Outbox>),
                    outbox,
                    next_progress: None,
                    progress_interval: self.progress_interval * tenths / 1000,
                };
                self.streams.insert(id, open);
            }
            Message::Request(id, request) => self.answer(id, request),
            Message::Close(id) => {
                if let Some(open) = self.streams.remove(&id) {
                    self.hub.close(open.id);
                }
            }
            Message::Room => {}
            // The send fails only if the caller no longer waits.
            Message::Stats(asked) => drop(asked.send(self.hub.stats())),
            Message::WatchedRanges(max, asked) => {
                drop(asked.send((self.hub.ranges(max), self.hub.stats().watchers)));
            }
        }
        Ok(())
    }

    fn answer(&mut self, id: u64, request: StreamRequest) {
        let Some(open) = self.streams.get_mut(&id) else { return };
        let bytes = request.weight();
        match request {
            StreamRequest::Create(request) => {
                if request.progress_notify && open.next_progress.is_none() {
                    let due = self.source.clock.now() + open.progress_interval;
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
        // A new watcher may start after the published revision, and must not resume from there.
        if self.lags() || self.next_progress.is_none_or(|due| due > now) {
            return;
        }
        let mut due: Vec<&mut Open> =
            self.streams.values_mut().filter(|open| open.next_progress.is_some_and(|at| at <= now)).collect();
        due.sort_by_key(|open| open.id);
        for open in due {
            open.next_progress = Some(now + open.progress_interval);
            self.hub.tick_progress(open.id);
        }
        self.next_progress = self.streams.values().filter_map(|open| open.next_progress).min();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::task::{Context, Poll, Wake, Waker};

    use ::state::{AppliedMeta, Entry};
    use api::LeaseId;
    use api::etcdserverpb::{WatchCreateRequest, WatchResponse};
    use bytes::Bytes;
    use futures_util::FutureExt as _;
    use mvcc::{Commit, Store};
    use prost::Message as _;

    use super::super::{Stream, Watches};
    use super::*;
    use crate::apply::testing::{budget, parts};
    use crate::state::MemberState;

    const LONG: Duration = Duration::from_secs(600);

    fn new_member() -> (Store, Arc<MemberState>) {
        let parts = parts(1, &Arc::default());
        (parts.machine.into_store(), parts.member)
    }

    fn hub(member: &MemberState) -> Hub {
        let identity = watch::Identity { cluster_id: member.cluster_id, member_id: member.member_id };
        Hub::new(member.reader.clone(), watch::Options::new(identity))
    }

    fn thread(member: &MemberState, progress_interval: Duration) -> Thread<'_> {
        Thread::new(member.watch_source(), hub(member), progress_interval)
    }

    /// Processes the inbox until there is nothing more to do. Returns whether commits had been dropped.
    fn settle(thread: &mut Thread<'_>) -> bool {
        let (messages, behind) = thread.source.watches.hub_handle.inbox().take();
        let has_dropped = messages.iter().any(|message| matches!(message, Message::Stored(_)));
        let mut more = thread.turn(messages, behind).unwrap();
        while more {
            more = thread.turn(VecDeque::new(), false).unwrap();
        }
        has_dropped
    }

    fn watch(member: &MemberState, progress_notify: bool) -> Stream {
        let stream = member.watches.open();
        stream.create(WatchCreateRequest { key: "k".into(), progress_notify, ..Default::default() });
        stream
    }

    fn put(store: &mut Store, value: Bytes) -> Commit {
        let mut txn = store.write();
        txn.put("k".into(), value, LeaseId::NONE).unwrap();
        txn.end_request();
        txn.commit().unwrap()
    }

    fn responses(stream: &Stream) -> Vec<WatchResponse> {
        let cx = Context::from_waker(Waker::noop());
        let mut responses = Vec::new();
        while let Poll::Ready(Some(mut frames)) = stream.poll_take(&cx) {
            while !frames.is_empty() {
                let length = u32::from_be_bytes(frames[1..5].try_into().unwrap()) as usize;
                responses.push(WatchResponse::decode(frames.split_to(5 + length).slice(5..)).unwrap());
            }
        }
        responses
    }

    #[test]
    fn a_slow_hub_uses_bounded_memory_and_loses_no_event() {
        let (mut store, member) = new_member();
        let mut thread = thread(&member, LONG);
        let stream = watch(&member, false);
        assert!(!settle(&mut thread));
        let value = Bytes::from(vec![0; 1024 * 1024]);
        let mut dropped = false;
        let mut seen = Vec::new();
        for n in 0..50 {
            member.watches.publish(put(&mut store, value.clone()));
            assert!(member.watches.hub_handle.inbox().commit_bytes <= budget().watch_inbox);
            assert!(!member.watches.hub_handle.inbox().is_idle(1));
            // The hub only gets a turn after 40 commits, and more arrive before the next one.
            if n % 40 == 39 {
                dropped |= settle(&mut thread);
            }
        }
        dropped |= settle(&mut thread);
        assert!(dropped);
        while seen.len() < 50 {
            let events = responses(&stream).into_iter().flat_map(|response| response.events);
            let before = seen.len();
            seen.extend(events.map(|event| event.kv.unwrap().mod_revision));
            thread.turn(VecDeque::new(), false).unwrap();
            assert!(seen.len() > before || before == 0, "no events after the first {before}");
        }
        assert_eq!(seen, (2..52).collect::<Vec<_>>());
    }

    /// Regression: a compaction cancelled all watchers after a large delete, or if the inbox had overflowed.
    #[test]
    fn a_compaction_waits_for_the_hub_and_cancels_only_a_watcher_that_lags() {
        for overflows in [false, true] {
            let (mut store, member) = new_member();
            let mut thread = thread(&member, LONG);
            let (paused, unrelated) = (watch(&member, false), member.watches.open());
            unrelated.create(WatchCreateRequest { key: "other".into(), ..Default::default() });
            settle(&mut thread);
            for _ in 0..40 {
                let commit = put(&mut store, vec![0; 1 << 20].into());
                if overflows {
                    member.watches.publish(commit)
                } else {
                    member.watches.publish_stored(commit.revision)
                }
            }
            let mut txn = store.write();
            txn.put("other".into(), "v".into(), LeaseId::NONE).unwrap();
            txn.end_request();
            let compaction = txn.compact(42).unwrap();
            member.watches.publish(txn.commit().unwrap());
            let mut published = Box::pin(member.watches.published(compaction.revision()));
            assert!(published.as_mut().now_or_never().is_none());
            assert!(settle(&mut thread) && published.now_or_never().is_some());
            assert_eq!(responses(&unrelated).last().unwrap().events.len(), 1);
            responses(&paused);
            settle(&mut thread);
            assert_eq!(responses(&paused)[0].compact_revision, 42);
        }
    }

    /// After the last watcher had gone, its outbox of a mebibyte was kept until enough had been written.
    #[test]
    fn without_streams_commits_are_batched_but_a_closed_stream_is_handled_at_once() {
        let (mut store, member) = new_member();
        let mut thread = thread(&member, LONG);
        let stream = watch(&member, false);
        settle(&mut thread);
        member.watches.publish(put(&mut store, "v".into()));
        assert!(member.watches.hub_handle.inbox().is_idle(0));
        drop(stream);
        assert!(!member.watches.hub_handle.inbox().is_idle(0));
        settle(&mut thread);
        assert!(thread.streams.is_empty());
    }

    /// When the hub stopped, streams that had just been opened did not end, and requests for its statistics
    /// did not return.
    #[test]
    fn all_streams_end_when_the_hub_stops() {
        let (_store, member) = new_member();
        let early = member.watches.open();
        member.watches.stop();
        host::block_on(Watches::run(member.watch_source(), hub(&member), LONG)).unwrap();
        let cx = Context::from_waker(Waker::noop());
        for stream in [early, member.watches.open()] {
            assert_eq!(stream.poll_take(&cx), Poll::Ready(None));
        }
        assert!(matches!(member.watches.stats().now_or_never(), Some(None)));
    }

    /// The delay counted each stream once per commit. So ten streams and four commits counted as forty
    /// streams, and further commits were delayed.
    #[test]
    fn commits_are_delayed_for_many_streams_but_not_for_many_commits() {
        let (mut store, member) = new_member();
        let mut thread = thread(&member, LONG);
        let _few: Vec<_> = (0..10).map(|_| watch(&member, false)).collect();
        settle(&mut thread);
        for _ in 0..4 {
            member.watches.publish(put(&mut store, "v".into()));
        }
        settle(&mut thread);
        assert_eq!(thread.next_wave, Duration::ZERO);
        let _more: Vec<_> = (10..WAVE_STREAMS).map(|_| watch(&member, false)).collect();
        settle(&mut thread);
        assert_eq!(thread.next_wave, Duration::ZERO);
        member.watches.publish(put(&mut store, "v".into()));
        settle(&mut thread);
        assert!(thread.next_wave > Duration::ZERO);
    }

    #[test]
    fn delayed_commits_share_a_response_and_no_request_overtakes_them() {
        for (streams, expected) in [(1, &[1, 1, 1, 1, 0][..]), (WAVE_STREAMS, &[1, 3, 0])] {
            let (mut store, member) = new_member();
            let mut thread = thread(&member, LONG);
            let streams: Vec<_> = (0..streams).map(|_| watch(&member, false)).collect();
            settle(&mut thread);
            assert!(responses(&streams[0])[0].created);
            member.watches.publish(put(&mut store, "v".into()));
            settle(&mut thread);
            (0..3).for_each(|_| member.watches.publish(put(&mut store, "v".into())));
            streams[0].cancel(0);
            settle(&mut thread);
            let events: Vec<_> =
                responses(&streams[0]).iter().map(|response| response.events.len()).collect();
            assert_eq!(events, expected);
        }
    }

    /// After a restart or an election, watch responses contained the term of the last commit that the hub had
    /// seen, or none.
    #[test]
    fn responses_contain_the_current_term() {
        let (_store, member) = new_member();
        let mut thread = thread(&member, LONG);
        let mut meta = AppliedMeta::default();
        meta.advance(&Entry::new(9, 0, Bytes::new()), [1, 0, 0]);
        member.applied.restart(&meta);
        let stream = watch(&member, false);
        settle(&mut thread);
        assert_eq!(responses(&stream)[0].header.unwrap().raft_term, 9);
    }

    /// Counts how often it is woken.
    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Progress requests on a stream without watchers get no response. A client could exhaust the memory with
    /// them.
    #[test]
    fn requests_are_not_read_while_many_are_queued() {
        let (_store, member) = new_member();
        let mut thread = thread(&member, LONG);
        let task = Arc::new(Task::default());
        let waker = Waker::from(Arc::clone(&task));
        let cx = Context::from_waker(&waker);
        let stream = member.watches.open();
        for _ in 0..3 {
            let mut asked = 0;
            while stream.poll_room(&cx).is_ready() {
                stream.progress();
                asked += 1;
                assert!(asked < 100_000, "the number of requests is not limited");
            }
            assert!(stream.poll_take(&cx).is_pending());
            assert_eq!(task.0.swap(0, Ordering::Relaxed), 0);
            settle(&mut thread);
            assert_eq!(task.0.swap(0, Ordering::Relaxed), 1, "the stream is woken to read more requests");
        }
        assert_eq!(stream.poll_room(&cx), Poll::Ready(()));
    }

    #[test]
    fn only_watchers_that_requested_progress_notifications_get_them() {
        let (_store, member) = new_member();
        let mut thread = thread(&member, Duration::ZERO);
        let (curious, quiet) = (watch(&member, true), watch(&member, false));
        let told = |stream| responses(stream).iter().filter(|response| !response.created).count();
        for _ in 0..3 {
            settle(&mut thread);
            assert_eq!((told(&curious), told(&quiet)), (1, 0));
        }
    }
}
