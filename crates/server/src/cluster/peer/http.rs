//! Plain HTTP between members.

use std::error::Error;
use std::sync::Arc;

use api::{ClusterId, status};
use bytes::Bytes;
use datadir::MemberRecord;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use raftlog::PeerService;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{PeerSource, PortState, ServedMember, second_cluster};
use crate::cluster::membership::joining::JoinError;
use crate::cluster::{clock_drift, join_call, starting_status};
use crate::transport::serve::HEAD_TIMEOUT;

type PeerBody = UnsyncBoxBody<Bytes, Box<dyn Error + Send + Sync>>;

/// The response header with the cluster id.
pub(crate) const CLUSTER_ID: &str = "x-etcd-cluster-id";
/// The response header with [`PeerSource::earlier_request`].
pub(crate) const EARLIER_REQUEST: &str = "x-etcd-rs-earlier-request";
/// The response header with [`PeerSource::takeover`], in hexadecimal.
pub(crate) const TAKEOVER: &str = "x-etcd-rs-takeover";
/// The maximum size of a request body, which only contains a revision or one member as JSON.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// Handles a request from another member.
pub(super) async fn answer(port_state: Arc<PortState>, request: Request<Incoming>) -> Response<PeerBody> {
    // A page could otherwise add a member. Members send no origin.
    if request.headers().contains_key(http::header::ORIGIN) {
        return text(StatusCode::FORBIDDEN, "the peer port serves no web pages\n");
    }
    let Some(ServedMember { source, .. }) = port_state.serving.get() else {
        return starting(&port_state, &request);
    };
    let path = request.uri().path();
    if path.starts_with(PeerService::PREFIX) {
        second_cluster::stop_if_called(source, &port_state.second_cluster, &request);
        return source.log.serve(request).await.map(|body| body.map_err(Into::into).boxed_unsync());
    }
    let about_cluster = path.starts_with("/members") || path.starts_with("/downgrade/");
    let response = route(source, request).await;
    if about_cluster { of_cluster(source.member.cluster_id, response) } else { response }
}

/// Handles a request before the log is open.
fn starting(port_state: &PortState, request: &Request<Incoming>) -> Response<PeerBody> {
    let path = request.uri().path();
    if let Some((id, members)) = port_state.founding.get()
        && path == "/members"
    {
        return of_cluster(*id, json_line(members));
    }
    if let Some(empty) = port_state.empty.reported()
        && (request.method(), path) == (&Method::GET, join_call::PATH)
    {
        return json_line(&empty);
    }
    // An etcd calls the second path, as during a takeover.
    if path.starts_with(PeerService::PREFIX) || path.starts_with("/raft/stream/") {
        port_state.empty.record_call(request.headers());
    }
    let mut response = text(StatusCode::SERVICE_UNAVAILABLE, "this member is starting\n");
    if crate::grpc::is_grpc(request) {
        response.headers_mut().extend(starting_status::headers(port_state.empty.obstacle()));
    }
    response
}

/// Adds the cluster id to a response.
fn of_cluster(id: ClusterId, mut response: Response<PeerBody>) -> Response<PeerBody> {
    if let Ok(id) = HeaderValue::from_str(&id.to_string()) {
        response.headers_mut().insert(CLUSTER_ID, id);
    }
    response
}

async fn route(source: &PeerSource, request: Request<Incoming>) -> Response<PeerBody> {
    let path = request.uri().path();
    if (request.method(), path) == (&Method::POST, join_call::PATH) {
        return Box::pin(join(source, request.into_body())).await;
    }
    if !matches!(path, "/members" | "/members/hashkv" | "/version" | "/raft/probing" | "/downgrade/enabled") {
        return text(StatusCode::NOT_FOUND, "404 page not found\n");
    }
    if request.method() != Method::GET {
        let mut refused = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
        refused.headers_mut().insert(http::header::ALLOW, HeaderValue::from_static("GET"));
        return refused;
    }
    match path {
        "/members" => members(source).await,
        "/members/hashkv" => hash_kv(source, request).await,
        "/version" => json(crate::cluster::versions::json(&source.member)),
        "/raft/probing" => text(StatusCode::OK, clock_drift::probing(source.member.host.unix_time())),
        _ => downgrade_enabled(source).await,
    }
}

/// Returns the members in the replicated state. If it does not contain any yet, returns the initial members.
async fn members(source: &PeerSource) -> Response<PeerBody> {
    // The calling member may have lost its data, and must learn that it was already part of the cluster. So
    // wait until all entries from before the restart are applied.
    if let Some(replayed) = source.replayed
        && source.node.wait_applied(replayed).await.is_err()
    {
        // Do not respond with an incomplete list, from which the caller could conclude that it is new.
        return text(StatusCode::SERVICE_UNAVAILABLE, "this member is stopping\n");
    }
    let known: Vec<MemberRecord> = source.member.members.list().into_iter().map(MemberRecord::from).collect();
    let members = if known.is_empty() { &source.initial } else { &known };
    let mut response = json_line(members);
    if source.earlier_request > 0 {
        response.headers_mut().insert(EARLIER_REQUEST, source.earlier_request.into());
    }
    if let Some(Ok(attempt)) = source.takeover.map(|attempt| HeaderValue::from_str(&format!("{attempt:x}"))) {
        response.headers_mut().insert(TAKEOVER, attempt);
    }
    response
}

async fn join(source: &PeerSource, body: Incoming) -> Response<PeerBody> {
    let request = match read_json(body).await {
        Ok(request) => request,
        Err(why) => return text(StatusCode::BAD_REQUEST, why),
    };
    match source.join_handler.admit(request).await {
        Ok(()) => text(StatusCode::OK, "the cluster has this member\n"),
        Err(JoinError::NotLeader) => text(StatusCode::SERVICE_UNAVAILABLE, "this member is not the leader\n"),
        Err(JoinError::Removed) => text(StatusCode::GONE, "this id was removed\n"),
        Err(JoinError::Refused(why)) => text(StatusCode::CONFLICT, why + "\n"),
    }
}

/// Reads the body of a request. The errors are etcd's.
async fn read_json<T: DeserializeOwned>(body: Incoming) -> Result<T, &'static str> {
    let body = Limited::new(body, BODY_BYTES_MAX).collect();
    let Ok(Ok(body)) = tokio::time::timeout(HEAD_TIMEOUT, body).await else {
        return Err("error reading body\n");
    };
    serde_json::from_slice(&body.to_bytes()).map_err(|_| "error unmarshalling request\n")
}

#[derive(Deserialize)]
struct HashKvRequest {
    #[serde(default)]
    revision: i64,
}

#[derive(Serialize)]
struct HashKvResponse {
    header: HashKvHeader,
    hash: u32,
    compact_revision: i64,
    hash_revision: i64,
}

#[derive(Serialize)]
struct HashKvHeader {
    revision: i64,
}

async fn hash_kv(source: &PeerSource, request: Request<Incoming>) -> Response<PeerBody> {
    let (head, body) = request.into_parts();
    let cluster = source.member.cluster_id.to_string();
    if head.headers.get(CLUSTER_ID).is_some_and(|asked| asked.as_bytes() != cluster.as_bytes()) {
        return text(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch\n");
    }
    let request: HashKvRequest = match read_json(body).await {
        Ok(request) => request,
        Err(why) => return text(StatusCode::BAD_REQUEST, why),
    };
    let reader = source.member.reader.clone();
    match source.member.hash(move || reader.hash_kv(request.revision)).await {
        Ok(Ok(found)) => json_line(&HashKvResponse {
            header: HashKvHeader { revision: source.member.reader.revision() },
            hash: found.hash,
            compact_revision: found.compact_revision,
            hash_revision: found.hash_revision,
        }),
        Ok(Err(error)) => text(StatusCode::BAD_REQUEST, format!("{error}\n")),
        Err(_) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{}\n", status::STOPPED.text())),
    }
}

/// Whether a downgrade is enabled, after a linearizable read.
async fn downgrade_enabled(source: &PeerSource) -> Response<PeerBody> {
    match crate::propose::read::barrier(&source.node, source.request_timeout).await {
        Ok(()) => text(StatusCode::OK, source.member.members.downgrade().is_some().to_string()),
        Err(status) => {
            text(StatusCode::INTERNAL_SERVER_ERROR, format!("failed linearized read: {}\n", status.text()))
        }
    }
}

/// Encodes a value as one line of JSON, with the fields in etcd's order.
fn json_line(value: &impl Serialize) -> Response<PeerBody> {
    match serde_json::to_string(value) {
        Ok(line) => json(line + "\n"),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

fn json(body: impl Into<Bytes>) -> Response<PeerBody> {
    respond(StatusCode::OK, "application/json", body)
}

fn text(status: StatusCode, body: impl Into<Bytes>) -> Response<PeerBody> {
    respond(status, "text/plain; charset=utf-8", body)
}

fn respond(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<PeerBody> {
    let mut response = Response::new(Full::new(body.into()).map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
