//! Attributes reads, writes and refusals to clients, for [`top`](super::top), the metrics and the log.

use ::state::OverQuota;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{RangeRequest, TxnRequest};
use api::status::{self, Code};
use mvcc::RangeOptions;

use super::GrpcServer;
use super::caller::Caller;
use crate::grpc::{Failure, Framed};
use crate::state::access_sampler::{Operation, name};

/// Counts a read. Its size is estimated from the index, because a large response is read while it is sent.
pub(super) fn read(server: &GrpcServer, caller: &Caller, request: &RangeRequest) {
    server.member.client_sampler.count(|| {
        let usage = server.member.reader.usage(&request.key, &request.range_end);
        let keys =
            u64::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(u64::MAX).min(usage.keys);
        let bytes = match (request.count_only, request.keys_only) {
            (true, _) => 0,
            (false, true) => keys * request.key.len() as u64,
            (false, false) => keys * (usage.bytes / usage.keys.max(1)),
        };
        let (name, is_key) = name(&request.key, &request.range_end);
        let operation = Operation::new(name, is_key, false, usize::try_from(bytes).unwrap_or(usize::MAX));
        Operation { client: server.client_name(caller), ..operation }
    });
}

/// Counts a request of this size that writes to a key or a range, with its result.
pub(super) fn wrote(
    server: &GrpcServer,
    caller: &Caller,
    range: (&[u8], &[u8]),
    bytes: usize,
    response: &Framed,
) {
    let failure = response.as_ref().err();
    if failure.is_some_and(|failure| *failure == status::NO_SPACE.into()) {
        server.member.refusals.no_space(|| server.client_name(caller));
    }
    server.member.client_sampler.count(|| {
        let refusals = [Code::ResourceExhausted, Code::PermissionDenied, Code::Unauthenticated];
        let is_refused = failure.is_some_and(|failure| refusals.contains(&failure.code));
        let (name, is_key) = name(range.0, range.1);
        Operation {
            client: server.client_name(caller),
            is_refused,
            ..Operation::new(name, is_key, true, bytes)
        }
    });
}

/// Counts a transaction as its first write, or else as its first read.
pub(super) fn transacted(
    server: &GrpcServer,
    caller: &Caller,
    request: &TxnRequest,
    bytes: usize,
    response: &Framed,
) {
    let write = first(request, &|op| match op {
        Request::RequestPut(put) => Some((&put.key[..], &b""[..])),
        Request::RequestDeleteRange(delete) => Some((&delete.key[..], &delete.range_end[..])),
        Request::RequestRange(_) | Request::RequestTxn(_) => None,
    });
    if let Some(range) = write {
        wrote(server, caller, range, bytes, response);
    } else if response.is_ok()
        && let Some(range) =
            first(request, &|op| if let Request::RequestRange(range) = op { Some(range) } else { None })
    {
        read(server, caller, range);
    }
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
