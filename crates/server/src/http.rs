//! Plain HTTP on the client port: health, version, metrics, the JSON gateway, and the console.

mod checks;
mod console;
mod gateway;
mod health;
mod metrics;
mod profile;
mod v2;
mod waiting;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::Either;
use http::header::{ALLOW, CONTENT_TYPE, LOCATION, ORIGIN, UPGRADE};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use hyper::body::Incoming;

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::gateway::fuzzing;
pub(crate) use self::waiting::serve_waiting;
use crate::cluster::versions;
use crate::grpc::{Body, Failure, is_grpc};
use crate::member::access_sampler::ClientName;
use crate::services::{GrpcServer, Via};
use crate::transport::serve::{Traffic, file_limit};
use crate::transport::{Encrypted, access};
use config::page_origin::PageOrigin;

/// Handles a request on a client port.
pub(crate) fn answer(
    traffic: Traffic,
    server: Arc<GrpcServer>,
    request: Request<Incoming>,
) -> impl Future<Output = Response<Body>> + Send {
    if traffic != Traffic::Http && is_grpc(&request) {
        let (head, body) = request.into_parts();
        return Either::Left(server.serve(head, body));
    }
    // The box keeps the future of gRPC calls small.
    Either::Right(Box::pin(async move {
        match traffic {
            Traffic::Grpc => no_call(&request),
            Traffic::Both if is_bare_http2(&request) => no_call(&request),
            Traffic::Both | Traffic::Http => serve(server, request).await,
        }
    }))
}

/// Whether the request uses HTTP/2 without TLS. etcd treats such clients as gRPC clients.
fn is_bare_http2<B>(request: &Request<B>) -> bool {
    request.version() == Version::HTTP_2 && request.extensions().get::<Encrypted>().is_none()
}

/// Handles a request on a port for metrics and health checks only.
pub(crate) async fn serve_metrics<B>(server: Arc<GrpcServer>, request: Request<B>) -> Response<Body> {
    match request.uri().path() {
        "/metrics" | "/health" => route(&server, request).await,
        path if checks::is_known(path) => route(&server, request).await,
        _ => not_found(),
    }
}

/// The response to a plain HTTP request on a port for gRPC only. The text is the same as in gRPC for Go.
fn no_call<B>(request: &Request<B>) -> Response<Body> {
    let content_type = request.headers().get(CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    let content_type = String::from_utf8_lossy(content_type);
    let failure = Failure::invalid(format!("invalid gRPC request content-type {content_type:?}"));
    let mut response = Response::new(Body::Done);
    *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response.headers_mut().extend(failure.trailers());
    response
}

/// Handles a request that is not a gRPC call, if its host and its origin are accepted.
async fn serve(server: Arc<GrpcServer>, request: Request<Incoming>) -> Response<Body> {
    let origin = access::origin(&request);
    // With TLS, the certificate already prevents DNS rebinding.
    if request.extensions().get::<Encrypted>().is_none()
        && let Some(host) = server.access.unknown_host(&request)
    {
        tracing::warn!(host, "rejecting HTTP request to prevent DNS rebinding attacks");
        return text(StatusCode::MISDIRECTED_REQUEST, access::refusal(&host));
    }
    if server.access.is_foreign(&request) {
        return refuse_page(&server, request.into_parts().0);
    }
    let mut response = if request.method() == Method::OPTIONS {
        Response::new(Body::Done)
    } else if let Some(service) = server.v2.as_ref().filter(|_| request.uri().path().starts_with("/v2/")) {
        v2::serve(&server, service, request).await
    } else if let Some(moved) = single_slashes(request.uri()) {
        moved
    } else if server.config.enable_grpc_gateway && gateway::path(request.uri().path()).is_some() {
        gateway::serve(&server, request).await
    } else if let Some(name) = console::name(request.uri().path()).filter(|_| server.config.serves_console())
    {
        let name = name.to_owned();
        console::serve(&server, request.into_parts().0, &name).await
    } else if let Some(name) = profile::name(request.uri().path()).filter(|_| server.config.serves_profiles())
    {
        profile::serve(name, request.uri().query().unwrap_or_default()).await
    } else {
        route(&server, request).await
    };
    server.access.allow(origin.as_ref(), response.headers_mut());
    response
}

/// Refuses the request of a foreign page. A browser hides the response, so the log names the origin.
fn refuse_page(server: &GrpcServer, mut head: Parts) -> Response<Body> {
    const WHY: &str = "--cors does not name the origin of this request";
    head.extensions.insert(match head.uri.path() {
        path if path.starts_with("/v2/") => Via::V2(Arc::default()),
        _ if head.headers.contains_key(UPGRADE) => Via::WebSocket,
        _ => Via::Json,
    });
    server.audit_refusal(&head, (&head.method, head.uri.path()), WHY);
    server.member.refusals.denied("HTTP", WHY, || {
        let origin = head.headers.get(ORIGIN).filter(|origin| PageOrigin::of(origin).is_some());
        let origin = origin.and_then(|origin| origin.to_str().ok()).unwrap_or("null");
        let address =
            ::serve::Origin::of(&head.extensions).address.map(|address| address.ip().to_canonical());
        (ClientName { user: None, address }, format!("origin:{origin:.256}"))
    });
    text(StatusCode::FORBIDDEN, format!("{WHY}\n"))
}

/// Redirects a path such as `//health`, which results from a base URL that ends with a slash.
fn single_slashes(uri: &Uri) -> Option<Response<Body>> {
    if !uri.path().contains("//") {
        return None;
    }
    let mut place = uri.path().to_owned();
    while place.contains("//") {
        place = place.replace("//", "/");
    }
    if let Some(query) = uri.query() {
        place.push('?');
        place.push_str(query);
    }
    Some(moved(HeaderValue::try_from(place).ok()?))
}

fn moved(place: HeaderValue) -> Response<Body> {
    let mut moved = text(StatusCode::TEMPORARY_REDIRECT, "");
    moved.headers_mut().insert(LOCATION, place);
    moved
}

async fn route<B>(server: &Arc<GrpcServer>, request: Request<B>) -> Response<Body> {
    let path = request.uri().path();
    if !matches!(path, "/health" | "/version" | "/metrics" | "/debug/vars") && !checks::is_known(path) {
        return not_found();
    }
    // Like etcd, `/metrics` accepts all methods, because some probes use HEAD.
    if request.method() != Method::GET && path != "/metrics" {
        return only_get();
    }
    let query = request.uri().query().unwrap_or_default();
    let accepts_gzip = metrics::accepts_gzip(request.headers());
    match path {
        "/health" => health::serve(server, query).await,
        "/metrics" => metrics::serve(server, accepts_gzip).await,
        "/version" => respond(StatusCode::OK, "application/json", versions::json(&server.member)),
        "/debug/vars" => respond(StatusCode::OK, "application/json; charset=utf-8", variables(server)),
        _ => checks::serve(server, path, query).await,
    }
}

/// The body of `/debug/vars`. It has etcd's variables except for the Go runtime's variables and the command
/// line, which may contain a password.
fn variables(server: &GrpcServer) -> String {
    // The applied index is read first, so that it is not greater than the committed index.
    let applied = server.member.applied.index();
    let raft = server.node.status();
    let state = if raft.is_leader { "StateLeader" } else { "StateFollower" };
    let variables = serde_json::json!({
        "file_descriptor_limit": file_limit(),
        "raft.status": {
            "id": format!("{:x}", raft.id),
            "term": raft.term,
            "commit": raft.committed.map_or(0, |committed| committed.index),
            "lead": format!("{:x}", raft.leader.unwrap_or(0)),
            "raftState": state,
            "applied": applied,
        },
    });
    format!("{variables:#}\n")
}

fn only_get() -> Response<Body> {
    let mut refused = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    refused
}

fn not_found() -> Response<Body> {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

fn text(status: StatusCode, body: impl Into<Bytes>) -> Response<Body> {
    respond(status, "text/plain; charset=utf-8", body)
}

fn respond(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::Full(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
