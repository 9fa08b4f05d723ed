//! Calls to the members of the cluster, with the identity of the client that asks.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::Client;
use futures_util::{Stream, StreamExt as _, stream};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use parking_lot::{Mutex, RwLock};
use serve::{ClientMemory, ConnectionId};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use crate::frames::{GRPC, join, respond};
use crate::lanes::{Lane, Lanes, Purpose};
use crate::messages::Messages;
use crate::relay::Relay;

/// The metadata that decide what a member answers.
const KEYS: [&str; 4] = ["token", "authorization", "hasleader", "client-api-version"];
/// Metadata about the connection to the client, which mean nothing on another.
const OF_CONNECTION: [&str; 5] =
    ["grpc-encoding", "grpc-accept-encoding", "content-length", "user-agent", "host"];

/// How long to look for a member that can be reached, from the first failure on.
const REACH_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// On whose behalf a call is made. Only calls with the same identity share an answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Identity([Option<HeaderValue>; KEYS.len()]);

impl Identity {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        // A copy does not keep the other headers of the call in memory.
        Self(
            KEYS.map(|key| headers.get(key).and_then(|value| HeaderValue::from_bytes(value.as_bytes()).ok())),
        )
    }

    pub(crate) fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (key, value) in KEYS.into_iter().zip(&self.0) {
            if let Some(value) = value {
                headers.insert(key, value.clone());
            }
        }
        headers
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().flatten().map(HeaderValue::len).sum()
    }

    /// Whether the client wants its streams to end when the member has lost the leader.
    pub(crate) fn needs_leader(&self) -> bool {
        self.0[2].as_ref().is_some_and(|value| value == "true")
    }
}

/// The client for which the proxy calls a member.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) connection: ConnectionId,
    pub(crate) memory: ClientMemory,
    pub(crate) headers: HeaderMap,
}

impl Caller {
    /// The same client without its deadline, for a call that other clients may share.
    pub(crate) fn shared(&self, identity: &Identity) -> Self {
        Self { connection: self.connection, memory: self.memory.clone(), headers: identity.headers() }
    }
}

/// The members of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Upstream {
    /// Replaced when the members have changed.
    lanes: Arc<RwLock<Arc<Lanes>>>,
    pub(crate) send_bytes_max: usize,
    pub(crate) recv_bytes_max: usize,
}

impl Upstream {
    pub(crate) fn new(client: Client, send_bytes_max: usize, recv_bytes_max: usize) -> Self {
        Self { lanes: Arc::new(RwLock::new(Lanes::new(client))), send_bytes_max, recv_bytes_max }
    }

    pub(crate) fn lanes(&self) -> Arc<Lanes> {
        self.lanes.read().clone()
    }

    /// The proxy's own client of the cluster.
    pub(crate) fn client(&self) -> Client {
        self.lanes().client.clone()
    }

    pub(crate) fn replace(&self, client: Client) {
        *self.lanes.write() = Lanes::new(client);
    }

    /// Borrows a lane for a client.
    pub(crate) async fn lane(&self, caller: &Caller, purpose: Purpose) -> Result<Arc<Lane>, Status> {
        self.lanes().borrow((caller.connection, purpose)).await
    }

    /// Refuses a request that is too large for the members.
    pub(crate) fn check_size(&self, bytes: usize) -> Result<(), Status> {
        let max = self.send_bytes_max;
        if bytes > max {
            let text = format!("trying to send message larger than max ({bytes} vs. {max})");
            return Err(Status::resource_exhausted(text));
        }
        Ok(())
    }

    /// The messages of a member's response.
    pub(crate) fn messages(&self, caller: &Caller, response: Response<Body>) -> Messages {
        Messages::of_member(response.into_body(), self.recv_bytes_max, caller.memory.clone())
    }

    /// Sends a single message to a member, and returns its only response. The response counts as memory of the
    /// caller only while it is received, because other clients may share it.
    pub(crate) async fn unary(
        &self,
        lane: &Arc<Lane>,
        caller: &Caller,
        path: &str,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        self.check_size(message.len())?;
        let mut responses = self.messages(caller, call(lane, caller, path, join([message])).await?);
        let response = responses.next_apart().await?;
        // The status follows the response.
        responses.next().await?;
        response.map(|(response, _)| response).ok_or_else(|| Status::internal("the member sent no response"))
    }
}

/// Sends messages with their prefixes to a member that can be reached, and returns its response.
pub(crate) async fn call(
    lane: &Arc<Lane>,
    caller: &Caller,
    path: &str,
    messages: Bytes,
) -> Result<Response<Body>, Status> {
    let is_learner = |status: &Status| status.message() == api::status::NOT_SUPPORTED_FOR_LEARNER.text();
    let attempt = || send(lane, caller, path, Body::new(Full::new(messages.clone())));
    repeat(attempt, |status| is_unsent(status) || is_learner(status)).await
}

/// Repeats a call while it fails without an effect.
async fn repeat<T, F: Future<Output = Result<T, Status>>>(
    attempt: impl Fn() -> F,
    had_no_effect: impl Fn(&Status) -> bool,
) -> Result<T, Status> {
    let mut first_failure = None;
    loop {
        match attempt().await {
            Err(status)
                if had_no_effect(&status)
                    && first_failure.get_or_insert_with(Instant::now).elapsed() < REACH_TIMEOUT => {}
            answered => return answered,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Like [`call`], but sends the messages as they come.
pub(crate) async fn open(
    lane: &Arc<Lane>,
    caller: &Caller,
    path: &str,
    messages: impl Stream<Item = Bytes> + Send + 'static,
) -> Result<Response<Body>, Status> {
    let frames = messages.map(|data| Ok::<_, Status>(Frame::data(data)));
    // An attempt that finds no connection takes no message.
    let frames = Arc::new(Mutex::new(frames.boxed()));
    let attempt = || {
        let frames = Arc::clone(&frames);
        let frames = stream::poll_fn(move |cx| frames.lock().poll_next_unpin(cx));
        send(lane, caller, path, Body::new(StreamBody::new(frames)))
    };
    repeat(attempt, is_unsent).await
}

async fn send(lane: &Arc<Lane>, caller: &Caller, path: &str, body: Body) -> Result<Response<Body>, Status> {
    let mut request = Request::post(path)
        .version(http::Version::HTTP_2)
        .body(body)
        .map_err(|_| Status::unimplemented(format!("malformed method name: {path:?}")))?;
    let headers = request.headers_mut();
    headers.clone_from(&caller.headers);
    for key in OF_CONNECTION {
        headers.remove(key);
    }
    headers.insert(CONTENT_TYPE, GRPC);
    headers.insert(TE, HeaderValue::from_static("trailers"));
    lane.transport.wait_for_endpoint().await;
    let response = lane.transport.clone().oneshot(request).await?;
    match Status::from_header_map(response.headers()) {
        Some(status) if status.code() == Code::Ok => Ok(respond::<Bytes>(stream::empty())),
        Some(status) => Err(status),
        None if response.status().is_success() => {
            Ok(response.map(|body| Body::new(Relay::new(body, lane.clone(), caller.memory.clone()))))
        }
        None => Err(Status::unavailable(format!("the member responded with status {}", response.status()))),
    }
}

/// Whether no member has seen the call.
fn is_unsent(status: &Status) -> bool {
    let error = status.source().and_then(|error| error.downcast_ref::<client::Error>());
    matches!(error, Some(client::Error::Unreachable { .. }))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use client::ConnectOptions;
    use http_body_util::BodyExt as _;
    use hyper::server::conn::http2;
    use hyper_util::rt::{TokioExecutor, TokioIo};

    use super::*;

    /// Regression: a stream failed if its first attempt found no connection.
    #[tokio::test]
    async fn a_stream_is_opened_again_with_all_its_messages() {
        static HAS_REFUSED: AtomicBool = AtomicBool::new(false);
        let options = ConnectOptions::new(["member:1"]).open_with(|_| async {
            if !HAS_REFUSED.swap(true, Ordering::Relaxed) {
                return Err(std::io::ErrorKind::ConnectionRefused.into());
            }
            let (ours, theirs) = tokio::io::duplex(4096);
            let echo = hyper::service::service_fn(|request: Request<_>| async {
                Ok::<_, Status>(Response::new(request.into_body()))
            });
            tokio::spawn(
                http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(theirs), echo),
            );
            Ok(ours)
        });
        let lane = Lanes::new(Client::connect(options).await.unwrap()).common();
        let caller = Caller {
            connection: ConnectionId::default(),
            memory: ClientMemory::default(),
            headers: HeaderMap::new(),
        };
        let response = open(&lane, &caller, "/a/b", stream::iter([join(["a"]), join(["b"])])).await.unwrap();
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), join(["a", "b"]));
    }
}
