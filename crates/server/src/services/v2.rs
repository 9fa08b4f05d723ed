//! Serves the v2 API with the member's own services.
//!
//! The layer makes ordinary gRPC calls, with the permissions of the user of the HTTP request. So they are
//! checked, counted and logged like those of other clients.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use api::etcdserverpb::{LeaseRevokeRequest, LeaseRevokeResponse, WatchCreateRequest, WatchResponse};
use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt as _, unfold};
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request};
use prost::Message;
use v2::{Activity, Keyspace, Member, Peer, Position, Refusal};

use super::caller::Caller;
use super::loopback::LoopbackClient;
use super::{GrpcResponse, GrpcServer};
use crate::grpc::frame::PREFIX_BYTES;
use crate::grpc::{Failure, Frames, Messages, frame};
use crate::net::CommonName;

/// The user that may do everything while authentication is enabled.
const ROOT: &str = "root";
/// How long to wait before expired directories are looked for again, after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A client of the v2 API.
#[derive(Clone)]
pub(crate) struct V2Client {
    server: Arc<GrpcServer>,
    /// What a gRPC call of the same user would begin with.
    head: Arc<Parts>,
}

impl V2Client {
    /// Identifies the user of an HTTP request: by name and password as in etcd's v2 API, by a token, or by
    /// the certificate. A wrong password counts as none.
    pub(crate) async fn identify(server: &Arc<GrpcServer>, request: &Parts) -> Result<Self, Failure> {
        let mut user = request.extensions.get::<CommonName>().cloned();
        let mut token = None;
        if let Some(credentials) =
            request.headers.get(AUTHORIZATION).filter(|_| server.member.users.enabled())
        {
            match v2::basic_credentials(credentials) {
                Some((name, password)) => user = verify(server, &name, &password).await?,
                None => (user, token) = (None, Some(credentials.clone())),
            }
        }
        Ok(Self::new(server, user, token))
    }

    /// The member itself, which may do everything.
    pub(crate) fn root(server: &Arc<GrpcServer>) -> Self {
        Self::new(server, Some(CommonName(ROOT.into())), None)
    }

    fn new(server: &Arc<GrpcServer>, user: Option<CommonName>, token: Option<HeaderValue>) -> Self {
        let (mut head, ()) = Request::new(()).into_parts();
        if let Some(user) = user {
            head.extensions.insert(user);
        }
        head.headers = HeaderMap::from_iter(token.map(|token| (AUTHORIZATION, token)));
        Self { server: Arc::clone(server), head: Arc::new(head) }
    }

    /// Streams lines to the client until the member stops.
    pub(crate) fn stream(&self, lines: BoxStream<'static, Bytes>) -> Box<dyn Frames> {
        self.server.until_stopped(Box::new(ResponseLines(lines)), "v2", false, None)
    }
}

/// Deletes directories of the v2 API whose time to live has ended, until the member stops.
pub(crate) async fn expire_directories(server: Arc<GrpcServer>) {
    let Some(service) = &server.v2 else { return };
    let (mut stopping, member) = (server.stopping.clone(), V2Client::root(&server));
    let expiring = async {
        loop {
            if let Err(refusal) = service.expire_directories(&member).await {
                tracing::warn!(%refusal, "cannot delete expired directories of the v2 API; trying again");
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    tokio::select! {
        // An error means that the sender was dropped, because the member has stopped.
        _ = stopping.wait_for(|stop| *stop) => {}
        () = expiring => {}
    }
}

async fn verify(server: &GrpcServer, name: &str, password: &str) -> Result<Option<CommonName>, Failure> {
    let rules = Arc::clone(&server.member.users.rules());
    let stored = rules.user(name).filter(|user| !user.no_password()).map(::auth::User::password_hash);
    Ok(server.member.authenticator.verify(name, stored, password).await?.then(|| CommonName(name.into())))
}

impl Keyspace for V2Client {
    async fn call<Q: Message + 'static, R: Message + Default>(
        &self,
        method: &'static str,
        request: Q,
    ) -> Result<R, Refusal> {
        let mut request = Messages::made(
            Box::new(One(Some(frame::message(&request)))),
            self.server.limits.receive_bytes,
            &self.server.partial_memory,
        );
        // The box keeps the futures of the layer small.
        let call = Box::pin(self.server.call(method, &self.head, &mut request));
        match call.await.map_err(refusal)? {
            GrpcResponse::One(frame) => R::decode(frame.slice(PREFIX_BYTES..))
                .map_err(|error| refusal(Failure::internal(error.to_string()))),
            GrpcResponse::Many(_) => Err(refusal(Failure::internal("the method is not unary"))),
        }
    }

    fn revoke(&self, lease: i64) {
        let member = self.clone();
        tokio::spawn(async move {
            let request = LeaseRevokeRequest { id: lease };
            let revoked = member.call::<_, LeaseRevokeResponse>("/etcdserverpb.Lease/LeaseRevoke", request);
            if let Err(refusal) = revoked.await {
                tracing::debug!(lease, %refusal, "cannot revoke a lease without keys; it ends with its time");
            }
        });
    }
}

impl Member for V2Client {
    async fn watch(
        &self,
        key: Bytes,
        range_end: Bytes,
        from: i64,
    ) -> Result<BoxStream<'static, WatchResponse>, Refusal> {
        let caller = Caller::of(&self.head, &self.server.member.clock);
        let permitted = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
        super::watch::may_watch(&self.server, &caller, &permitted).await.map_err(refusal)?;
        let (key, range_end) = v2::keys();
        let request = WatchCreateRequest { key, range_end, start_revision: from, prev_kv: true, ..permitted };
        let events = LoopbackClient::new(&self.server, &caller).watch_permitted(request);
        // An error means that the member is stopping.
        let responses = unfold(events, async |mut events| Some((events.response().await.ok()?, events)));
        Ok(responses.boxed())
    }

    fn with_all_permissions(&self) -> Self {
        Self::root(&self.server)
    }

    fn certificate_user(&self) -> Option<String> {
        self.head.extensions.get::<CommonName>().map(|name| name.0.to_string())
    }

    async fn hash(&self, password: &str) -> Result<String, Refusal> {
        self.server.member.authenticator.hash(password).await.map_err(refusal)
    }

    async fn verify(&self, user: &str, hash: Option<&str>, password: &str) -> Result<bool, Refusal> {
        self.server
            .member
            .authenticator
            .verify(user, hash.map(str::as_bytes), password)
            .await
            .map_err(refusal)
    }

    fn position(&self) -> Position {
        let (member, raft) = (&self.server.member, self.server.node.status());
        let header = member.header(0);
        Position {
            cluster: header.cluster_id,
            member: header.member_id,
            leader: raft.leader.unwrap_or(0),
            index: member.applied.index(),
            term: raft.term,
        }
    }

    fn activity(&self) -> Activity {
        let peers = self.server.node.metrics().peers.into_iter().map(|(id, peer)| {
            let raftlog::Histogram { bounds, counts, sum } = peer.round_trips;
            Peer { id, failures: peer.failures, bounds, counts, sum }
        });
        Activity { uptime: self.server.member.clock.now(), peers: peers.collect() }
    }
}

fn refusal(failure: Failure) -> Refusal {
    Refusal { code: failure.code, text: failure.text.into_owned() }
}

/// A call's only message.
struct One(Option<Bytes>);

impl Frames for One {
    fn poll_frames(&mut self, _: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        Poll::Ready(self.0.take().map(Ok))
    }
}

/// The lines of a plain HTTP response.
struct ResponseLines(BoxStream<'static, Bytes>);

impl Frames for ResponseLines {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        self.0.poll_next_unpin(cx).map(|line| line.map(Ok))
    }
}
