//! Serves the v2 API with the member's own services.
//!
//! The layer makes ordinary gRPC calls, with the permissions of the user of the HTTP request. So they are
//! checked, counted and logged like the calls of other clients, and take the turns of the request's connection.
//!
//! A request has at most one share of the memory for responses, which goes on to its response. Its calls reserve
//! nothing while it has that share, and their responses are copied. So no request waits for memory while it holds
//! any.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ::serve::Origin;
use api::etcdserverpb::{
    LeaseRevokeRequest, LeaseRevokeResponse, RangeRequest, WatchCreateRequest, WatchResponse,
};
use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use api::status;
use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt as _, unfold};
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request};
use mvcc::ChangeKind;
use parking_lot::Mutex;
use prost::Message;
use v2::{Activity, Keyspace, Member, Peer, Position, Refusal};

use super::audit::{V2Login, Via};
use super::loopback::LoopbackClient;
use super::{GrpcResponse, GrpcServer};
use crate::admission::{Prepaid, SMALL_BYTES, Share};
use crate::grpc::frame::PREFIX_BYTES;
use crate::grpc::{Failure, Frames, Messages, frame, pieces};
use crate::transport::CommonName;
use crate::watch_hub::WatchUser;

/// The user that may do everything while authentication is enabled.
const ROOT: &str = "root";
/// How long to wait before the watch of the v2 keys is opened again, after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The pauses before a revocation is repeated that an overloaded member has refused.
const REVOKE_BACKOFF: [Duration; 3] =
    [Duration::from_millis(50), Duration::from_millis(250), Duration::from_secs(1)];
/// A waiter reads the history in parts of at most this many revisions and bytes.
const HISTORY_PART: (usize, usize) = (256, 256 * 1024);

/// A request of the v2 API, with its user.
#[derive(Clone)]
pub(crate) struct V2Client {
    server: Arc<GrpcServer>,
    /// What a gRPC call of the same user would begin with.
    head: Arc<Parts>,
    login: Arc<V2Login>,
    /// The memory for the next response.
    share: Arc<Mutex<Share>>,
}

impl V2Client {
    /// Identifies the user of an HTTP request: by name and password as in etcd's v2 API, by a token, or by
    /// the certificate. A wrong password counts as none.
    pub(crate) async fn identify(server: &Arc<GrpcServer>, request: &Parts) -> Result<Self, Failure> {
        // A browser also presents its certificate for a form on a foreign page.
        let site = request.headers.get("sec-fetch-site");
        let is_lent = site.is_some_and(|site| site == "cross-site" || site == "same-site");
        let mut user =
            server.certificate_user(&request.extensions).filter(|_| !is_lent).cloned().map(CommonName);
        let certificate = server.certificate_name(&request.extensions).cloned();
        let login = Arc::new(V2Login { certificate, ..V2Login::default() });
        let mut token = None;
        if let Some(credentials) =
            request.headers.get(AUTHORIZATION).filter(|_| server.member.users.enabled())
        {
            match v2::basic_credentials(credentials) {
                Some((name, password)) => {
                    user = verify(server, request, &name, &password).await?;
                    if user.is_none() {
                        count_failed_login(server, request, &name);
                    }
                }
                None => {
                    user = None;
                    token = Some(credentials.clone());
                }
            }
        }
        let client = Self::new(server, Origin::of(&request.extensions), login, user, token);
        if server.member.audit.get().is_some()
            && let Ok((Some(identity), _)) = server.identity(&server.caller(&client.head)).await
        {
            client.login.set_user(&identity.username);
        }
        Ok(client)
    }

    /// Records that the request with this method and path lacked credentials.
    pub(crate) fn audit_refusal(&self, method: &http::Method, path: &str) {
        self.server.audit_refusal(&self.head, (method, path), "insufficient credentials");
    }

    /// The member itself, which may do everything.
    fn root(server: &Arc<GrpcServer>, origin: Origin, login: Arc<V2Login>) -> Self {
        Self::new(server, origin, login, Some(CommonName(ROOT.into())), None)
    }

    fn new(
        server: &Arc<GrpcServer>,
        origin: Origin,
        login: Arc<V2Login>,
        user: Option<CommonName>,
        token: Option<HeaderValue>,
    ) -> Self {
        let (mut head, ()) = Request::new(()).into_parts();
        head.extensions.insert(origin);
        head.extensions.insert(Via::V2(Arc::clone(&login)));
        if let Some(user) = user {
            head.extensions.insert(user);
        }
        head.headers = HeaderMap::from_iter(token.map(|token| (AUTHORIZATION, token)));
        Self { server: Arc::clone(server), head: Arc::new(head), login, share: Arc::default() }
    }

    fn origin(&self) -> Origin {
        Origin::of(&self.head.extensions)
    }

    /// Counts a response until it is dropped, with the share of the request if that suffices.
    pub(crate) fn hold(&self, response: Bytes) -> Bytes {
        let share = std::mem::take(&mut *self.share.lock());
        if response.len() < SMALL_BYTES {
            response
        } else if share.allows(response.len()) {
            share.hold(response)
        } else {
            // The layer reserves nothing for lists of users, roles and members.
            self.server.admission.charge(self.origin().connection, response)
        }
    }

    /// Streams lines to the client until the member stops or is cut off. A task reads the lines, so that a paused client
    /// leaves no call half done.
    pub(crate) fn stream(&self, lines: BoxStream<'static, Bytes>) -> Box<dyn Frames> {
        let this = self.clone();
        let mut lines = lines.take_until(Box::pin(self.server.staleness.timed_out()));
        let frames = pieces::spawn(&self.server.admission, self.origin().connection, |client| async move {
            while let Some(line) = lines.next().await {
                let line = this.hold(line);
                if line.len() < SMALL_BYTES {
                    client.send_whole(line).await?;
                } else {
                    Box::pin(client.send(line)).await?;
                }
            }
            Ok(())
        });
        self.server.until_stopped(Box::new(frames), api::Method::Watch, false, None)
    }

    /// The response to a request that failed before the layer got it.
    pub(crate) fn refuse(failure: Failure) -> http::Response<Bytes> {
        v2::Service::refuse(refusal(failure))
    }
}

/// Deletes directories of the v2 API whose time to live has ended, and wakes waiters, until the member stops.
pub(crate) async fn expire_directories(server: Arc<GrpcServer>) {
    let Some(service) = &server.v2 else { return };
    let mut stopping = server.stopping.clone();
    let member = V2Client::root(&server, Origin::default(), Arc::default());
    let expiring = async {
        loop {
            if let Err(refusal) = service.expire_directories(&member).await {
                tracing::warn!(%refusal, "cannot watch the keys of the v2 API; trying again");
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

async fn verify(
    server: &GrpcServer,
    head: &Parts,
    name: &str,
    password: &str,
) -> Result<Option<CommonName>, Failure> {
    let rules = Arc::clone(&server.member.users.rules());
    let stored = rules.user(name).filter(|user| !user.no_password()).map(::auth::User::password_hash);
    let connection = Origin::of(&head.extensions).connection;
    let is_right = server.member.authenticator.verify(connection, name, stored, password).await?;
    Ok(is_right.then(|| CommonName(name.into())))
}

fn count_failed_login(server: &GrpcServer, head: &Parts, name: &str) {
    let caller = server.caller(head);
    let failure = status::AUTH_FAILED.into();
    server.member.refusals.failed_login(name, caller.address);
    super::clients::count_message(server, &caller, api::Method::Authenticate, (b"", b""), Some(&failure));
}

/// Reads a part of the history. Returns the changes of v2 keys, and the revision of the next part.
fn read_history(reader: &mvcc::Reader, from: i64) -> Result<(Vec<Event>, i64), Failure> {
    let current = reader.revision();
    let part = crate::maintenance::v2_compaction::history(reader, from, HISTORY_PART)?;
    let next = part.last().map_or(current, |request| request.main) + 1;
    let changes = part.into_iter().flat_map(|request| request.changes);
    let events = changes.filter(|change| change.key.starts_with(v2::PREFIX.as_bytes())).map(|change| {
        let kind = if change.kind == ChangeKind::Put { EventType::Put } else { EventType::Delete };
        let kv = KeyValue::decode(change.kv).map_err(|error| Failure::internal(error.to_string()))?;
        Ok(Event { r#type: kind.into(), kv: Some(kv), prev_kv: None })
    });
    Ok((events.collect::<Result<_, Failure>>()?, next))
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
            &self.server.admission,
            self.origin().connection,
        );
        // An empty share allows small responses only. A real one allows more, even if the limit is tiny.
        let prepaid = self.has_memory(SMALL_BYTES + 1).then(|| {
            let mut head = Box::new(Parts::clone(&self.head));
            head.extensions.insert(Prepaid);
            head
        });
        // The box keeps the futures of the layer small.
        let call = Box::pin(self.server.call(method, prepaid.as_deref().unwrap_or(&self.head), &mut request));
        match call.await.map_err(refusal)? {
            // The fields share one copy, so they do not keep the frame and its share.
            GrpcResponse::One(frame) => R::decode(Bytes::copy_from_slice(&frame[PREFIX_BYTES..]))
                .map_err(|error| refusal(Failure::internal(error.to_string()))),
            GrpcResponse::Many(_) => Err(refusal(Failure::internal("the method is not unary"))),
        }
    }

    fn revoke(&self, lease: i64) {
        // The layer also calls this when a request is dropped, which may happen after the runtime has ended.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let member = Self { share: Arc::default(), ..self.clone() };
        runtime.spawn(async move {
            let request = LeaseRevokeRequest { id: lease };
            let mut pauses = REVOKE_BACKOFF.into_iter();
            while let Err(refusal) =
                member.call::<_, LeaseRevokeResponse>(api::Method::LeaseRevoke.path(), request).await
            {
                let is_overloaded = refusal.text == status::REQUEST_TOO_MANY_REQUESTS.text();
                let Some(pause) = pauses.next().filter(|_| is_overloaded) else {
                    tracing::debug!(lease, %refusal, "cannot revoke a lease without keys; it ends with its time");
                    return;
                };
                tokio::time::sleep(pause).await;
            }
        });
    }

    fn weigh(&self, range: &RangeRequest) -> usize {
        usize::try_from(self.server.member.reader.weigh(&state::range_options(range))).unwrap_or(usize::MAX)
    }

    fn has_memory(&self, bytes: usize) -> bool {
        self.share.lock().allows(bytes)
    }

    async fn reserve_memory(&self, bytes: usize) {
        *self.share.lock() = Share::default();
        let share = self.server.admission.reserve(self.origin().connection, bytes).await;
        *self.share.lock() = share;
    }
}

impl Member for V2Client {
    async fn watch(
        &self,
        key: Bytes,
        range_end: Bytes,
        from: i64,
    ) -> Result<BoxStream<'static, WatchResponse>, Refusal> {
        let caller = self.server.caller(&self.head);
        let request = WatchCreateRequest { key, range_end, start_revision: from, ..Default::default() };
        let user = super::watch::may_watch(&self.server, &caller, &request).await.map_err(refusal)?;
        let events = LoopbackClient::new(&self.server, &caller).watch_permitted(request, user);
        // An error means that the member is stopping.
        let responses = unfold(events, async |mut events| Some((events.response().await.ok()?, events)));
        Ok(responses.boxed())
    }

    async fn history(&self, from: i64) -> Result<(Vec<Event>, i64), Refusal> {
        let reader = self.server.member.reader.clone();
        let reading =
            self.server.admission.compute(self.origin().connection, move || read_history(&reader, from));
        let read = reading.await.unwrap_or_else(|stopped| Err(stopped.into()));
        read.inspect_err(|failure| self.server.member.damage.report(failure)).map_err(refusal)
    }

    fn with_all_permissions(&self) -> Self {
        Self {
            share: Arc::clone(&self.share),
            ..Self::root(&self.server, self.origin(), Arc::clone(&self.login))
        }
    }

    async fn user(&self) -> Result<Option<Arc<str>>, Refusal> {
        let caller = self.server.caller(&self.head);
        let (identity, _) = self.server.identity(&caller).await.map_err(refusal)?;
        Ok(identity.map(|identity| identity.username).or_else(|| caller.unauthenticated().name))
    }

    fn permits(&self, user: Option<&Arc<str>>, (key, range_end): &(Bytes, Bytes)) -> bool {
        let user = WatchUser { name: user.cloned(), ..WatchUser::default() };
        user.may_read(&self.server.member.users.rules(), key, range_end)
    }

    fn rule_changes(&self) -> tokio::sync::watch::Receiver<()> {
        self.server.member.watches.rule_changes()
    }

    fn certificate_user(&self) -> Option<String> {
        self.head.extensions.get::<CommonName>().map(|name| name.0.to_string())
    }

    async fn hash(&self, password: &str) -> Result<String, Refusal> {
        self.server.member.authenticator.hash(self.origin().connection, password).await.map_err(refusal)
    }

    async fn verify(&self, user: &str, hash: Option<&str>, password: &str) -> Result<bool, Refusal> {
        let member = &self.server.member;
        let connection = self.origin().connection;
        let is_right = member.authenticator.verify(connection, user, hash.map(str::as_bytes), password).await;
        // A password that is wrong for the v3 API, too, is counted already.
        if matches!(is_right, Ok(false)) && (!member.users.enabled() || self.certificate_user().is_some()) {
            count_failed_login(&self.server, &self.head, user);
        }
        if matches!(is_right, Ok(true)) {
            self.login.set_user(user);
        }
        is_right.map_err(refusal)
    }

    fn request_timeout(&self) -> Duration {
        self.server.limits.request_timeout
    }

    fn position(&self) -> Position {
        let member = &self.server.member;
        let raft = self.server.node.status();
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
