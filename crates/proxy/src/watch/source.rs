//! Follows a watch of a member, and opens it again on another member when it breaks.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use bytes::Bytes;
use http::uri::PathAndQuery;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::encode;
use super::hub::{Hub, Topic};
use crate::codec::decode;

/// Reconnect backoff: starts at `PAUSE_MIN` and doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How often a watch that could be shared asks whether it has caught up.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(1);
/// The number of requests that may wait to be sent. Requests for progress beyond that are dropped, as a member
/// does when it is busy.
const REQUESTS_MAX: usize = 8;

/// A response with its bytes.
pub(super) struct Received {
    pub(super) response: WatchResponse,
    pub(super) bytes: Bytes,
}

/// Follows the watch with this id until the hub no longer needs it.
pub(super) async fn follow(hub: Arc<Hub>, topic: Arc<Topic>, id: u64, mut start: i64) {
    let mut pause = PAUSE_MIN;
    loop {
        let begun = Instant::now();
        let status = match stream(&hub, &topic, id, start).await {
            Ok(()) => return,
            Err(status) => status,
        };
        match hub.broke(&topic, id, &status) {
            Some(next) => start = next,
            None => return,
        }
        tracing::debug!(%status, "a watch broke and is opened again");
        if begun.elapsed() > PAUSE_MAX {
            pause = PAUSE_MIN;
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Returns `Ok` when the hub no longer needs the watch, or why the stream ended.
async fn stream(hub: &Arc<Hub>, topic: &Arc<Topic>, id: u64, start: i64) -> Result<(), Status> {
    let (requests, queue) = mpsc::channel(REQUESTS_MAX);
    let create = WatchCreateRequest { start_revision: start, ..topic.request.clone() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // The queue is empty.
    drop(requests.try_send(create));
    hub.set_requests(topic, id, requests);
    let messages = ReceiverStream::new(queue).map(|request| Bytes::from(request.encode_to_vec()));
    let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    let responses = hub.upstream.stream(path, topic.identity.metadata(), messages).await?;
    let mut responses = responses.into_inner();
    // The pieces of a response are passed on together, so that a watch never continues in the middle.
    let mut pieces = Vec::new();
    let mut next_check = None;
    loop {
        let bytes = tokio::select! {
            message = responses.message() => message?,
            () = until(next_check) => {
                next_check = hub.ask_whether_caught_up(topic, id).then(|| Instant::now() + CATCH_UP_INTERVAL);
                continue;
            }
        };
        let bytes = bytes.ok_or_else(|| Status::unavailable("the member closed the stream"))?;
        let mut response: WatchResponse = decode(bytes.clone())?;
        let bytes = match hub.namespace.is_empty() {
            true => bytes,
            false => {
                hub.namespace.events(&mut response);
                encode(&response)
            }
        };
        let (is_piece, is_created) = (response.fragment, response.created);
        pieces.push(Received { response, bytes });
        if is_piece {
            continue;
        }
        if !hub.received(topic, id, std::mem::take(&mut pieces)) {
            return Ok(());
        }
        if is_created {
            next_check = Some(Instant::now() + CATCH_UP_INTERVAL);
        }
    }
}

async fn until(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// A request for the progress of all watches on a stream.
pub(super) fn progress() -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) }
}
