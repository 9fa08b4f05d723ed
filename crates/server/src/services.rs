//! The gRPC services.
//!
//! A table maps each path to its handler. A unary handler takes the encoded request and returns the framed
//! response; a streaming handler returns [`Frames`]. There is no generic codec layer in between: it would
//! take more CPU time, and a response built from stored bytes would have to be decoded first to pass it.
//!
//! Each handler checks the arguments in etcd's order ([`check`]), writes or reads by the [`route`], and encodes
//! the response ([`encode`]).

mod audit;
mod auth;
mod call_log;
mod caller;
mod candidate;
mod certificate_login;
mod check;
mod clients;
mod cluster;
mod election;
pub(crate) mod encode;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
pub(crate) mod health;
mod kv;
mod lease;
mod list;
mod lock;
mod loopback;
mod maintenance;
mod memory;
mod methods;
pub(crate) mod peer_handler;
mod range_stream;
mod reflection;
mod request_summary;
mod route;
mod snapshot;
pub(crate) mod store;
pub(crate) mod token_form;
mod traced;
mod v2;
mod v2_deletes;
mod watch;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use api::Method;
use api::status as texts;
use bytes::Bytes;
use config::Config;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use hyper::body::Incoming;
use prost::Message;
use raftlog::Node;
use tokio::sync::mpsc;

use clients::CountedCall;
use methods::{Audited, Handler, ServedMethod};
use store::activity::Activity;

pub(crate) use self::audit::Via;
pub(crate) use self::certificate_login::CertificateLogin;
pub(crate) use self::methods::reserves_memory;
pub(crate) use self::route::ReadScope;
pub(crate) use self::store::member_survey::survey_members;
pub(crate) use self::v2::{V2Client, expire_directories};

use crate::admission::{Admission, SMALL_BYTES};
use crate::cluster::leaderless::Leaderless;
use crate::cluster::membership::Membership;
use crate::cluster::peer_client::PeerClient;
use crate::cluster::staleness::Staleness;
use crate::grpc::body::UntilStopped;
use crate::grpc::frame::Encoding;
use crate::grpc::{Body, Failure, Framed, Frames, GrpcMetrics, Messages, deadline, header, pieces};
use crate::member::MemberState;
use crate::spans::Tracer;
use crate::standby::Standby;
use crate::transport::Access;
use crate::transport::security::Security;
use crate::watch_hub::SharedLines;

/// The state that all handlers share.
pub(crate) struct GrpcServer {
    pub(crate) config: Arc<Config>,
    pub(crate) member: Arc<MemberState>,
    pub(crate) node: Node,
    pub(crate) peer_client: PeerClient,
    pub(crate) token_form: token_form::TokenForm,
    pub(crate) membership: Arc<Membership>,
    pub(crate) standby: Arc<Standby>,
    pub(crate) limits: Limits,
    /// The metrics of the gRPC calls.
    pub(crate) metrics: Arc<GrpcMetrics>,
    /// What this member did in the last hour.
    pub(crate) activity: Arc<Activity>,
    pub(crate) trends: Arc<store::trends::Trends>,
    /// Any user may start a survey, which takes work on all members. So only a few run at once.
    pub(crate) surveys: tokio::sync::Semaphore,
    /// Held during an [exempt put](route::compaction_key).
    pub(crate) exempt_put: tokio::sync::Mutex<()>,
    pub(crate) security: Security,
    /// The maximum number of connections for each client listener.
    pub(crate) connections_max: usize,
    /// Creates the spans of calls, if tracing is enabled.
    pub(crate) tracer: Option<Tracer>,
    pub(crate) gateway_lines: SharedLines,
    /// The v2 API, if it is served.
    pub(crate) v2: Option<::v2::Service>,
    /// The origins and hosts that plain HTTP requests may have.
    pub(crate) access: Access,
    pub(crate) certificate_login: CertificateLogin,
    /// The memory and threads that clients may use.
    pub(crate) admission: Arc<Admission>,
    /// Becomes true when the member begins to stop.
    pub(crate) stopping: tokio::sync::watch::Receiver<bool>,
    /// Decides about calls that require a leader.
    pub(crate) leaderless: Leaderless,
    /// Ends the watches of a member that is not known to be current.
    pub(crate) staleness: Arc<Staleness>,
    /// Whether gRPC's health service reports this member as serving.
    pub(crate) health: tokio::sync::watch::Sender<bool>,
    /// Closed when the last call has released this struct.
    #[expect(dead_code, reason = "its drop is the signal")]
    pub(crate) alive: mpsc::Sender<()>,
}

/// Limits for client requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The largest gRPC message that is accepted, in bytes.
    pub(crate) receive_bytes: usize,
    pub(crate) request_bytes: usize,
    pub(crate) txn_ops: usize,
    pub(crate) request_timeout: Duration,
    /// Unary calls that take longer are logged.
    pub(crate) slow: Duration,
}

/// The response of a call.
pub(crate) enum GrpcResponse {
    /// A framed message.
    One(Bytes),
    /// A stream of framed messages, or a large message in parts.
    Many(Box<dyn Frames>),
}

impl GrpcServer {
    /// Serves a gRPC call.
    pub(crate) async fn serve(self: Arc<Self>, head: Parts, body: Incoming) -> Response<Body> {
        if let Some(refused) = refusal(&head) {
            return refused;
        }
        let encoding = match Encoding::of(&head.headers).map_err(Failure::from) {
            Ok(encoding) => encoding,
            Err(failure) => {
                let mut refused = failed(&failure);
                refused.headers_mut().insert("grpc-accept-encoding", Encoding::ACCEPTED);
                return refused;
            }
        };
        let connection = ::serve::Origin::of(&head.extensions).connection;
        let mut messages =
            Messages::new(body, encoding, self.limits.receive_bytes, &self.admission, connection);
        match self.call(head.uri.path(), &head, &mut messages).await {
            Ok(GrpcResponse::Many(frames)) => answer(Body::Stream(frames)),
            Ok(GrpcResponse::One(frame))
                if frame.len() >= SMALL_BYTES && reserves_memory(head.uri.path()) =>
            {
                let frames = pieces::leave(&self.admission, connection, frame);
                let is_write = is_write(head.uri.path(), messages.request());
                answer(Body::Stream(Box::new(if is_write { frames.of_write() } else { frames })))
            }
            Ok(GrpcResponse::One(frame)) => answer(Body::Unary(Some(frame))),
            Err(failure) => failed(&failure),
        }
    }

    /// Serves a call from gRPC or from the JSON gateway. The path, the headers and the message frames have gRPC's
    /// format in both cases.
    pub(crate) async fn call(
        self: &Arc<Self>,
        path: &str,
        head: &Parts,
        messages: &mut Messages<'_>,
    ) -> Result<GrpcResponse, Failure> {
        if let Some(context) = self.tracer.as_ref().and_then(|tracer| tracer.call(path, &head.headers)) {
            // The box keeps the future of all other calls small.
            return Box::pin(self.traced(context, path, head, messages)).await;
        }
        self.serve_call(path, head, messages).await
    }

    async fn serve_call(
        self: &Arc<Self>,
        path: &str,
        head: &Parts,
        messages: &mut Messages<'_>,
    ) -> Result<GrpcResponse, Failure> {
        let call = self.metrics.begin(path);
        if let Some(call) = &call {
            messages.count(call.counter());
        }
        // Parse the deadline only if the first poll is pending.
        let given_up = async { deadline::passed(deadline::timeout(&head.headers).unwrap_or_default()).await };
        let counted = CountedCall::begin(self, path, head, messages);
        let answered = tokio::select! {
            biased;
            answered = self.answer(path, head, counted.messages) => answered,
            () = given_up => Err(texts::CONTEXT_DEADLINE_EXCEEDED.into()),
        };
        counted.end(&answered);
        if let Err(failure) = &answered {
            self.member.damage.report(failure);
            if let Some(method) = Method::from_path(path) {
                self.report_failure(&self.caller(head), method, messages.request(), failure);
            }
        }
        let Some(call) = call else { return answered };
        let outcome = match answered {
            Ok(GrpcResponse::Many(frames)) => {
                return Ok(GrpcResponse::Many(call.stream(messages.taken(), frames)));
            }
            Ok(GrpcResponse::One(frame)) => Ok(frame),
            Err(failure) => Err(failure),
        };
        let took = call.end(messages.taken(), &outcome);
        self.log_stats(
            path,
            || self.caller(head),
            took,
            messages.request(),
            outcome.as_ref().map(Bytes::len),
        );
        outcome.map(GrpcResponse::One)
    }

    async fn answer(
        self: &Arc<Self>,
        path: &str,
        head: &Parts,
        messages: &mut Messages<'_>,
    ) -> Result<GrpcResponse, Failure> {
        let wants_leader = head.headers.get(&header::HAS_LEADER).is_some_and(|value| value == "true");
        let method = methods::find(path).filter(|served| self.offers(served.method));
        self.admit(method, &head.headers)?;
        // The caller's deadline runs during the wait for a leader.
        let mut caller = self.caller(head);
        if wants_leader && !self.leaderless.finds_leader().await {
            return Err(texts::NO_LEADER.into());
        }
        let Some(method) = method else { return Err(self.unknown(path)) };
        caller.may_be_standby = route::may_be_standby(method.method, &head.headers);
        self.authorize_method(method.needs, &caller).await?;
        let is_audited = method.audited == Audited::Call;
        match method.handler {
            Handler::Unary(handler) => {
                let request = messages.only().await?;
                let operation = traced::operation(method.method, &request);
                let audited =
                    if is_audited { self.audit_call(&caller, method.method, &request).await } else { None };
                let response = traced::within(operation, handler(self, &caller, request)).await;
                if let Some(mut call) = audited {
                    call.end(response.as_ref());
                }
                response.map(GrpcResponse::One)
            }
            Handler::Pairs(handler) => {
                let request = messages.only().await?;
                let in_parts = messages.is_grpc();
                let operation = traced::operation(method.method, &request);
                traced::within(operation, handler(self, &caller, request, in_parts)).await
            }
            Handler::Stream(handler) => {
                let nothing = Bytes::new();
                let audited =
                    if is_audited { self.audit_call(&caller, method.method, &nothing).await } else { None };
                let frames = handler(self, &caller, messages).await;
                if let Some(mut call) = audited {
                    call.end(frames.as_ref().map(|_| &nothing));
                }
                let frames = frames?;
                let timeout = deadline::timeout(&head.headers).unwrap_or_default();
                Ok(GrpcResponse::Many(self.until_stopped(frames, method.method, wants_leader, timeout)))
            }
        }
    }

    /// Ends the stream when the member stops, the client's deadline passes, or the client requires a leader
    /// and there has been none for too long.
    fn until_stopped(
        self: &Arc<Self>,
        frames: Box<dyn Frames>,
        method: Method,
        wants_leader: bool,
        timeout: Option<Duration>,
    ) -> Box<dyn Frames> {
        let last_words =
            if method == Method::HealthWatch { texts::HEALTH_STREAM_ENDED } else { texts::STOPPED };
        let mut stopping = self.stopping.clone();
        let leaderless = self.leaderless.clone();
        let cut_off = self.standby.cut_off();
        let stopped = async move {
            tokio::select! {
                // An error means that the sender was dropped, because the member has stopped.
                _ = stopping.wait_for(|stop| *stop) => last_words,
                () = leaderless.ends_streams(), if wants_leader => texts::NO_LEADER,
                () = cut_off, if wants_leader => texts::NO_LEADER,
                () = deadline::passed(timeout) => texts::CONTEXT_DEADLINE_EXCEEDED,
            }
        };
        let this = Arc::clone(self);
        Box::new(UntilStopped::new(frames, stopped, move |failure: &Failure| {
            this.member.damage.report(failure);
        }))
    }

    /// Checks that apply to all calls, before the request is read.
    fn admit(&self, method: Option<&ServedMethod>, headers: &HeaderMap) -> Result<(), Failure> {
        // A range may be serializable, so its handler checks whether a learner can serve it.
        self.admit_role(method.is_some_and(|method| method.on_learner))?;
        let version =
            headers.get(&header::CLIENT_API_VERSION).map(|text| std::str::from_utf8(text.as_bytes()));
        let version = version.transpose().map_err(|_| texts::INVALID_CLIENT_API_VERSION)?;
        if let Some(method) = method {
            self.metrics.client_versions.count(version, matches!(method.handler, Handler::Stream(_)));
        }
        Ok(())
    }

    /// Runs a unary call that may wait without a limit, and ends it when the member stops.
    async fn waiting(&self, call: impl Future<Output = Framed> + Send) -> Framed {
        let mut stopping = self.stopping.clone();
        let call = Box::pin(call);
        tokio::select! {
            answer = call => answer,
            // An error means that the sender was dropped, because the member has stopped.
            _ = stopping.wait_for(|stop| *stop) => Err(texts::STOPPED.into()),
        }
    }

    fn offers(&self, method: Method) -> bool {
        !matches!(method, Method::Reflection | Method::ReflectionAlpha) || self.config.enable_grpc_reflection
    }

    fn unknown(&self, path: &str) -> Failure {
        let Some((service, method)) = path.strip_prefix('/').unwrap_or(path).rsplit_once('/') else {
            return Failure::unimplemented(format!("malformed method name: {path:?}"));
        };
        let known = Method::ALL.iter().any(|known| known.names().0 == service && self.offers(*known));
        Failure::unimplemented(if known {
            format!("unknown method {method} for service {service}")
        } else {
            format!("unknown service {service}")
        })
    }
}

/// Whether a unary request may change the store.
fn is_write(path: &str, request: &Bytes) -> bool {
    match Method::from_path(path) {
        Some(Method::Txn) => !state::nested_txn::decode(request).is_ok_and(|txn| check::read_only(&txn)),
        method => method.is_some_and(Method::is_write),
    }
}

fn decode<M: Message + Default>(raw: &Bytes) -> Result<M, Failure> {
    M::decode(raw.clone()).map_err(|error| Failure::undecodable(&error))
}

const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

fn answer(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(http::header::CONTENT_TYPE, GRPC);
    response
}

/// Refuses requests whose headers are invalid, or whose deadline has passed. The order of the checks is the same as
/// in gRPC for Go.
fn refusal(head: &Parts) -> Option<Response<Body>> {
    let (status, failure) = match deadline::timeout(&head.headers) {
        Err(text) => (StatusCode::BAD_REQUEST, Failure::internal(text)),
        Ok(_) if head.method != http::Method::POST => {
            let method = head.method.as_str();
            let text = format!("Received a HEADERS frame with :method {method:?} which should be POST");
            (StatusCode::METHOD_NOT_ALLOWED, Failure::internal(text))
        }
        Ok(Some(timeout)) if timeout.is_zero() => (StatusCode::OK, texts::CONTEXT_DEADLINE_EXCEEDED.into()),
        Ok(_) => return None,
    };
    let mut refused = failed(&failure);
    *refused.status_mut() = status;
    Some(refused)
}

/// The response to a call that failed before its first message: the status is in the headers.
fn failed(failure: &Failure) -> Response<Body> {
    let mut response = answer(Body::Done);
    response.headers_mut().extend(failure.trailers());
    response
}
