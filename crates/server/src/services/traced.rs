//! The spans of sampled calls, with etcd's names and attributes: one for the call, and below it one for the
//! operation or for each request of a stream.

use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, ready};

use api::Method;
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest, WatchCreateRequest,
};
use api::status::Code;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::request::Parts;
use opentelemetry::context::FutureExt as _;
use opentelemetry::trace::{Status, TraceContextExt as _};
use opentelemetry::{Context, KeyValue};
use prost::Message as _;

use super::{GrpcResponse, GrpcServer, check};
use crate::grpc::{Failure, Frames, Messages};
use crate::spans;

impl GrpcServer {
    /// Serves a call that is sampled. Its span ends with the call, or when the client cancels it.
    pub(super) async fn traced(
        self: &Arc<Self>,
        context: Context,
        path: &str,
        head: &Parts,
        messages: &mut Messages<'_>,
    ) -> Result<GrpcResponse, Failure> {
        match self.serve_call(path, head, messages).with_context(context.clone()).await {
            Ok(GrpcResponse::Many(frames)) => Ok(GrpcResponse::Many(Box::new(Traced { frames, context }))),
            outcome => {
                end(&context, outcome.as_ref().err());
                outcome
            }
        }
    }
}

/// A streaming response. Its span ends with it.
struct Traced {
    frames: Box<dyn Frames>,
    context: Context,
}

impl Frames for Traced {
    fn poll_frames(&mut self, cx: &mut TaskContext<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        let _attached = self.context.clone().attach();
        let next = ready!(self.frames.poll_frames(cx));
        match &next {
            Some(Ok(_)) => {}
            Some(Err(failure)) => end(&self.context, Some(failure)),
            None => end(&self.context, None),
        }
        Poll::Ready(next)
    }
}

/// Ends the span of a call.
fn end(context: &Context, failure: Option<&Failure>) {
    let span = context.span();
    let code = failure.map_or(Code::Ok, |failure| failure.code);
    span.set_attribute(KeyValue::new("rpc.response.status_code", name(code)));
    if let Some(failure) = failure.filter(|_| is_servers_fault(code)) {
        span.set_status(Status::error(failure.text.to_string()));
    }
    span.end();
}

/// Whether a call with this status counts as failed. For the others, such as NotFound, the server has done
/// its work.
fn is_servers_fault(code: Code) -> bool {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    matches!(code, Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss)
}

/// The name of a status in OpenTelemetry's conventions.
fn name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Canceled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

/// Starts the span of the operation if the current call is sampled and its method has one.
pub(super) fn operation(method: Method, request: &Bytes) -> Option<Context> {
    let call = spans::current()?;
    let (name, attributes) = describe(method, request)?;
    Some(spans::child(&call, name, attributes))
}

/// Starts the span of a request in a stream, if the call is sampled. It ends when it is dropped.
pub(super) fn message(name: &'static str, attributes: impl FnOnce() -> Vec<KeyValue>) -> Option<Context> {
    let call = spans::current()?;
    Some(spans::child(&call, name, attributes()))
}

/// The attributes of a new watch.
pub(super) fn watch(request: &WatchCreateRequest) -> Vec<KeyValue> {
    vec![
        text("key", &request.key),
        text("range_end", &request.range_end),
        KeyValue::new("start_rev", request.start_revision),
        KeyValue::new("progress_notify", request.progress_notify),
        KeyValue::new("prev_kv", request.prev_kv),
        KeyValue::new("fragment", request.fragment),
    ]
}

/// Runs an operation within its span, if it has one.
pub(super) fn within<'a, T: 'a>(operation: Option<Context>, call: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
    match operation {
        Some(context) => Box::pin(call.with_context(context)),
        None => call,
    }
}

fn describe(method: Method, request: &Bytes) -> Option<(&'static str, Vec<KeyValue>)> {
    let raw = request.clone();
    Some(match method {
        Method::Range => {
            let request = RangeRequest::decode(raw).ok()?;
            let attributes = vec![
                text("range_begin", &request.key),
                text("range_end", &request.range_end),
                KeyValue::new("rev", request.revision),
                KeyValue::new("limit", request.limit),
                KeyValue::new("count_only", request.count_only),
                KeyValue::new("keys_only", request.keys_only),
            ];
            ("range", attributes)
        }
        Method::Put => ("put", vec![text("key", &PutRequest::decode(raw).ok()?.key)]),
        Method::DeleteRange => {
            let request = DeleteRangeRequest::decode(raw).ok()?;
            ("delete_range", vec![text("range_begin", &request.key), text("range_end", &request.range_end)])
        }
        Method::Txn => ("txn", txn(&state::nested_txn::decode(request).ok()?)),
        Method::Compact => {
            let request = CompactionRequest::decode(raw).ok()?;
            let attributes =
                vec![KeyValue::new("is_physical", request.physical), KeyValue::new("rev", request.revision)];
            ("compact", attributes)
        }
        Method::LeaseGrant => {
            let request = LeaseGrantRequest::decode(raw).ok()?;
            ("lease_grant", vec![KeyValue::new("id", request.id), KeyValue::new("ttl", request.ttl)])
        }
        Method::LeaseRevoke => {
            ("lease_revoke", vec![KeyValue::new("id", LeaseRevokeRequest::decode(raw).ok()?.id)])
        }
        _ => return None,
    })
}

fn text(name: &'static str, value: &[u8]) -> KeyValue {
    KeyValue::new(name, String::from_utf8_lossy(value).into_owned())
}

fn txn(request: &TxnRequest) -> Vec<KeyValue> {
    let count = |items: usize| i64::try_from(items).unwrap_or(i64::MAX);
    let compared = request.compare.iter().map(|compare| &compare.key).find(|key| !key.is_empty());
    let key = request.success.iter().filter_map(key).find(|key| !key.is_empty());
    let first = request.success.iter().find_map(|op| op.request.as_ref());
    let lease = request.success.iter().find_map(|op| match &op.request {
        Some(Op::RequestPut(put)) => Some(put.lease),
        _ => None,
    });
    let kind = match first {
        Some(Op::RequestPut(_)) => "put",
        Some(Op::RequestRange(_)) => "range",
        Some(Op::RequestDeleteRange(_)) => "delete_range",
        Some(Op::RequestTxn(_)) => "txn",
        None => "",
    };
    vec![
        text("compare_first_key", compared.map_or(b"", |key| key)),
        text("success_first_key", key.map_or(b"", |key| key)),
        KeyValue::new("success_first_type", kind),
        KeyValue::new("success_first_lease", lease.unwrap_or(-1)),
        KeyValue::new("compare_len", count(request.compare.len())),
        KeyValue::new("success_len", count(request.success.len())),
        KeyValue::new("failure_len", count(request.failure.len())),
        KeyValue::new("read_only", check::read_only(request)),
    ]
}

fn key(op: &RequestOp) -> Option<&Bytes> {
    match op.request.as_ref()? {
        Op::RequestPut(put) => Some(&put.key),
        Op::RequestRange(range) => Some(&range.key),
        Op::RequestDeleteRange(delete) => Some(&delete.key),
        Op::RequestTxn(_) => None,
    }
}
