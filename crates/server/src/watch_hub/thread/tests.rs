//! The thread, run one turn at a time.

use std::sync::atomic::AtomicUsize;
use std::task::{Context, Poll, Wake, Waker};

use api::LeaseId;
use api::etcdserverpb::{self as pb, WatchCreateRequest, WatchResponse};
use api::internal::auth_change::Change;
use bytes::Bytes;
use futures_util::FutureExt as _;
use mvcc::{Commit, Store};
use prost::Message as _;
use state::{AppliedMeta, Entry};

use super::super::{Stream, Watches};
use super::*;
use crate::apply::testing::{Member, budget, parts};
use crate::member::MemberState;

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
    thread.turn(messages, behind);
    let mut reads = thread.catch_up(Vec::new(), 2).unwrap();
    while !reads.is_empty() {
        reads = thread.catch_up(reads.into_iter().map(Read::run).collect(), 2).unwrap();
    }
    has_dropped
}

fn watch(member: &MemberState, progress_notify: bool) -> Stream {
    let stream = member.watches.open();
    stream.create(
        WatchCreateRequest { key: "k".into(), progress_notify, ..Default::default() },
        WatchUser::default(),
    );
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
    while let Poll::Ready(Some(frames)) = stream.poll_take(&cx) {
        responses.extend(decode(frames));
    }
    responses
}

fn decode(mut frames: Bytes) -> Vec<WatchResponse> {
    let mut responses = Vec::new();
    while !frames.is_empty() {
        let length = u32::from_be_bytes(frames[1..5].try_into().unwrap()) as usize;
        responses.push(WatchResponse::decode(frames.split_to(5 + length).slice(5..)).unwrap());
    }
    responses
}

fn revisions(responses: Vec<WatchResponse>) -> Vec<i64> {
    responses
        .into_iter()
        .flat_map(|response| response.events)
        .map(|event| event.kv.unwrap().mod_revision)
        .collect()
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
        let before = seen.len();
        seen.extend(revisions(responses(&stream)));
        settle(&mut thread);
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
        let paused = watch(&member, false);
        let unrelated = member.watches.open();
        unrelated
            .create(WatchCreateRequest { key: "other".into(), ..Default::default() }, WatchUser::default());
        settle(&mut thread);
        for _ in 0..40 {
            let commit = put(&mut store, vec![0; 1 << 20].into());
            if overflows {
                member.watches.publish(commit);
            } else {
                member.watches.publish_stored(commit.revision);
            }
        }
        let mut txn = store.write();
        txn.put("other".into(), "v".into(), LeaseId::NONE).unwrap();
        txn.end_request();
        let compaction = txn.compact(42).unwrap();
        member.watches.publish(txn.commit().unwrap());
        let mut delivered = Box::pin(member.watches.delivered(compaction.revision()));
        assert!(delivered.as_mut().now_or_never().is_none());
        assert!(settle(&mut thread) && delivered.now_or_never().is_some());
        assert_eq!(responses(&unrelated).last().unwrap().events.len(), 1);
        responses(&paused);
        settle(&mut thread);
        assert_eq!(responses(&paused)[0].compact_revision, 42);
    }
}

/// Regression: without streams, the commit of the compacted revision did not wake the hub, and the compaction waited for more.
#[test]
fn a_compaction_does_not_wait_for_the_commit_of_its_revision() {
    for has_watcher in [false, true] {
        let (mut store, member) = new_member();
        let mut thread = thread(&member, LONG);
        let stream = has_watcher.then(|| watch(&member, false));
        settle(&mut thread);
        let commit = put(&mut store, "v".into());
        let mut delivered = Box::pin(member.watches.delivered(commit.revision));
        assert!(delivered.as_mut().now_or_never().is_none());
        settle(&mut thread);
        assert!(delivered.now_or_never().is_some());
        member.watches.publish(commit);
        settle(&mut thread);
        assert!(stream.is_none_or(|stream| revisions(responses(&stream)) == [2]));
    }
}

/// Regression: each paused stream held more than a mebibyte, and 300 of them got a small member killed.
#[test]
fn paused_streams_share_a_limit_and_get_all_their_events_later() {
    const LIMIT: usize = 2 << 20;
    let cx = Context::from_waker(Waker::noop());
    for starts_in_history in [false, true] {
        let (mut store, member) = new_member();
        member.watches.limit_unsent(LIMIT);
        let mut thread = thread(&member, LONG);
        let reading = watch(&member, false);
        let paused = [(); 30].map(|()| member.watches.open());
        let mut in_connections = [(); 30].map(|()| Vec::new());
        for revision in 2..300 {
            for (start_revision, (stream, held)) in (2..).zip(paused.iter().zip(&mut in_connections)) {
                if revision == if starts_in_history { 290 } else { 2 } {
                    let request =
                        WatchCreateRequest { key: "k".into(), start_revision, ..Default::default() };
                    stream.create(request, WatchUser::default());
                }
                while let Poll::Ready(piece) = stream.poll_piece(&cx) {
                    held.extend(piece);
                }
            }
            settle(&mut thread);
            member.watches.publish(put(&mut store, vec![0; 2000].into()));
            settle(&mut thread);
            assert_eq!(revisions(responses(&reading)), [revision]);
        }
        let held: usize = in_connections.iter().flatten().map(Bytes::len).sum();
        assert!(held <= member.watches.unsent_bytes() && held < LIMIT * 3 / 2, "{held}");
        for (start_revision, (stream, held)) in (2..).zip(paused.iter().zip(in_connections)) {
            let mut seen = revisions(decode(held.concat().into()));
            drop(held);
            for _ in 0..100 {
                settle(&mut thread);
                seen.extend(revisions(responses(stream)));
            }
            assert_eq!(seen, Vec::from_iter(start_revision..300));
        }
        assert_eq!(member.watches.unsent_bytes(), 0);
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
#[tokio::test]
async fn all_streams_end_when_the_hub_stops() {
    let (_store, member) = new_member();
    let early = member.watches.open();
    member.watches.stop();
    let reads = Reads::new(member.host, tokio::runtime::Handle::current(), 1);
    Watches::run(member.watch_source(), hub(&member), reads, LONG).await.unwrap();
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
        let events: Vec<_> = responses(&streams[0]).iter().map(|response| response.events.len()).collect();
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
fn streams_share_ten_moments_per_interval_for_their_progress_notifications() {
    let interval = Duration::from_secs(5);
    let starts = (1..=5000).map(Duration::from_millis);
    assert!(
        starts
            .clone()
            .all(|now| (now + interval..=now + interval * 11 / 10).contains(&progress_due(now, interval)))
    );
    let moments: std::collections::BTreeSet<_> = starts.map(|now| progress_due(now, interval)).collect();
    assert_eq!(moments.len(), 10);
}

#[test]
fn only_watchers_that_requested_progress_notifications_get_them() {
    let (_store, member) = new_member();
    let mut thread = thread(&member, Duration::ZERO);
    let curious = watch(&member, true);
    let quiet = watch(&member, false);
    let told = |stream| responses(stream).iter().filter(|response| !response.created).count();
    for _ in 0..3 {
        settle(&mut thread);
        assert_eq!((told(&curious), told(&quiet)), (1, 0));
    }
}

/// Applies one request of root.
fn apply(member: &mut Member, command: api::internal::request::Command) {
    let username = "root".into();
    let auth_revision = member.state.users.rules().revision();
    let request =
        api::internal::Request { command: Some(command), username, auth_revision, ..Default::default() };
    member.apply(
        1,
        api::internal::Batch { requests: vec![request], ..Default::default() }.encode_to_vec().into(),
    );
}

/// The hub may run long after the rules have changed, with requests that the old rules have permitted.
#[test]
fn a_late_hub_checks_the_rules_before_queued_events_and_creations() {
    use api::internal::request::Command;
    let mut member = Member::new(1, &Arc::default());
    let state = Arc::clone(&member.state);
    let mut thread = thread(&state, LONG);
    let change = |member: &mut Member, change| {
        apply(member, Command::AuthChange(api::internal::AuthChange { change: Some(change) }));
    };
    let open = |name: Option<&str>, is_authenticated| {
        let stream = state.watches.open();
        let user = WatchUser { name: name.map(Arc::from), is_authenticated, ..WatchUser::default() };
        stream.create(WatchCreateRequest { key: "k".into(), ..Default::default() }, user);
        stream
    };
    let has_ended = |stream: &Stream| {
        responses(stream).iter().all(|response| response.events.is_empty() && !response.canceled)
            && stream.poll_take(&Context::from_waker(Waker::noop())) == Poll::Ready(None)
    };
    for name in ["root", "ann"] {
        change(
            &mut member,
            Change::UserAdd(pb::AuthUserAddRequest { name: name.into(), ..Default::default() }),
        );
        let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: "root".into() };
        change(&mut member, Change::UserGrantRole(grant));
    }
    let [anonymous, stranger, ann, root] =
        [None, Some("x"), Some("ann"), Some("root")].map(|name| open(name, false));
    settle(&mut thread);
    let queued = open(None, false);
    change(&mut member, Change::Enable(pb::AuthEnableRequest {}));
    settle(&mut thread);
    assert!([&anonymous, &stranger, &queued].into_iter().all(has_ended));
    assert!(!has_ended(&ann), "a certificate has named this user");

    let queued = open(Some("ann"), true);
    change(&mut member, Change::UserDelete(pb::AuthUserDeleteRequest { name: "ann".into() }));
    let put = pb::PutRequest { key: "k".into(), ..Default::default() };
    apply(&mut member, Command::Put(put.encode_to_vec().into()));
    settle(&mut thread);
    for stream in [ann, queued] {
        assert_eq!(
            Vec::from_iter(responses(&stream).into_iter().map(|response| response.cancel_reason)),
            [DENIED]
        );
    }
    assert_eq!(revisions(responses(&root)), [2]);
}
