//! A channel to a service: distributes calls over its registered addresses.
//!
//! Calls use the addresses in turn. An address that refuses connections or breaks them is skipped for a
//! while, as a server that has crashed stays registered until its lease ends. A call that was never sent goes
//! to the next address; any other failure is the caller's, since the server may have seen the call.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use http_body::Frame;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Bytes, Service, StdError, http};
use tower::ServiceExt as _;

use super::Endpoints;
use crate::ConnectOptions;
use crate::channel::{Connection, Pool};
use crate::error::never_sent;
use crate::retry::Backoff;
use crate::task::AbortOnDrop;

/// A channel to a service, created by [`Service::channel`](super::Service::channel). Pass it to the client
/// that tonic generates. Cloning is cheap; clones share the connections.
///
/// The channel sends requests round-robin to the registered addresses, and skips those that do not accept connections.
/// It never retries a request that it has sent. With no address, a request fails with `Unavailable` after 5 seconds.
#[derive(Clone)]
pub struct Channel {
    name: Arc<str>,
    /// The connections to the registered addresses.
    pool: watch::Receiver<Arc<Pool>>,
    ready_timeout: Option<Duration>,
    _following: Arc<AbortOnDrop>,
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Channel").field("service", &self.name).finish_non_exhaustive()
    }
}

impl Channel {
    pub(super) fn new(name: String, endpoints: Endpoints, options: ConnectOptions) -> Self {
        let ready_timeout = options.ready_timeout;
        let mut connections = Connections { options, by_address: BTreeMap::new() };
        let (sender, pool) = watch::channel(connections.update(&endpoints));
        let following = tokio::spawn(follow(endpoints, connections, sender));
        Self { name: name.into(), pool, ready_timeout, _following: Arc::new(AbortOnDrop::new(&following)) }
    }

    async fn send(mut self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let (head, mut body) = request.into_parts();
        let begun = Instant::now();
        let mut backoff = Backoff::new();
        loop {
            let pool = self.pool.borrow_and_update().clone();
            if pool.is_empty() {
                self.wait_for_address(begun).await?;
                continue;
            }
            let connection = pool.pick();
            let unsent = Unsent::new(body);
            let request = http::Request::from_parts(head.clone(), Body::new(unsent.body()));
            let failure = match connection.channel().oneshot(request).await {
                Ok(response) => {
                    connection.mark_up();
                    return Ok(response);
                }
                Err(error) => connection.failed(Status::from_error(error.into())),
            };
            body = match unsent.take_back() {
                Some(body) if never_sent(&failure) || net::is_unsent(&failure) => body,
                _ => return Err(failure),
            };
            if pool.all_down() {
                if self.ready_timeout.is_some_and(|limit| begun.elapsed() >= limit) || pool.all_refused() {
                    return Err(failure);
                }
                backoff.pause().await;
            }
        }
    }

    async fn wait_for_address(&mut self, begun: Instant) -> Result<(), Status> {
        let none = || Status::unavailable(format!("service {:?} has no registered address", self.name));
        let changed = self.pool.changed();
        let changed = match self.ready_timeout {
            Some(limit) => tokio::time::timeout_at(begun + limit, changed).await.map_err(|_| none())?,
            None => changed.await,
        };
        changed.map_err(|_| Status::unavailable("the client's runtime has shut down"))
    }
}

impl Service<http::Request<Body>> for Channel {
    type Response = http::Response<Body>;
    type Error = StdError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, StdError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let channel = self.clone();
        Box::pin(async move { Ok(channel.send(request).await?) })
    }
}

/// The connections to the registered addresses, which last as long as these.
struct Connections {
    options: ConnectOptions,
    by_address: BTreeMap<String, Arc<Connection>>,
}

impl Connections {
    fn update(&mut self, endpoints: &Endpoints) -> Arc<Pool> {
        let mut before = std::mem::take(&mut self.by_address);
        for endpoint in endpoints.list() {
            let connection = match before.remove(&endpoint.address) {
                Some(connection) => Ok(connection),
                None => Connection::to(&endpoint.address, &self.options).map(Arc::new),
            };
            // An invalid address is not for this channel.
            if let Ok(connection) = connection {
                self.by_address.insert(endpoint.address, connection);
            }
        }
        Arc::new(Pool::of(self.by_address.values().cloned().collect()))
    }
}

/// Updates the connections with each change. While the cluster cannot be reached, the last known ones are
/// used.
async fn follow(mut endpoints: Endpoints, mut connections: Connections, pool: watch::Sender<Arc<Pool>>) {
    let mut backoff = Backoff::new();
    loop {
        match endpoints.changed().await {
            Ok(()) => {
                backoff = Backoff::new();
                pool.send_replace(connections.update(&endpoints));
            }
            Err(_) => backoff.pause().await,
        }
    }
}

/// The body of a request, which can be taken back unless the connection has begun to read it.
struct Unsent(Arc<Mutex<Option<Body>>>);

impl Unsent {
    fn new(body: Body) -> Self {
        Self(Arc::new(Mutex::new(Some(body))))
    }

    fn body(&self) -> Lent {
        Lent { unsent: Self(self.0.clone()), body: None }
    }

    fn take_back(&self) -> Option<Body> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// What the connection reads.
struct Lent {
    unsent: Unsent,
    /// The body from the first read on.
    body: Option<Body>,
}

impl http_body::Body for Lent {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.body.is_none() {
            self.body = self.unsent.take_back();
        }
        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(cx),
            None => Poll::Ready(None),
        }
    }
}
