//! How the worker handles responses, tested without a stream.

use std::task::{Context, Poll, Waker};

use api::etcdserverpb::ResponseHeader;
use api::mvccpb::KeyValue;

use super::*;
use crate::watch::unread::{self, ResponseReceiver, UNREAD_BYTES_MAX};

struct Handle {
    receiver: ResponseReceiver,
    has_made_room: bool,
}

impl Handle {
    fn try_recv(&mut self) -> Result<Result<WatchResponse>, ()> {
        match self.receiver.poll(&mut Context::from_waker(Waker::noop()), || self.has_made_room = true) {
            Poll::Ready(Some(item)) => Ok(item),
            _ => Err(()),
        }
    }
}

struct Bench {
    worker: WatchWorker,
    session: StreamSession,
    sent: mpsc::UnboundedReceiver<WatchRequest>,
}

impl Bench {
    fn new() -> Self {
        Self::with(crate::ConnectOptions::default())
    }

    fn with(options: crate::ConnectOptions) -> Self {
        let core = Arc::new(Core::new(options).unwrap());
        let (_, commands) = mpsc::unbounded_channel();
        let (requests, sent) = mpsc::unbounded_channel();
        Self { worker: WatchWorker::new(core, commands), session: StreamSession::new(requests), sent }
    }

    fn create(&mut self, key: u64) -> Handle {
        let (events, receiver) = unread::channel();
        let request = WatchCreateRequest { key: "k".into(), ..Default::default() };
        let command = WatchCommand::Create { key: WatchKey(key), request, events };
        self.worker.obey(command, Some(&mut self.session));
        Handle { receiver, has_made_room: false }
    }

    fn answer(&mut self, response: WatchResponse) {
        self.worker.hand_on(response, &mut self.session);
    }

    fn start_revision(&self, key: u64) -> i64 {
        self.worker.watches[&WatchKey(key)].request.start_revision
    }
}

fn response(watch_id: i64, revision: i64) -> WatchResponse {
    WatchResponse {
        header: Some(ResponseHeader { revision, ..Default::default() }),
        watch_id,
        ..Default::default()
    }
}

fn created(watch_id: i64, revision: i64) -> WatchResponse {
    WatchResponse { created: true, ..response(watch_id, revision) }
}

fn event(mod_revision: i64) -> Event {
    Event { kv: Some(KeyValue { mod_revision, ..Default::default() }), ..Default::default() }
}

fn cancels(bench: &mut Bench) -> Vec<i64> {
    std::iter::from_fn(|| bench.sent.try_recv().ok())
        .filter_map(|request| match request.request_union {
            Some(RequestUnion::CancelRequest(cancel)) => Some(cancel.watch_id),
            _ => None,
        })
        .collect()
}

#[tokio::test]
async fn a_watch_resumes_after_the_last_revision_it_received() {
    let mut bench = Bench::new();
    let mut handle = bench.create(1);
    bench.answer(created(0, 5));
    assert_eq!(bench.start_revision(1), 6);
    // In a replayed response the revision in the header is greater than the revisions of the events.
    bench.answer(WatchResponse { events: vec![event(7), event(8)], ..response(0, 20) });
    assert_eq!(bench.start_revision(1), 9);
    bench.answer(response(0, 30));
    assert_eq!(bench.start_revision(1), 31);

    let revisions: Vec<i64> = std::iter::from_fn(|| handle.try_recv().ok())
        .map(|item| item.unwrap().header.unwrap().revision)
        .collect();
    assert_eq!(revisions, [5, 20, 30]);
}

#[tokio::test]
async fn the_confirmation_after_a_broken_stream_is_hidden_from_the_reader() {
    let mut bench = Bench::new();
    let mut handle = bench.create(1);
    bench.answer(created(0, 5));
    bench.session.create(WatchKey(1), WatchCreateRequest::default());
    bench.answer(created(0, 9));
    assert_eq!(bench.start_revision(1), 6, "events between the two must not be skipped");
    assert!(handle.try_recv().unwrap().unwrap().created);
    assert!(handle.try_recv().is_err());
}

#[tokio::test]
async fn split_responses_are_joined_and_advance_the_revision_at_the_end() {
    let mut bench = Bench::new();
    let mut handle = bench.create(1);
    bench.answer(created(0, 1));
    bench.answer(WatchResponse { fragment: true, events: vec![event(2)], ..response(0, 2) });
    assert_eq!(bench.start_revision(1), 2);
    bench.answer(WatchResponse { events: vec![event(2)], ..response(0, 2) });
    assert_eq!(bench.start_revision(1), 3);
    handle.try_recv().unwrap().unwrap();
    assert_eq!(handle.try_recv().unwrap().unwrap().events.len(), 2);
}

#[tokio::test]
async fn a_refused_creation_belongs_to_the_oldest_unconfirmed_watch() {
    let mut bench = Bench::new();
    let mut first = bench.create(1);
    let mut second = bench.create(2);
    bench.answer(WatchResponse { canceled: true, cancel_reason: "no".into(), ..created(-1, 1) });
    bench.answer(created(0, 1));
    assert_eq!(first.try_recv().unwrap().unwrap_err().to_string(), "no");
    assert!(second.try_recv().unwrap().unwrap().created);
}

#[tokio::test]
async fn a_watch_dropped_before_its_confirmation_is_cancelled_afterwards() {
    let mut bench = Bench::new();
    drop(bench.create(1));
    bench.worker.obey(WatchCommand::Cancel { key: WatchKey(1) }, Some(&mut bench.session));
    bench.answer(created(4, 1));
    assert_eq!(cancels(&mut bench), [4]);
}

#[tokio::test]
async fn a_compacted_watch_ends_and_is_cancelled_at_the_server() {
    let mut bench = Bench::new();
    let mut handle = bench.create(1);
    bench.answer(created(0, 5));
    bench.answer(WatchResponse { canceled: true, compact_revision: 3, ..response(0, 0) });
    handle.try_recv().unwrap().unwrap();
    assert_eq!(handle.try_recv().unwrap().unwrap_err().compact_revision(), Some(3));
    assert_eq!(cancels(&mut bench), [0]);
}

#[tokio::test]
async fn a_progress_response_reaches_all_confirmed_watches() {
    let mut bench = Bench::new();
    let mut first = bench.create(1);
    let mut second = bench.create(2);
    bench.answer(created(0, 5));
    bench.answer(response(-1, 9));
    first.try_recv().unwrap().unwrap();
    assert_eq!(first.try_recv().unwrap().unwrap().header.unwrap().revision, 9);
    assert!(second.try_recv().is_err());
    assert_eq!(bench.start_revision(1), 10);
}

/// Regression: a watch that was not read buffered all events.
#[tokio::test]
async fn a_full_watch_is_paused_and_resumes_after_its_last_buffered_event() {
    let mut bench = Bench::new();
    let mut handle = bench.create(1);
    bench.answer(created(0, 1));
    let value = bytes::Bytes::from(vec![0; UNREAD_BYTES_MAX / 4]);
    for mod_revision in 2..10 {
        let kv = Some(KeyValue { mod_revision, value: value.clone(), ..Default::default() });
        bench.answer(WatchResponse {
            events: vec![Event { kv, ..Default::default() }],
            ..response(0, mod_revision)
        });
    }
    assert_eq!(cancels(&mut bench), [0]);
    let resume = |bench: &mut Bench| {
        bench.worker.obey(WatchCommand::Resume { key: WatchKey(1) }, Some(&mut bench.session));
        bench.sent.try_recv().ok()?.request_union
    };
    assert_eq!(resume(&mut bench), None, "the reader has made no room");
    bench.answer(response(-1, 20));

    let read = std::iter::from_fn(|| handle.try_recv().ok());
    assert!(read.map(|item| item.unwrap().header.unwrap().revision).eq(1..=5));
    assert!(handle.has_made_room);
    assert!(
        matches!(resume(&mut bench), Some(RequestUnion::CreateRequest(create)) if create.start_revision == 6)
    );
    assert_eq!(resume(&mut bench), None, "the watch is created once");

    bench.answer(created(1, 20));
    bench.answer(response(-1, 20));
    assert_eq!(bench.start_revision(1), 6, "that progress was requested before the watch resumed");
    bench.worker.obey(WatchCommand::Progress, Some(&mut bench.session));
    bench.answer(response(-1, 21));
    assert_eq!(bench.start_revision(1), 22);
}

#[tokio::test]
async fn a_watch_refused_for_its_token_causes_a_few_logins() {
    let reason = |text: &str| format!("rpc error: code = Unauthenticated desc = {text}");
    let refused =
        |text: &str| WatchResponse { canceled: true, cancel_reason: reason(text), ..created(-1, 1) };
    let stale = refused("etcdserver: invalid auth token");

    let mut anonymous = Bench::new();
    anonymous.create(0);
    assert!(!anonymous.worker.refuses_token(&stale), "no user is configured");

    let mut ann = Bench::with(crate::ConnectOptions::default().user("ann", "secret"));
    let mut handle = ann.create(0);
    assert!(ann.worker.refuses_token(&stale));
    assert!(
        !ann.worker.refuses_token(&refused("etcdserver: permission denied")),
        "a new token does not help"
    );
    ann.worker.logins = 1;
    assert!(ann.worker.refuses_token(&stale), "the servers may have restarted since the login");
    ann.worker.logins = LOGINS_MAX;
    assert!(!ann.worker.refuses_token(&stale), "each new token was refused as well");
    ann.answer(stale.clone());
    assert!(handle.try_recv().unwrap().unwrap_err().is(api::status::INVALID_AUTH_TOKEN));
    assert!(ann.worker.refuses_token(&stale), "the next watch may log in again");
}

#[tokio::test]
async fn another_server_is_tried_only_if_a_confirmation_is_pending() {
    let mut bench = Bench::with(crate::ConnectOptions::new(["a:1", "b:1"]));
    assert_eq!(bench.worker.silence_ends(&bench.session), None);
    let _handle = bench.create(1);
    let limit = bench.session.heard + Duration::from_secs(2);
    assert_eq!(bench.worker.silence_ends(&bench.session), Some(limit));
    bench.answer(created(0, 5));
    assert_eq!(bench.worker.silence_ends(&bench.session), None);

    let mut alone = Bench::new();
    let _handle = alone.create(1);
    assert_eq!(alone.worker.silence_ends(&alone.session), None);
}

/// After a long outage the client must not wait for hours for a silent server while another one works.
#[tokio::test]
async fn the_wait_for_a_confirmation_has_a_maximum() {
    let mut bench = Bench::new();
    bench.worker.be_more_patient();
    assert_eq!(bench.worker.confirm_timeout, Duration::from_secs(4));
    (0..64).for_each(|_| bench.worker.be_more_patient());
    assert_eq!(bench.worker.confirm_timeout, CONFIRM_TIMEOUT_MAX);
}

/// Whether a watch survives if its stream ends with this status.
async fn survives(options: crate::ConnectOptions, status: Status) -> bool {
    let mut bench = Bench::with(options);
    let mut handle = bench.create(1);
    bench.worker.recover(status, &mut Backoff::new()).await;
    handle.try_recv().is_err()
}

#[tokio::test(start_paused = true)]
async fn a_watch_survives_an_unanswered_login() {
    let nowhere = crate::ConnectOptions::new(["unix:/nowhere/to/be/found"]).user("ann", "secret");
    assert!(survives(nowhere, Status::unauthenticated(api::status::INVALID_AUTH_TOKEN.text())).await);
}

#[tokio::test(start_paused = true)]
async fn a_watch_refused_by_a_learner_goes_to_another_member() {
    let learner = || Status::failed_precondition(api::status::NOT_SUPPORTED_FOR_LEARNER.text());
    assert!(survives(crate::ConnectOptions::new(["a:1", "b:1"]), learner()).await);
    assert!(!survives(crate::ConnectOptions::new(["a:1"]), learner()).await);
}
