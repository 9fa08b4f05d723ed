//! Attributes calls and refusals to clients, for [`top`](super::store::top), the metrics and the log.

use api::Method;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{DeleteRangeRequest, RangeRequest, TxnRequest};
use api::status::{self, Code};
use api::v3electionpb::ResignRequest;
use api::v3lockpb::UnlockRequest;
use bytes::Bytes;
use http::request::Parts;
use mvcc::RangeOptions;
use state::{OverQuota, nested_txn};

use super::call_log::is_denial;
use super::caller::Caller;
use super::{GrpcResponse, GrpcServer, decode};
use crate::grpc::{Failure, Messages};
use crate::member::access_sampler::{Operation, name};

/// A call in progress. It is counted when it is dropped, so a call that its client cancels counts, too.
pub(super) struct CountedCall<'a, 'm> {
    server: &'a GrpcServer,
    path: &'a str,
    head: &'a Parts,
    pub(super) messages: &'a mut Messages<'m>,
    end: CallEnd,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CallEnd {
    /// With the size of the response.
    Responded(usize),
    Streams,
    Refused,
    Failed,
}

impl<'a, 'm> CountedCall<'a, 'm> {
    pub(super) fn begin(
        server: &'a GrpcServer,
        path: &'a str,
        head: &'a Parts,
        messages: &'a mut Messages<'m>,
    ) -> Self {
        Self { server, path, head, messages, end: CallEnd::Failed }
    }

    pub(super) fn end(mut self, outcome: &Result<GrpcResponse, Failure>) {
        self.end = match outcome {
            Ok(GrpcResponse::One(frame)) => CallEnd::Responded(frame.len()),
            Ok(GrpcResponse::Many(_)) => CallEnd::Streams,
            Err(failure) if is_refusal(failure) => CallEnd::Refused,
            Err(_) => CallEnd::Failed,
        };
    }

    /// Decodes the request again, which only the calls in the sample pay for.
    fn operation(&self) -> Operation {
        let method = Method::from_path(self.path);
        let request = self.messages.request();
        let (key, range_end, is_write) = method
            .and_then(|method| accessed(method, request))
            .unwrap_or_else(|| (Bytes::new(), Bytes::new(), method.is_some_and(Method::is_write)));
        let response_bytes = match (self.end, method) {
            (CallEnd::Responded(bytes), _) => bytes,
            (CallEnd::Streams, Some(Method::Range | Method::RangeStream)) => {
                decode(request).map_or(0, |range| estimated_bytes(self.server, &range))
            }
            _ => 0,
        };
        let (name, is_key) = name(&key, &range_end);
        Operation {
            client: self.server.client_name(&self.server.caller(self.head)),
            is_refused: self.end == CallEnd::Refused,
            ..Operation::new(name, is_key, is_write, if is_write { request.len() } else { response_bytes })
        }
    }
}

impl Drop for CountedCall<'_, '_> {
    fn drop(&mut self) {
        let counts_messages = self.end == CallEnd::Streams
            && matches!(Method::from_path(self.path), Some(Method::Watch | Method::LeaseKeepAlive));
        if !counts_messages && !std::thread::panicking() {
            self.server.member.client_sampler.count(|| self.operation());
        }
    }
}

/// Counts a request that is not a call of its own, such as a new watch or a keep-alive in a stream.
pub(super) fn count_message(
    server: &GrpcServer,
    caller: &Caller,
    method: Method,
    (key, range_end): (&[u8], &[u8]),
    failure: Option<&Failure>,
) {
    server.member.client_sampler.count(|| {
        let (name, is_key) = name(key, range_end);
        Operation {
            client: server.client_name(caller),
            is_refused: failure.is_some_and(is_refusal),
            ..Operation::new(name, is_key, method.is_write(), 0)
        }
    });
}

/// Whether a call failed for lack of resources, permission or credentials.
fn is_refusal(failure: &Failure) -> bool {
    failure.code == Code::ResourceExhausted
        || is_denial(failure)
        || failure.text == status::AUTH_FAILED.text()
}

/// The key and range end of a request that has some, and whether it writes. A transaction counts as its first write, or
/// else as its first read.
fn accessed(method: Method, request: &Bytes) -> Option<(Bytes, Bytes, bool)> {
    let (key, range_end) = match method {
        Method::Range | Method::RangeStream => {
            decode(request).map(|read: RangeRequest| (read.key, read.range_end)).ok()?
        }
        Method::DeleteRange => {
            decode(request).map(|delete: DeleteRangeRequest| (delete.key, delete.range_end)).ok()?
        }
        // The first field of these is the key or the name.
        Method::Put | Method::Lock | Method::Unlock | Method::Campaign | Method::Leader | Method::Observe => {
            (decode::<UnlockRequest>(request).ok()?.key, Bytes::new())
        }
        Method::Proclaim | Method::Resign => {
            (decode::<ResignRequest>(request).ok()?.leader?.key, Bytes::new())
        }
        Method::Txn => {
            let txn = nested_txn::decode(request).ok()?;
            let keys = |op: &Request| match op {
                Request::RequestPut(put) => Some((put.key.clone(), Bytes::new(), true)),
                Request::RequestDeleteRange(delete) => {
                    Some((delete.key.clone(), delete.range_end.clone(), true))
                }
                Request::RequestRange(read) => Some((read.key.clone(), read.range_end.clone(), false)),
                Request::RequestTxn(_) => None,
            };
            let write = first(&txn, &|op| keys(op).filter(|(.., is_write)| *is_write));
            return Some(write.or_else(|| first(&txn, &keys)).unwrap_or_default());
        }
        _ => return None,
    };
    Some((key, range_end, method.is_write()))
}

/// The size of a response that is read while it is sent, from the index.
fn estimated_bytes(server: &GrpcServer, request: &RangeRequest) -> usize {
    let usage = server.member.reader.usage(&request.key, &request.range_end);
    let keys =
        u64::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(u64::MAX).min(usage.keys);
    let bytes = match (request.count_only, request.keys_only) {
        (true, _) => 0,
        (false, true) => keys * request.key.len() as u64,
        (false, false) => keys * (usage.bytes / usage.keys.max(1)),
    };
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// The first operation of any branch that `select` accepts.
fn first<'a, T>(request: &'a TxnRequest, select: &impl Fn(&'a Request) -> Option<T>) -> Option<T> {
    request.success.iter().chain(&request.failure).find_map(|op| match op.request.as_ref()? {
        Request::RequestTxn(nested) => first(nested, select),
        other => select(other),
    })
}

/// Reports a write that the quota of a prefix has refused, and returns its error. The error names the prefix and the
/// limit only to a user who may read the whole prefix.
pub(super) async fn over_quota(server: &GrpcServer, caller: &Caller, excess: &OverQuota) -> Failure {
    server.member.refusals.over_quota(excess, || server.client_name(caller));
    let keys = RangeOptions::prefix(excess.prefix.clone());
    let may_read = server.authorize(caller, |permit| permit.watch(&keys.key, &keys.range_end));
    // This is rare. The box keeps the future of each write small.
    match Box::pin(may_read).await {
        Ok(()) => Failure::exhausted(excess.to_string()),
        Err(_) => Failure::exhausted("etcd-rs: quota exceeded; the user may not read its prefix"),
    }
}
