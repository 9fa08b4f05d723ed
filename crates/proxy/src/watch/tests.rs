use std::task::Waker;

use api::etcdserverpb::ResponseHeader;
use api::mvccpb::{Event, KeyValue};
use client::{Client, ConnectOptions, Namespace};
use serve::{ClientMemory, ConnectionId};

use super::source::Received;
use super::subscriber::Subscriber;
use super::*;
use crate::upstream::Upstream;

/// A hub whose member never answers: the tests say what it has sent.
struct World {
    hub: Arc<Hub>,
    _member: std::net::TcpListener,
}

/// A watch of the member that was opened for a client.
struct Opened {
    id: i64,
    link: u64,
    client: Arc<Subscriber>,
    memory: ClientMemory,
}

impl World {
    async fn new() -> Self {
        let member = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = member.local_addr().unwrap().to_string();
        let client = Client::connect(ConnectOptions::new([endpoint])).await.unwrap();
        let upstream = Upstream::new(client, usize::MAX, usize::MAX);
        Self { hub: Arc::new(Hub::new(upstream, Namespace::default())), _member: member }
    }

    fn open(&self, start: i64) -> Opened {
        self.open_on("a", start)
    }

    fn open_on(&self, key: &'static str, next: i64) -> Opened {
        let request = WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() };
        let topic = Arc::new(Topic::new(Identity::default(), request));
        let memory = ClientMemory::default();
        let client = Arc::new(Subscriber::new(self.hub.next_id(), ConnectionId::default(), memory.clone()));
        client.watches().insert(0, Some(topic.clone()));
        let (created, _) = tokio::sync::oneshot::channel();
        self.hub.open(Resume { watch_id: 0, topic, next, wants_progress: true }, &client, Some(created));
        self.latest(Opened { id: 0, link: 0, client, memory })
    }

    /// The client of `opened` with the source that was placed last.
    fn latest(&self, opened: Opened) -> Opened {
        let state = self.hub.state();
        let (id, source) = state.sources.last_key_value().unwrap();
        Opened { id: *id, link: source.link, ..opened }
    }

    fn receive(&self, opened: &Opened, mut response: WatchResponse) {
        if response.watch_id != NO_WATCH {
            response.watch_id = opened.id;
        }
        let bytes = encode(&response);
        self.hub.received(opened.link, &[Received { response, bytes }]);
    }

    fn created(&self, opened: &Opened, revision: i64) {
        self.receive(opened, WatchResponse { created: true, ..at(revision) });
    }

    fn progress(&self, opened: &Opened, revision: i64) {
        self.receive(opened, WatchResponse { watch_id: NO_WATCH, ..at(revision) });
    }

    fn events(&self, opened: &Opened, revisions: &[i64]) {
        let event = |revision: &i64| Event {
            kv: Some(KeyValue { key: "a".into(), mod_revision: *revision, ..KeyValue::default() }),
            ..Event::default()
        };
        let events = revisions.iter().map(event).collect();
        self.receive(opened, WatchResponse { events, ..at(*revisions.last().unwrap()) });
    }

    /// Opens a new stream for a link, and returns the start revisions that the member is asked for.
    fn reconnect(&self, opened: &Opened) -> Vec<i64> {
        let mut requests = self.hub.connect(opened.link).unwrap();
        let start = |request| match request {
            RequestUnion::CreateRequest(request) => request.start_revision,
            other => panic!("{other:?}"),
        };
        std::iter::from_fn(|| requests.try_recv().ok()).map(start).collect()
    }
}

fn at(revision: i64) -> WatchResponse {
    WatchResponse {
        header: Some(ResponseHeader { revision, ..ResponseHeader::default() }),
        ..WatchResponse::default()
    }
}

impl Opened {
    fn responses(&self) -> Vec<WatchResponse> {
        let mut responses = Vec::new();
        while let Poll::Ready(Some(Ok(answer))) = self.client.poll_next(&Context::from_waker(Waker::noop())) {
            responses.push(WatchResponse::decode(answer.response).unwrap());
        }
        responses
    }

    /// The revisions of the progress responses since the last call.
    fn progress(&self) -> Vec<i64> {
        let responses = self.responses().into_iter();
        let progress = responses.filter(|response| !response.created && response.events.is_empty());
        progress.map(|response| response.header.unwrap().revision).collect()
    }

    /// The revisions of the events since the last call.
    fn revisions(&self) -> Vec<i64> {
        let responses = self.responses();
        responses
            .iter()
            .flat_map(|response| &response.events)
            .map(|event| event.kv.as_ref().unwrap().mod_revision)
            .collect()
    }
}

#[tokio::test]
async fn a_watch_of_the_same_range_is_joined_once_it_is_created() {
    let world = World::new().await;
    let first = world.open(0);
    let second = world.open(0);
    world.created(&first, 10);
    assert_eq!(world.hub.watches_shared(), 0);
    world.created(&second, 10);
    assert_eq!(world.hub.watches_shared(), 1);
    world.events(&first, &[11]);
    world.events(&second, &[11]);
    assert_eq!((first.revisions(), second.revisions()), (vec![11], vec![11]));
}

/// The member sends events and confirmations in any order, and members differ in how far they are.
#[tokio::test]
async fn a_watch_that_lacks_events_of_the_other_gets_them_before_it_joins() {
    let world = World::new().await;
    let first = world.open(0);
    let second = world.open(0);
    world.created(&first, 10);
    world.events(&first, &[11, 12]);
    world.created(&second, 10);
    assert_eq!(world.hub.watches_shared(), 0);
    world.events(&second, &[11]);
    assert_eq!(world.hub.watches_shared(), 0);
    world.events(&second, &[12]);
    assert_eq!(world.hub.watches_shared(), 1);
    world.events(&first, &[13]);
    assert_eq!((first.revisions(), second.revisions()), (vec![11, 12, 13], vec![11, 12, 13]));
}

#[tokio::test]
async fn events_from_before_its_start_are_not_for_a_watch() {
    let world = World::new().await;
    let first = world.open(0);
    let second = world.open(0);
    let future = world.open(15);
    world.created(&first, 10);
    world.created(&second, 12);
    world.created(&future, 12);
    assert_eq!(world.hub.watches_shared(), 2);
    world.events(&first, &[11]);
    world.events(&first, &[12, 13, 14]);
    world.events(&first, &[15, 16]);
    assert_eq!(first.revisions(), [11, 12, 13, 14, 15, 16]);
    assert_eq!(second.revisions(), [13, 14, 15, 16]);
    assert_eq!(future.revisions(), [15, 16]);
}

/// Its history may be compacted, which only the member knows.
#[tokio::test]
async fn a_watch_from_the_past_is_not_joined_before_the_member_has_sent_something() {
    let world = World::new().await;
    let first = world.open(0);
    let past = world.open(11);
    world.created(&first, 10);
    world.created(&past, 20);
    let past = world.latest(past);
    world.created(&past, 20);
    assert_eq!(world.hub.watches_shared(), 0);
    world.receive(&past, WatchResponse { canceled: true, compact_revision: 15, ..at(0) });
    assert_eq!(past.responses().last().unwrap().compact_revision, 15);
    world.events(&first, &[21]);
    assert_eq!((first.revisions(), past.revisions()), (vec![21], vec![]));

    let past = world.open(16);
    world.created(&past, 21);
    world.hub.tick(past.link);
    world.progress(&past, 21);
    assert_eq!(world.hub.watches_shared(), 1);
}

#[tokio::test]
async fn a_client_that_does_not_read_continues_where_it_stopped() {
    let world = World::new().await;
    let fast = world.open(0);
    let slow = world.open(0);
    world.created(&fast, 10);
    world.created(&slow, 10);
    let mut sent = 10;
    while slow.client.has_room() {
        sent += 1;
        world.events(&fast, &[sent]);
        fast.revisions();
    }
    for _ in 0..3 {
        sent += 1;
        world.events(&fast, &[sent]);
    }
    assert_eq!(fast.revisions().len(), 3);
    assert!(slow.memory.bytes() > 100_000, "the queue counts as memory of the connection");
    assert_eq!(slow.revisions(), (11..=sent - 3).collect::<Vec<_>>());
    assert_eq!(slow.memory.bytes(), 0);
    let [resume] = &slow.client.take_behind()[..] else { panic!("one watch is behind") };
    assert_eq!((resume.watch_id, resume.next), (0, sent - 2));
}

/// When a shared watch is opened again on another member, its next events may be compacted there, while some
/// clients need only later ones.
#[tokio::test]
async fn a_compaction_ends_only_the_watches_that_need_its_events() {
    let world = World::new().await;
    let first = world.open(0);
    let future = world.open(30);
    world.created(&first, 10);
    world.created(&future, 10);
    assert_eq!(world.hub.watches_shared(), 1);
    world.receive(&first, WatchResponse { canceled: true, compact_revision: 20, ..at(0) });
    assert!(first.responses().last().unwrap().canceled);
    assert!(future.responses().iter().all(|response| !response.canceled));
}

/// The next member may be at any revision.
#[tokio::test]
async fn a_new_stream_loses_and_repeats_no_event() {
    for revision in 8..16 {
        let world = World::new().await;
        let mut watch = world.open(0);
        world.created(&watch, 10);
        world.events(&watch, &[11, 12]);
        assert_eq!(world.reconnect(&watch), [0], "revision 13 may be in the future");
        world.created(&watch, revision);
        let mut from = revision + 1;
        if revision >= 13 {
            world.events(&watch, &[revision + 1]);
            watch = world.latest(watch);
            assert_eq!(world.reconnect(&watch), [13]);
            world.created(&watch, revision + 1);
            from = 13;
        }
        world.events(&watch, &(from..20).collect::<Vec<_>>());
        let responses = watch.responses();
        assert_eq!(responses.iter().filter(|response| response.created).count(), 1);
        let events = responses.iter().flat_map(|response| &response.events);
        assert!(events.map(|event| event.kv.as_ref().unwrap().mod_revision).eq(11..20), "{revision}");
    }
}

#[tokio::test]
async fn a_refusal_belongs_to_the_oldest_creation_even_if_its_client_has_gone() {
    let world = World::new().await;
    let gone = world.open_on("a", 0);
    let refused = world.open_on("b", 0);
    let kept = world.open_on("c", 0);
    assert!(gone.link == refused.link && gone.link == kept.link);
    world.hub.leave(&gone.client);
    for _ in 0..2 {
        world.receive(&kept, WatchResponse { created: true, canceled: true, watch_id: NO_WATCH, ..at(5) });
    }
    world.created(&kept, 5);
    assert!(refused.responses()[0].canceled && !kept.responses()[0].canceled);
    world.hub.leave(&kept.client);
    assert!(world.hub.state().links.is_empty());
}

#[tokio::test]
async fn a_watch_from_far_back_has_another_link_until_it_has_caught_up() {
    let world = World::new().await;
    let current = world.open_on("b", 0);
    world.created(&current, 5000);
    let past = world.open(2);
    assert_ne!(past.link, current.link);
    world.created(&past, 5000);
    world.events(&past, &[2, 5000]);
    let past = world.latest(past);
    assert_eq!((past.link, world.hub.state().links.len()), (current.link, 1));
    world.created(&past, 5000);
    world.events(&past, &[5001]);
    assert_eq!(past.revisions(), [2, 5000, 5001]);
}

/// etcd sends confirmations and progress from different queues.
#[tokio::test]
async fn progress_from_before_a_watch_was_created_skips_none_of_its_history() {
    let world = World::new().await;
    let current = world.open_on("b", 0);
    world.created(&current, 10);
    world.hub.request_progress(&current.client);
    let past = world.open(5);
    world.created(&past, 10);
    world.hub.request_progress(&past.client);
    world.progress(&current, 10);
    assert_eq!((current.progress(), past.progress()), (vec![10], vec![]));
    assert_eq!(world.hub.state().sources[&past.id].position, 5);
    world.events(&past, &[7]);
    world.progress(&past, 10);
    assert_eq!((current.progress(), past.progress()), (vec![], vec![10]));
}

#[tokio::test]
async fn progress_is_asked_for_again_and_never_goes_behind_an_event() {
    let world = World::new().await;
    let watch = world.open(0);
    world.created(&watch, 10);
    world.events(&watch, &[12]);
    world.hub.request_progress(&watch.client);
    let asked = || world.hub.state().links[&watch.link].inquiry.asked;
    world.hub.tick(watch.link);
    assert_eq!(asked(), 2, "the member may have dropped the request");
    world.progress(&watch, 11);
    assert_eq!((watch.progress(), asked()), (vec![], 3));
    world.progress(&watch, 12);
    world.hub.tick(watch.link);
    assert_eq!((watch.progress(), asked()), (vec![12], 3));
}

/// Regression: a member that was behind the last one made the progress of a watch go back.
#[tokio::test]
async fn no_kind_of_progress_goes_behind_an_earlier_notification() {
    for (first, second) in [(false, false), (false, true), (true, false), (true, true)] {
        let world = World::new().await;
        let watch = world.open(0);
        let notify = |is_requested, revision| {
            if is_requested {
                world.hub.request_progress(&watch.client);
                world.progress(&watch, revision);
            } else {
                world.receive(&watch, WatchResponse { watch_id: watch.id, ..at(revision) });
            }
        };
        world.created(&watch, 10);
        notify(first, 12);
        world.reconnect(&watch);
        world.created(&watch, 11);
        notify(second, 11);
        notify(second, 13);
        let told = watch.progress();
        assert!(told.is_sorted() && told.ends_with(&[13]) && told.starts_with(&[12]), "{told:?}");
    }
}

/// Regression: each answer visited all watches of the link, while the hub was locked.
#[tokio::test]
async fn progress_for_one_client_leaves_the_watches_of_others_alone() {
    let world = World::new().await;
    let asking = world.open_on("a", 0);
    let other = world.open_on("b", 0);
    world.created(&asking, 10);
    world.created(&other, 10);
    world.hub.request_progress(&asking.client);
    world.progress(&asking, 20);
    assert_eq!((asking.progress(), world.hub.state().sources[&other.id].progress), (vec![20], 0));
    world.hub.request_progress(&other.client);
    world.progress(&other, 21);
    assert_eq!((asking.progress(), other.progress()), (vec![], vec![21]));
}

/// Regression: a restart of a member invalidates simple tokens, and the proxy then cancelled the watches for good.
#[tokio::test]
async fn a_client_whose_watch_is_refused_on_a_new_stream_reconnects() {
    let world = World::new().await;
    let watch = world.open(0);
    world.created(&watch, 10);
    watch.responses();
    world.reconnect(&watch);
    world.receive(&watch, WatchResponse { created: true, canceled: true, watch_id: NO_WATCH, ..at(10) });
    let end = watch.client.poll_next(&Context::from_waker(Waker::noop()));
    assert!(matches!(end, Poll::Ready(Some(Err(status))) if status.code() == tonic::Code::Unavailable));
}
