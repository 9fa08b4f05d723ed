//! A watcher of a load: it follows all keys of the load on changing members, and records the events.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::etcdserverpb as pb;
use api::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Streaming};

use super::{ALL, Members, Shared, below, messages};
use crate::linear::{Event, Moment};
use crate::random::Source;
use crate::{Session, prefix_end};

/// After this time without a response, the watcher tries another member: the current one may be partitioned.
const SILENCE: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(20);

/// A watch response with events.
#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) at: Moment,
    pub(super) events: Vec<Event>,
}

/// Everything that a watcher received, in order.
#[derive(Debug)]
pub(super) struct Seen {
    pub(super) name: String,
    pub(super) deliveries: Vec<Delivery>,
    /// The number of streams it used.
    pub(super) streams: usize,
}

impl Seen {
    /// The revision of the last event.
    fn last(&self) -> i64 {
        self.deliveries.last().and_then(|delivery| delivery.events.last()).map_or(0, |event| event.revision)
    }
}

pub(super) async fn run(shared: Arc<Shared>, number: usize, mut source: Source) -> Seen {
    let mut seen = Seen { name: format!("w{number}"), deliveries: Vec::new(), streams: 0 };
    let mut members = Members::new(shared.clone(), number);
    // The last event of the history is the put of `END`.
    while seen.last() < shared.last() {
        // Half of the watchers require a leader, and half of them leave working streams, like clients that
        // restart.
        let insists = number.is_multiple_of(2);
        let enough = if number % 4 < 2 { usize::MAX } else { 20 + below(&mut source, 50) };
        follow(&shared, number, &members.session(), &mut seen, insists, enough).await;
        members.next();
        tokio::time::sleep(PAUSE).await;
    }
    seen
}

/// Follows a stream until it ends, is silent for too long, or has delivered enough responses.
async fn follow(
    shared: &Shared,
    number: usize,
    session: &Session,
    seen: &mut Seen,
    insists: bool,
    enough: usize,
) {
    let Some((_open, mut stream)) = open(session, seen.last() + 1, insists).await else { return };
    seen.streams += 1;
    for _ in 0..enough {
        let Ok(Ok(Some(response))) = tokio::time::timeout(SILENCE, stream.message()).await else { return };
        if response.canceled {
            return;
        }
        if !response.events.is_empty() {
            let events = response.events.iter().map(messages::event).collect();
            seen.deliveries.push(Delivery { at: shared.now(), events });
            shared.watched[number].store(seen.last(), Ordering::Relaxed);
        }
        if seen.last() >= shared.last() {
            return;
        }
    }
}

/// A watch stream. It stays open until the sender is dropped.
type Stream = (mpsc::Sender<pb::WatchRequest>, Streaming<pb::WatchResponse>);

async fn open(session: &Session, start_revision: i64, insists: bool) -> Option<Stream> {
    let create = pb::WatchCreateRequest {
        key: ALL.into(),
        range_end: prefix_end(ALL),
        start_revision,
        ..Default::default()
    };
    let (sender, requests) = mpsc::channel(1);
    let first = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    sender.send(first).await.ok()?;
    let mut request = Request::new(ReceiverStream::new(requests));
    if insists {
        request.metadata_mut().insert("hasleader", "true".parse().expect("plain text"));
    }
    let mut client = session.watch();
    let response = tokio::time::timeout(SILENCE, client.watch(request)).await.ok()?.ok()?;
    Some((sender, response.into_inner()))
}
