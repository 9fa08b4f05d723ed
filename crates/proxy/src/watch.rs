//! Watches: clients that watch the same range share one watch of a member.
//!
//! Every watch of a client begins as a watch of its own (a [`source`]) with the start that the client asked
//! for, so the member decides whether the client may watch, from which revision, and what has been compacted.
//! Once it has caught up with another watch of the same range, its client joins that one and its own ends
//! ([`hub`]). Clients share only watches with the same identity, filters and options, so events are passed on
//! as they are. All sources with the same identity share a stream to a member (a [`link`]).
//!
//! The proxy reads links at once, so no client can stall them. A client that does not read its events fast
//! enough leaves its source. When it has read what is queued ([`subscriber`]), it gets a source of its own
//! again, from the next revision on.

mod hub;
mod link;
mod progress;
mod source;
mod subscriber;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use api::Method;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use http::Response;
use prost::Message as _;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;

use crate::frames::{Answer, respond};
use crate::messages::Requests;
use crate::upstream::{Caller, Identity};

pub(crate) use hub::Hub;
use source::Topic;
use subscriber::{Resume, Subscriber};

const WATCH: &str = Method::Watch.path();
/// The watch id of responses that belong to no watch.
const NO_WATCH: i64 = -1;

/// Serves the watch stream of a client.
pub(crate) fn serve(hub: &Arc<Hub>, caller: &Caller, requests: Requests) -> Response<Body> {
    let client = Arc::new(Subscriber::new(hub.next_id(), caller.connection, caller.memory.clone()));
    let identity = Identity::of(&caller.headers);
    let reader = Reader { hub: hub.clone(), identity, client: client.clone(), next_watch_id: 0, requests };
    let reader = JoinSet::from_iter([reader.run()]);
    respond(Responses { hub: hub.clone(), client, _reader: reader })
}

/// The responses for a client. Its watches end when this is dropped.
#[derive(Debug)]
struct Responses {
    hub: Arc<Hub>,
    client: Arc<Subscriber>,
    _reader: JoinSet<()>,
}

impl Stream for Responses {
    type Item = Result<Answer, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.client.poll_next(cx)
    }
}

impl Drop for Responses {
    fn drop(&mut self) {
        self.hub.leave(&self.client);
    }
}

/// Handles the requests of a client, one after the other as a member does.
struct Reader {
    hub: Arc<Hub>,
    identity: Identity,
    client: Arc<Subscriber>,
    /// Where the search for a free id begins. The proxy never assigns an id twice: Go's client may cancel a
    /// watch again after its end, and would cancel the next watch with that id.
    next_watch_id: i64,
    requests: Requests,
}

impl Reader {
    async fn run(mut self) {
        // After the last request, events go on.
        let mut is_open = true;
        loop {
            let has_room = self.client.has_room();
            if has_room {
                for resume in self.client.take_behind() {
                    self.hub.open(resume, &self.client, None);
                }
            }
            tokio::select! {
                request = self.requests.next(), if is_open && has_room => match request {
                    Some(request) => if let Err(status) = self.handle(request).await {
                        return self.client.end(status);
                    },
                    None => is_open = false,
                },
                () = self.client.drained() => {}
            }
        }
    }

    async fn handle(&mut self, request: Result<Bytes, Status>) -> Result<(), Status> {
        // Other clients may use the keys of the request for longer than this client is connected.
        let request = Bytes::copy_from_slice(&request?);
        self.hub.upstream.check_size(request.len())?;
        match api::decode::<WatchRequest>(request)?.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(request).await,
            Some(RequestUnion::CancelRequest(request)) => self.hub.cancel(&self.client, request.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.hub.request_progress(&self.client),
            None => {}
        }
        Ok(())
    }

    async fn create(&mut self, mut request: WatchCreateRequest) {
        let is_assigned = request.watch_id == 0;
        let watch_id = match request.watch_id {
            0 => self.free_id(),
            id if self.client.watches().contains_key(&id) => {
                return self.refuse("mvcc: duplicate watch ID provided on the WatchStream");
            }
            id => id,
        };
        if request.start_revision < 0 {
            return self.refuse(api::status::COMPACTED.text());
        }
        let next = request.start_revision;
        let wants_progress = request.progress_notify;
        self.hub.namespace.watch(&mut request);
        let topic = Arc::new(Topic::new(self.identity.clone(), request));
        self.client.watches().insert(watch_id, Some(topic.clone()));
        let (created, is_created) = tokio::sync::oneshot::channel();
        self.hub.open(Resume { watch_id, topic, next, wants_progress }, &self.client, Some(created));
        if is_created.await != Ok(true) {
            self.client.watches().remove(&watch_id);
        } else if is_assigned {
            self.next_watch_id = watch_id + 1;
        }
    }

    /// The id of a watch for which the client has chosen none.
    fn free_id(&self) -> i64 {
        let watches = self.client.watches();
        let mut id = self.next_watch_id;
        while watches.contains_key(&id) {
            id += 1;
        }
        id
    }

    fn refuse(&self, reason: &str) {
        let response = WatchResponse {
            header: Some(self.hub.header()),
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..WatchResponse::default()
        };
        self.client.push(encode(&response), NO_WATCH);
    }
}

/// The watches of a client by their ids. One that the member has cancelled keeps only its id, until the client cancels it.
type Watches = BTreeMap<i64, Option<Arc<Topic>>>;

fn encode(response: &WatchResponse) -> Bytes {
    response.encode_to_vec().into()
}
