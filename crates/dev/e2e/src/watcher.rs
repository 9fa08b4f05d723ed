//! A watch stream with ordered access to its responses.

use api::etcdserverpb as pb;
use api::etcdserverpb::watch_request::RequestUnion;
use api::mvccpb::Event;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::{CONDITION_TIMEOUT, Member, Session};

/// An open watch stream.
#[derive(Debug)]
pub struct Watcher {
    requests: Option<mpsc::Sender<pb::WatchRequest>>,
    responses: Streaming<pb::WatchResponse>,
}

impl Watcher {
    /// Opens a stream with a create request and returns the first response. Servers do not respond before the
    /// first request.
    ///
    /// # Panics
    /// If the stream cannot be opened. All methods here panic if the stream breaks.
    pub async fn open(member: &Member, create: pb::WatchCreateRequest) -> (Self, pb::WatchResponse) {
        Self::open_by(&Session::anonymous(member), create).await
    }

    /// Opens a stream with the token of a session.
    pub async fn open_by(session: &Session, create: pb::WatchCreateRequest) -> (Self, pb::WatchResponse) {
        let (requests, queue) = mpsc::channel(64);
        requests.send(request(RequestUnion::CreateRequest(create))).await.expect("the queue is open");
        let mut client = session.watch().max_decoding_message_size(usize::MAX);
        let responses = client.watch(ReceiverStream::new(queue)).await.expect("watch").into_inner();
        let mut watcher = Self { requests: Some(requests), responses };
        let created = watcher.next().await;
        (watcher, created)
    }

    /// Creates another watch on the stream, and returns the next response. If no events are pending, it
    /// confirms the watch.
    pub async fn create(&mut self, create: pb::WatchCreateRequest) -> pb::WatchResponse {
        self.send(RequestUnion::CreateRequest(create)).await;
        self.next().await
    }

    /// Cancels a watch. One of the next responses confirms it.
    pub async fn cancel(&self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })).await;
    }

    /// Requests a progress notification.
    pub async fn progress(&self) {
        self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    }

    async fn send(&self, union: RequestUnion) {
        let requests = self.requests.as_ref().expect("this side is still open");
        requests.send(request(union)).await.expect("the stream is open");
    }

    /// Closes the request side of the stream.
    pub fn half_close(&mut self) {
        self.requests = None;
    }

    /// The next response.
    pub async fn next(&mut self) -> pb::WatchResponse {
        let next = tokio::time::timeout(CONDITION_TIMEOUT, self.responses.message());
        next.await.expect("an answer in time").expect("an unbroken stream").expect("a stream that goes on")
    }

    /// The status with which the stream ended, or another response.
    pub async fn end(&mut self) -> Result<Option<pb::WatchResponse>, Status> {
        tokio::time::timeout(CONDITION_TIMEOUT, self.responses.message()).await.expect("an end in time")
    }

    /// The next `count` events, from any number of responses.
    pub async fn events(&mut self, count: usize) -> Vec<Event> {
        let mut events = Vec::new();
        while events.len() < count {
            let response = self.next().await;
            assert!(!response.canceled, "canceled: {response:?}");
            events.extend(response.events);
        }
        assert_eq!(events.len(), count, "{events:?}");
        events
    }
}

fn request(union: RequestUnion) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(union) }
}
