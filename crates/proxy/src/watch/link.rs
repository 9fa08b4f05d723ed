//! A watch stream to a member, which carries many sources. It is opened again on another member when it breaks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchRequest, WatchResponse};
use futures_util::StreamExt as _;
use prost::Message as _;
use serve::{ClientMemory, ConnectionId};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::hub::Hub;
use super::progress::Inquiry;
use super::source::{Received, Source};
use super::{WATCH, encode};
use crate::frames::{join, split_at_id};
use crate::lanes::Purpose;
use crate::messages::Messages;
use crate::upstream::{self, Caller, Identity};

/// Reconnect backoff: starts at `PAUSE_MIN` and doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How often a link asks for progress while it needs an answer.
const ASK_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of requests in one write.
const BATCH_MAX: usize = 1000;

/// Which sources of an identity share a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Group {
    /// Sources that are up to date, or nearly.
    Current,
    /// Sources that are far behind. Their events would delay the events and the progress of the others.
    History,
    /// The source with this id. Its request is so large that a member may end the stream.
    Alone(i64),
}

/// A watch stream to a member.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) identity: Identity,
    pub(super) group: Group,
    /// The ids of its sources, which are also the ids of their watches on the stream.
    pub(super) sources: BTreeSet<i64>,
    /// `None` before the first stream. A client has one creation in flight, which bounds the queue.
    requests: Option<mpsc::UnboundedSender<RequestUnion>>,
    /// The sources whose creation has no response yet. A member responds in order, and a refusal has no id.
    pub(super) creating: VecDeque<i64>,
    /// Whether the last attempt to open the stream has failed.
    pub(super) is_broken: bool,
    pub(super) inquiry: Inquiry,
    /// Notified to have [`Hub::tick`] called after [`ASK_INTERVAL`].
    pub(super) timer: Arc<Notify>,
    _task: JoinSet<()>,
}

impl Link {
    /// Starts the task of a link, which borrows its lane for the client on this connection.
    pub(super) fn start(hub: &Arc<Hub>, id: u64, identity: Identity, group: Group, of: ConnectionId) -> Self {
        // The hub counts the events, for the clients that get them.
        let caller = Caller { connection: of, memory: ClientMemory::default(), headers: identity.headers() };
        let purpose = if group == Group::Current { Purpose::Watches } else { Purpose::History };
        let hub = hub.clone();
        let timer = Arc::new(Notify::new());
        let ticks = ticks(hub.clone(), id, timer.clone());
        let task = async move {
            tokio::select! {
                () = follow(&hub, id, &caller, purpose) => {}
                never = ticks => match never {},
            }
        };
        Self {
            identity,
            group,
            sources: BTreeSet::new(),
            requests: None,
            creating: VecDeque::new(),
            is_broken: false,
            inquiry: Inquiry::default(),
            timer,
            _task: JoinSet::from_iter([task]),
        }
    }

    /// Forgets the last stream, and returns the requests for the next one.
    pub(super) fn reset(&mut self) -> mpsc::UnboundedReceiver<RequestUnion> {
        let (requests, queue) = mpsc::unbounded_channel();
        self.requests = Some(requests);
        self.creating.clear();
        self.inquiry = Inquiry::default();
        queue
    }

    /// Asks the member to create the watch of a source. `revision` is the latest known revision.
    pub(super) fn create(&mut self, id: i64, source: &mut Source, revision: i64) {
        self.creating.push_back(id);
        self.send(RequestUnion::CreateRequest(source.request(id, revision, self.inquiry.asked)));
    }

    /// Without a stream the request is dropped: the next stream creates all sources again.
    pub(super) fn send(&self, request: RequestUnion) {
        if let Some(requests) = &self.requests {
            drop(requests.send(request));
        }
    }
}

async fn ticks(hub: Arc<Hub>, id: u64, timer: Arc<Notify>) -> Infallible {
    loop {
        timer.notified().await;
        tokio::time::sleep(ASK_INTERVAL).await;
        hub.tick(id);
    }
}

/// Keeps a stream open until the hub no longer needs the link.
async fn follow(hub: &Arc<Hub>, id: u64, caller: &Caller, purpose: Purpose) {
    let mut pause = PAUSE_MIN;
    while let Some(requests) = hub.connect(id) {
        let begun = Instant::now();
        let Err(status) = stream(hub, id, caller, purpose, requests).await;
        tracing::debug!(%status, "a watch stream to a member broke");
        hub.broke(id, &status);
        if begun.elapsed() > PAUSE_MAX {
            pause = PAUSE_MIN;
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Passes the responses of one stream to the hub, and returns why the stream ended.
async fn stream(
    hub: &Arc<Hub>,
    id: u64,
    caller: &Caller,
    purpose: Purpose,
    requests: mpsc::UnboundedReceiver<RequestUnion>,
) -> Result<Infallible, Status> {
    let requests = UnboundedReceiverStream::new(requests)
        .map(|request| WatchRequest { request_union: Some(request) }.encode_to_vec())
        .ready_chunks(BATCH_MAX)
        .map(join);
    let lane = hub.upstream.lane(caller, purpose).await?;
    let body = upstream::open(&lane, caller, WATCH, requests).await?.into_body();
    // The hub checks the size, so that a large response ends only the streams of its own clients.
    let mut responses = Messages::of_member(body, usize::MAX, ClientMemory::default());
    // The pieces of a response are passed on together, so that a watch never continues in the middle.
    let mut fragments: BTreeMap<i64, Vec<Received>> = BTreeMap::new();
    while let Some(mut bytes) = responses.next().await? {
        let mut response: WatchResponse = api::decode(bytes.clone())?;
        if !hub.namespace.is_empty() || split_at_id(&bytes).1 != response.watch_id {
            hub.namespace.events(&mut response);
            bytes = encode(&response);
        }
        let watch_id = response.watch_id;
        let is_last = !response.fragment;
        let mut pieces = fragments.remove(&watch_id).unwrap_or_default();
        pieces.push(Received { response, bytes });
        if is_last {
            hub.received(id, &pieces);
        } else {
            fragments.insert(watch_id, pieces);
        }
    }
    Err(Status::unavailable("the member closed the stream"))
}
