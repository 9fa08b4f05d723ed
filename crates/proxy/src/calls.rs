//! Answers the gRPC calls of clients.
//!
//! Most calls are passed on as they are, with the client's metadata, so a member judges each by its own user.
//! Watches, lease renewals and serializable ranges are shared between clients that ask the same as the same
//! user.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use api::Method;
use api::etcdserverpb::{RangeRequest, ResponseHeader};
use bytes::Bytes;
use client::Namespace;
use futures_util::{StreamExt as _, stream};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use prost::Message as _;
use serve::{ClientMemory, Origin};
use tonic::Status;
use tonic::body::Body;

use crate::frames::{join, respond};
use crate::lanes::Purpose;
use crate::members::Members;
use crate::messages::{COUNTED_MAX, Messages, lacked_memory};
use crate::renewals::Renewals;
use crate::shared::{QUESTION_BYTES_MAX, Shared};
use crate::upstream::{self, Caller, Identity, Upstream};
use crate::watch::{self, Hub};

const RANGE: &str = Method::Range.path();
/// The largest request, as in etcd's proxy, unless `--max-send-bytes` is larger.
const REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The largest response that a member sends.
const RESPONSE_BYTES_MAX: usize = (1 << 31) - 1;

/// Answers the calls of all clients.
pub(crate) struct Calls {
    pub(crate) upstream: Upstream,
    pub(crate) namespace: Namespace,
    pub(crate) hub: Arc<Hub>,
    pub(crate) members: Members,
    /// Whether serializable ranges must not go back in time (`--experimental-serializable-ordering`).
    pub(crate) is_ordered: bool,
    /// Whether each call is logged (`--experimental-enable-grpc-logging`).
    pub(crate) is_logged: bool,
    pub(crate) ranges: Shared<(Identity, u64, Vec<u8>)>,
    pub(crate) renewals: Arc<Renewals>,
    /// Counts calls that may have changed something. Answers from before are not used again, so that a client
    /// reads what it has written.
    pub(crate) changes: AtomicU64,
    /// The highest revision of any range.
    pub(crate) revision: AtomicI64,
    pub(crate) cache_hits: AtomicU64,
    pub(crate) cache_misses: AtomicU64,
}

impl Calls {
    /// Answers a gRPC call.
    pub(crate) async fn answer(self: Arc<Self>, request: Request<Body>) -> Response<Body> {
        self.route(request).await.unwrap_or_else(Status::into_http)
    }

    async fn route(self: Arc<Self>, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (head, body) = request.into_parts();
        let path = head.uri.path();
        if self.is_logged {
            tracing::info!(method = path, "gRPC call");
        }
        let connection = Origin::of(&head.extensions).connection;
        let memory = ClientMemory::of(&head.extensions);
        let limit = self.upstream.send_bytes_max.max(REQUEST_BYTES_MAX);
        let mut requests = Messages::of_client(&head.headers, body, limit, memory.clone())?;
        let caller = Caller { connection, memory, headers: head.headers };
        match Method::from_path(path) {
            Some(Method::Watch) => Ok(watch::serve(&self.hub, &caller, requests.read_ahead())),
            Some(Method::LeaseKeepAlive) => Ok(self.renewals.clone().serve(&caller, requests.read_ahead())),
            // The only other method that takes several requests.
            Some(Method::Reflection | Method::ReflectionAlpha) => {
                let lane = self.upstream.lane(&caller, Purpose::Streams).await?;
                let requests = requests.into_stream().filter_map(async |request| Some(join([request.ok()?])));
                upstream::open(&lane, &caller, path, requests).await
            }
            _ => {
                let request = requests.next().await?;
                self.call(&caller, path, request.ok_or_else(|| Status::internal("missing request message"))?)
                    .await
            }
        }
    }

    /// Answers a call with a single request.
    async fn call(
        self: Arc<Self>,
        caller: &Caller,
        path: &str,
        request: Bytes,
    ) -> Result<Response<Body>, Status> {
        if path == RANGE {
            return self.range(caller, request).await;
        }
        if path == Method::MemberList.path()
            && let Some(members) = self.members.list()
        {
            return Ok(single(members.encode_to_vec().into()));
        }
        let answered = self.forward(caller, path, request).await;
        self.changes.fetch_add(1, Ordering::Relaxed);
        // The effect of a call is sure when its response has arrived.
        Ok(answered?.map(|body| {
            Body::new(body.map_frame(move |frame| {
                self.changes.fetch_add(1, Ordering::Relaxed);
                frame
            }))
        }))
    }

    /// Passes a request to a member, and its responses to the client as they come. A whole response is in
    /// memory only if the proxy must translate or measure it.
    async fn forward(&self, caller: &Caller, path: &str, request: Bytes) -> Result<Response<Body>, Status> {
        let translated = self.namespace.request(path, request.clone())?;
        self.upstream.check_size(translated.len())?;
        let message = join([translated]);
        drop(request);
        let message = caller.memory.reserve(message.len()).hold(message);
        let is_long_lived = Method::from_path(path).is_some_and(Method::is_long_lived);
        let purpose = if is_long_lived { Purpose::Streams } else { Purpose::Calls };
        let lane = self.upstream.lane(caller, purpose).await?;
        let response = upstream::call(&lane, caller, path, message).await?;
        if self.namespace.is_empty() && self.upstream.recv_bytes_max >= RESPONSE_BYTES_MAX {
            return Ok(response);
        }
        let namespace = self.namespace.clone();
        let memory = caller.memory.clone();
        let path = path.to_owned();
        let responses = self.upstream.messages(caller, response).into_stream();
        Ok(respond(responses.map(move |response| translate(&namespace, &memory, &path, response?))))
    }

    /// Reads a range. Clients that may be told something older share answers for a moment.
    async fn range(&self, caller: &Caller, request: Bytes) -> Result<Response<Body>, Status> {
        let mut range: RangeRequest = api::decode(request.clone())?;
        let shared = if range.serializable { self.shared_range(caller, &request).await? } else { None };
        if !self.is_ordered {
            drop(range);
            return match shared {
                Some(response) => Ok(single(response)),
                None => self.forward(caller, RANGE, request).await,
            };
        }
        let response = match shared.filter(|shared| revision(shared) >= self.revision.load(Ordering::Relaxed))
        {
            Some(response) => response,
            // The member may be behind: a linearizable read waits for it.
            None => {
                range.serializable = false;
                counted(&caller.memory, self.read(caller.clone(), range.encode_to_vec().into()).await?)
            }
        };
        self.revision.fetch_max(revision(&response), Ordering::Relaxed);
        Ok(single(response))
    }

    /// The response to a serializable range; `None` if the request or the response is too large to share. Each client
    /// counts the whole response for itself, because it may be the last to read it.
    async fn shared_range(&self, caller: &Caller, request: &Bytes) -> Result<Option<Bytes>, Status> {
        let identity = Identity::of(&caller.headers);
        if identity.bytes() + request.len() > QUESTION_BYTES_MAX {
            return Ok(None);
        }
        let call = self.read(caller.shared(&identity), request.clone());
        let key = (identity, self.changes.load(Ordering::Relaxed), request.to_vec());
        let (response, is_shared) = self.ranges.get(key, call).await;
        let counter = if is_shared { &self.cache_hits } else { &self.cache_misses };
        counter.fetch_add(1, Ordering::Relaxed);
        match response {
            Err(status) if lacked_memory(&status) => Ok(None),
            response => {
                let response = response?;
                let mut reservation = caller.memory.reserve(0);
                let has_room = reservation.try_grow(response.len().min(COUNTED_MAX));
                Ok(has_room.then(|| reservation.hold(response)))
            }
        }
    }

    /// Reads a whole response, however fast the client reads. The result is not counted yet.
    fn read(&self, caller: Caller, request: Bytes) -> impl Future<Output = Result<Bytes, Status>> + use<> {
        let upstream = self.upstream.clone();
        let namespace = self.namespace.clone();
        async move {
            let lane = upstream.lane(&caller, Purpose::Shared).await?;
            let response = upstream.unary(&lane, &caller, RANGE, namespace.request(RANGE, request)?).await?;
            namespace.response(RANGE, response)
        }
    }
}

/// Translates a response, and counts the result instead of the original.
fn translate(
    namespace: &Namespace,
    memory: &ClientMemory,
    path: &str,
    response: Bytes,
) -> Result<Bytes, Status> {
    if namespace.is_empty() {
        return Ok(response);
    }
    Ok(counted(memory, namespace.response(path, response)?))
}

/// Counts a response as memory of a client until it is dropped.
fn counted(memory: &ClientMemory, response: Bytes) -> Bytes {
    memory.reserve(response.len().min(COUNTED_MAX)).hold(response)
}

fn single(response: Bytes) -> Response<Body> {
    respond(stream::iter([Ok(response)]))
}

/// The header that every response of etcd begins with.
#[derive(Clone, PartialEq, prost::Message)]
struct Headed {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

/// The revision in the header of a response; zero without one.
fn revision(response: &Bytes) -> i64 {
    Headed::decode(response.clone()).ok().and_then(|headed| headed.header).map_or(0, |header| header.revision)
}

#[cfg(test)]
mod tests {
    use client::{Client, ConnectOptions};
    use hyper::server::conn::http2;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use serve::{ConnectionId, MemoryLimit};
    use tokio::net::TcpListener;

    use super::*;

    const MIB: usize = 1024 * 1024;

    /// A proxy whose member responds to each call with 1 MiB.
    async fn proxy() -> Calls {
        let member = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = ConnectOptions::new([member.local_addr().unwrap().to_string()]);
        tokio::spawn(async move {
            while let Ok((socket, _)) = member.accept().await {
                let service = hyper::service::service_fn(|request: Request<hyper::body::Incoming>| async {
                    request.into_body().collect().await.map(|_| single(vec![0; MIB].into()))
                });
                let builder = http2::Builder::new(TokioExecutor::new());
                tokio::spawn(builder.serve_connection(TokioIo::new(socket), service));
            }
        });
        let upstream = Upstream::new(Client::connect(options).await.unwrap(), usize::MAX, usize::MAX);
        Calls {
            hub: Arc::new(Hub::new(upstream.clone(), Namespace::default())),
            renewals: Arc::new(Renewals::new(upstream.clone())),
            upstream,
            namespace: Namespace::default(),
            members: Members::new(String::new(), None),
            is_ordered: false,
            is_logged: false,
            ranges: Shared::cache(),
            changes: AtomicU64::default(),
            revision: AtomicI64::default(),
            cache_hits: AtomicU64::default(),
            cache_misses: AtomicU64::default(),
        }
    }

    /// Regression: a shared response counted for the client that had asked first, until the last client had read it.
    #[tokio::test]
    async fn a_shared_response_counts_for_each_client_until_that_client_has_it() {
        let calls = proxy().await;
        let request = Bytes::new();
        let [first, paused, full] = [1, 2, 3].map(|id| Caller {
            connection: ConnectionId::new(id),
            memory: ClientMemory::new(MemoryLimit::default()),
            headers: http::HeaderMap::new(),
        });
        let _unread = full.memory.reserve(219 * MIB);
        let get = async |caller| calls.shared_range(caller, &request).await.unwrap();
        let (read, unread, unshared) = tokio::join!(biased; get(&first), get(&paused), get(&full));
        assert_eq!(calls.cache_misses.load(Ordering::Relaxed), 1);
        assert!(unshared.is_none(), "a client without memory reads on its own");
        assert_eq!((first.memory.bytes(), paused.memory.bytes()), (MIB, MIB));
        drop(read);
        assert_eq!((first.memory.bytes(), paused.memory.bytes()), (0, MIB));
        drop(unread);
        assert_eq!(paused.memory.bytes(), 0);
    }
}
