//! Refuses the requests that would [exhaust the memory](crate::member::memory) of this member.

use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::{PutRequest, TxnRequest};
use api::status::Code;
use mvcc::{RangeOptions, Reader};
use state::range_options;

use super::GrpcServer;
use crate::admission::SMALL_BYTES;
use crate::grpc::Failure;

/// Refuses a write that `grows` the keys of a full member.
pub(super) fn admit_write(server: &GrpcServer, grows: impl FnOnce(&Reader) -> bool) -> Result<(), Failure> {
    match server.member.memory.obstacle() {
        Some(obstacle) if grows(&server.member.reader) => Err(refuse(server, obstacle)),
        _ => Ok(()),
    }
}

/// Whether a put creates its key, or gives the key its first lease.
pub(super) fn put_grows(reader: &Reader, put: &PutRequest) -> bool {
    reader.read().lookup(&put.key).is_none_or(|old| old.lease.is_none() && put.lease != 0)
}

pub(super) fn txn_grows(reader: &Reader, txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Op::RequestPut(put)) => put_grows(reader, put),
        Some(Op::RequestTxn(nested)) => txn_grows(reader, nested),
        _ => false,
    })
}

/// Refuses a response that is built whole and cannot fit, if its estimate of `bytes` is exact.
pub(super) fn admit_response(
    server: &GrpcServer,
    bytes: usize,
    is_exact: impl FnOnce(&Reader) -> bool,
) -> Result<(), Failure> {
    let bytes_max = if bytes < SMALL_BYTES { usize::MAX } else { server.member.memory.response_bytes_max() };
    if bytes <= bytes_max || !is_exact(&server.member.reader) {
        return Ok(());
    }
    let needed = bytes >> 20;
    let left = bytes_max >> 20;
    let text = format!(
        "etcd-rs: the response needs {needed}MiB of memory, but the member's limit leaves {left}MiB; ask for fewer keys at a time"
    );
    Err(refuse(server, text))
}

/// Whether a range loads all the keys that it is weighed by.
pub(super) fn range_is_exact(reader: &Reader, options: &RangeOptions) -> bool {
    let filters = [
        options.min_mod_revision,
        options.max_mod_revision,
        options.min_create_revision,
        options.max_create_revision,
    ];
    let is_sorted_page = options.limit > 0 && options.looks_at_all() && options.target != mvcc::Target::Value;
    filters == [0; 4] && !is_sorted_page && !reader.walks(options)
}

/// A transaction with two branches may take the smaller one.
pub(super) fn txn_is_exact(reader: &Reader, txn: &TxnRequest) -> bool {
    txn.compare.is_empty()
        && txn.failure.is_empty()
        && txn.success.iter().all(|op| match &op.request {
            Some(Op::RequestRange(range)) => range_is_exact(reader, &range_options(range)),
            Some(Op::RequestTxn(nested)) => txn_is_exact(reader, nested),
            _ => true,
        })
}

fn refuse(server: &GrpcServer, text: String) -> Failure {
    server.member.counters.memory_refusals.add(1);
    Failure::new(Code::ResourceExhausted, text)
}
