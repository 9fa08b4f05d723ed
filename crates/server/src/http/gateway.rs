//! The JSON gateway: serves the gRPC API as JSON over plain HTTP, for scripts and programs without gRPC.
//!
//! ```text
//! POST /v3/kv/put {"key":"Zm9v","value":"YmFy"}          ──requests──►  PutRequest   ──► GrpcServer::call
//! 200 {"header":{"cluster_id":"..","revision":"2",..}}   ◄────json────  PutResponse  ◄──┘
//! ```
//!
//! There is only one handler for each method, and it works on encoded messages. So a request is converted to
//! the message that a gRPC client would send, and the response is converted to JSON. The conversion uses the
//! generated descriptors and does not depend on individual fields. For streaming methods, the body may
//! contain any number of JSON objects, and the response has one object in each line. A [`websocket`] carries the same bodies.

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod json;
mod parse;
mod requests;
mod websocket;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};

use api::status::Code;
use bytes::{Buf as _, Bytes};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderName, ORIGIN};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use prost_reflect::{MessageDescriptor, MethodDescriptor};

use self::requests::Requests;
use super::{console, respond, text};
use crate::admission::{ConnectionId, Partial, SMALL_BYTES};
use crate::grpc::{Body, Failure, Frames, Messages, PREFIX_BYTES, header, pieces};
use crate::member::access_sampler::ClientName;
use crate::services::{GrpcResponse, GrpcServer, Via, reserves_memory};
use crate::transport::{CommonName, access};
use crate::watch_hub::SharedLines;

/// The descriptor of each method, by path.
static METHODS: LazyLock<BTreeMap<&str, MethodDescriptor>> = LazyLock::new(|| {
    let described = |method: &api::Method| {
        let (service, name) = method.names();
        api::json::POOL.get_service_by_name(service)?.methods().find(|known| known.name() == name)
    };
    let paths = api::Method::ALL
        .iter()
        .flat_map(|method| method.json_paths().iter().map(move |path| (*path, method)));
    paths.map(|(path, method)| (path, described(method).expect("every path has a method"))).collect()
});

/// Returns the path as in the table of [paths](api::Method::json_paths) if the request is for the gateway. Old clients use
/// `/v3beta/`.
pub(super) fn path(path: &str) -> Option<&str> {
    let etcds = path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"));
    etcds.or_else(|| path.starts_with("/etcdrs/").then_some(path))
}

/// Handles a request to the gateway.
pub(super) async fn serve(server: &Arc<GrpcServer>, request: Request<Incoming>) -> Response<Body> {
    let (mut head, body) = request.into_parts();
    let path = path(head.uri.path()).unwrap_or_default();
    let Some(method) = METHODS.get(path) else {
        return refuse(StatusCode::NOT_FOUND, error(Code::NotFound, "Not Found"));
    };
    let upgrade = websocket::requested(&mut head);
    if head.method != Method::POST && upgrade.is_none() {
        return refuse(StatusCode::NOT_IMPLEMENTED, error(Code::Unimplemented, "Method Not Allowed"));
    }
    let is_console = server.config.serves_console() && console::is_call(&head.headers);
    head.extensions.insert(match upgrade {
        Some(_) => Via::WebSocket,
        None if is_console => Via::Console,
        None => Via::Json,
    });
    let accepts_names = is_console || server.certificate_login.over_json;
    if !accepts_names
        && server.member.users.enabled()
        && let Some(CommonName(name)) = head.extensions.get()
    {
        log_named_certificate(server, method, &head, name);
        let why = "CommonName of client sending a request against gateway will be ignored and not used as expected\n";
        server.audit_refusal(&head, (&head.method, head.uri.path()), why.trim_end());
        return text(StatusCode::BAD_REQUEST, why);
    }
    let uses_certificate = if is_console {
        console::certificate_user(server, &head.headers, &head.extensions).is_some()
    } else {
        // A proxy lends its certificate to all its clients, and a browser to all pages. No page can omit `Origin` here.
        accepts_names && access::is_direct(&head.headers) && !head.headers.contains_key(ORIGIN)
    };
    let Some(upgrade) = upgrade else {
        convert_headers(&mut head, uses_certificate);
        return answer(server, method, &head, body).await;
    };
    let response = websocket::handshake(&mut head);
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        convert_headers(&mut head, uses_certificate);
        let server = Arc::clone(server);
        upgrade.accept(move |io, memory| websocket::serve(server, method, head, io, memory));
    }
    response
}

/// Names the remedy in the log. The response keeps etcd's text, which names none.
fn log_named_certificate(server: &GrpcServer, method: &MethodDescriptor, head: &Parts, name: &Arc<str>) {
    let error = "a JSON client has a certificate with a common name; \
                 start each member with --json-cert-auth to accept that name as the user";
    server.member.refusals.denied(method.name(), error, || {
        let address =
            ::serve::Origin::of(&head.extensions).address.map(|address| address.ip().to_canonical());
        (ClientName { user: Some(Arc::clone(name)), address }, head.uri.path().to_owned())
    });
}

/// Serves a call whose headers are [converted](convert_headers).
async fn answer(
    server: &Arc<GrpcServer>,
    method: &MethodDescriptor,
    head: &Parts,
    body: impl http_body::Body<Data = Bytes> + Send + Unpin + 'static,
) -> Response<Body> {
    let call = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let limit = server.limits.receive_bytes;
    let connection = ::serve::Origin::of(&head.extensions).connection;
    let partial = Partial::new(&server.admission, connection).take();
    let requests = Requests::new(body, method.input(), !method.is_client_streaming(), limit, partial);
    let mut messages = Messages::made(Box::new(requests), limit, &server.admission, connection);
    match server.call(&call, head, &mut messages).await {
        Ok(GrpcResponse::One(frame)) => match one(server, connection, &call, method.output(), frame).await {
            Ok(body) => ok(body),
            Err(failure) => failed(&failure),
        },
        Ok(GrpcResponse::Many(frames)) => many(method.output(), frames, server.gateway_lines.clone()).await,
        Err(failure) if method.is_server_streaming() => refuse(status(failure.code), last_line(&failure)),
        Err(failure) => failed(&failure),
    }
}

/// Replaces the headers by the [`metadata`] of the call.
pub(super) fn convert_headers(head: &mut Parts, uses_certificate: bool) {
    head.headers = metadata(&head.headers);
    if uses_certificate {
        // Without the mark of the gateway, the certificate counts as in a gRPC call.
        head.headers.remove(&header::GATEWAY);
    }
}

/// The response of a unary call that has failed.
pub(super) fn failed(failure: &Failure) -> Response<Body> {
    refuse(status(failure.code), error(failure.code, &failure.text))
}

/// Returns the headers that the same call would have in gRPC.
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    // Behind a gateway, the certificate is not the user's.
    metadata.insert("grpcgateway-accept", HeaderValue::from_static("*/*"));
    for (name, value) in headers {
        let forwarded = name.as_str().strip_prefix("grpc-metadata-").and_then(|name| name.parse().ok());
        let is_meant = name == AUTHORIZATION || name == "grpc-timeout";
        if let Some(name) = forwarded.or_else(|| is_meant.then(|| name.clone())) {
            metadata.append::<HeaderName>(name, value.clone());
        }
    }
    metadata
}

/// The body for the response of the unary method `call`.
async fn one(
    server: &GrpcServer,
    connection: ConnectionId,
    call: &str,
    message: MessageDescriptor,
    frame: Bytes,
) -> Result<Body, Failure> {
    if frame.len() < SMALL_BYTES {
        return json::text(&message, &frame).map(Body::Full);
    }
    // The frame keeps its share until the text is counted instead.
    let admission = &server.admission;
    let bytes = frame.len();
    let (text, _frame) =
        admission.run(connection, bytes, move || (json::text(&message, &frame), frame)).await?;
    if !reserves_memory(call) {
        return text.map(Body::Full);
    }
    Ok(Body::Plain(Box::new(pieces::leave(admission, connection, admission.charge(connection, text?)))))
}

/// The response of a streaming method. It begins with the first message, so that a call that fails before it
/// gets its own HTTP status.
async fn many(
    message: MessageDescriptor,
    mut frames: Box<dyn Frames>,
    shared: SharedLines,
) -> Response<Body> {
    let first = std::future::poll_fn(|cx| frames.poll_frames(cx)).await;
    if let Some(Err(failure)) = &first {
        return refuse(status(failure.code), last_line(failure));
    }
    ok(Body::Plain(Box::new(JsonLines { message, frames, shared, next: Some(first), rest: Bytes::new() })))
}

/// Converts framed messages to lines of JSON. Each line is returned separately and becomes its own HTTP
/// chunk, because some clients parse each chunk as one message.
struct JsonLines {
    message: MessageDescriptor,
    frames: Box<dyn Frames>,
    shared: SharedLines,
    /// The first result, which was read to determine the HTTP status.
    next: Option<Option<Result<Bytes, Failure>>>,
    /// Messages that arrived together with the last one.
    rest: Bytes,
}

impl Frames for JsonLines {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        while self.rest.len() < PREFIX_BYTES {
            let next = match self.next.take() {
                Some(next) => next,
                None => ready!(self.frames.poll_frames(cx)),
            };
            match next {
                Some(Ok(frames)) => self.rest = frames,
                Some(Err(failure)) => return Poll::Ready(self.end(&failure)),
                None => return Poll::Ready(None),
            }
        }
        Poll::Ready(match line(&self.message, &mut self.rest) {
            Ok(line) => Some(Ok(self.shared.share(line))),
            Err(failure) => self.end(&failure),
        })
    }
}

impl JsonLines {
    /// Returns the line with the error, and ends the stream after it.
    fn end(&mut self, failure: &Failure) -> Option<Result<Bytes, Failure>> {
        self.next = Some(None);
        self.rest = Bytes::new();
        Some(Ok(last_line(failure).into()))
    }
}

/// Converts the first of these framed messages to a line, and removes it from `frames`.
fn line(message: &MessageDescriptor, frames: &mut Bytes) -> Result<Vec<u8>, Failure> {
    frames.advance(1);
    let length = frames.get_u32() as usize;
    let mut line = Vec::with_capacity(2 * length);
    line.extend_from_slice(b"{\"result\":");
    json::write(message, frames.split_to(length), &mut line)?;
    line.extend_from_slice(b"}\n");
    // An empty rest would keep the whole buffer.
    if frames.is_empty() {
        *frames = Bytes::new();
    }
    Ok(line)
}

/// The error of a stream. Patroni up to 4.1.0 reads `grpc_code` and `http_code`, which etcd 3.4 sends.
fn last_line(failure: &Failure) -> String {
    let code = failure.code as u8;
    let http_code = status(failure.code).as_u16();
    let error = serde_json::json!({ "code": code, "message": failure.text, "grpc_code": code, "http_code": http_code });
    format!("{{\"error\":{error}}}\n")
}

/// The error of a unary call. Clients that were written for etcd 3.4 read `error` instead of `message`.
fn error(code: Code, text: &str) -> String {
    serde_json::json!({ "code": code as u8, "message": text, "error": text }).to_string()
}

fn refuse(status: StatusCode, body: String) -> Response<Body> {
    respond(status, "application/json", body)
}

fn ok(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert("grpc-metadata-content-type", HeaderValue::from_static("application/grpc"));
    response
}

/// The HTTP status for a gRPC code.
fn status(code: Code) -> StatusCode {
    let status = match code {
        Code::Ok => 200,
        Code::Canceled => 499,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::Unauthenticated => 401,
        Code::PermissionDenied => 403,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::ResourceExhausted => 429,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::DeadlineExceeded => 504,
    };
    StatusCode::from_u16(status).expect("all values are valid statuses")
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::LeaseKeepAliveResponse;
    use bytes::BytesMut;
    use http_body_util::BodyExt as _;
    use prost::Message as _;

    use super::*;
    use crate::grpc::push_frame;

    #[test]
    fn every_method_has_a_path() {
        for method in api::Method::ALL {
            // etcd's gateway does not have these methods either.
            let is_grpc_only = *method == api::Method::RangeStream || method.path().starts_with("/grpc.");
            assert_eq!(method.json_paths().is_empty(), is_grpc_only, "{method:?}");
            assert!(
                method.json_paths().iter().all(|path| METHODS[path].name() == method.names().1),
                "{method:?}"
            );
        }
    }

    /// Returns several messages at once, then ends.
    struct AtOnce(Option<Bytes>);

    impl Frames for AtOnce {
        fn poll_frames(&mut self, _: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
            Poll::Ready(self.0.take().map(Ok))
        }
    }

    /// OpenStack's etcd3gw parses each HTTP chunk as one JSON text. Its watches failed when a chunk contained
    /// two messages.
    #[tokio::test]
    async fn each_message_is_sent_in_its_own_chunk() {
        let mut frames = BytesMut::new();
        for id in [1, 2] {
            let answer = LeaseKeepAliveResponse { id, ..Default::default() };
            push_frame(&mut frames, &[&answer.encode_to_vec()]);
        }
        let frames = Box::new(AtOnce(Some(frames.into())));
        let answer = many(METHODS["lease/keepalive"].output(), frames, SharedLines::default()).await;
        let mut body = answer.into_body();
        let mut chunks = Vec::new();
        while let Some(frame) = body.frame().await {
            chunks.push(frame.unwrap().into_data().unwrap());
        }
        assert_eq!(chunks, ["{\"result\":{\"ID\":\"1\"}}\n", "{\"result\":{\"ID\":\"2\"}}\n"]);
    }

    /// Regression: each paused watcher had its own text of a large event.
    #[tokio::test]
    async fn watchers_share_the_text_of_a_large_event() {
        let shared = SharedLines::default();
        let line = async |value: u8| {
            let kv = Some(api::mvccpb::KeyValue { value: vec![value; 1 << 16].into(), ..Default::default() });
            let events = vec![api::mvccpb::Event { kv, ..Default::default() }];
            let frame = crate::grpc::frame::message(&api::etcdserverpb::WatchResponse {
                events,
                ..Default::default()
            });
            let answer = many(METHODS["watch"].output(), Box::new(AtOnce(Some(frame))), shared.clone()).await;
            answer.into_body().frame().await.unwrap().unwrap().into_data().unwrap()
        };
        let first = line(1).await;
        let same = line(1).await;
        let other = line(2).await;
        assert!(first.as_ptr() == same.as_ptr() && first != other);
    }
}
