//! Refuses the requests that would [exhaust the memory](crate::state::memory) of this member.

use ::state::range_options;
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use api::status::Code;
use mvcc::{RangeOptions, Reader};

use super::GrpcServer;
use crate::admission::SMALL_BYTES;
use crate::grpc::Failure;

/// What a key without its value takes in a response.
const KEY_BYTES_MIN: u64 = 64;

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

/// Refuses a response that is built whole, takes at most `bytes`, and cannot fit even if it takes only the `least`.
pub(super) fn admit_response(
    server: &GrpcServer,
    bytes: usize,
    least: impl FnOnce(&Reader) -> u64,
) -> Result<(), Failure> {
    let bytes_max = if bytes < SMALL_BYTES { usize::MAX } else { server.member.memory.response_bytes_max() };
    // The member holds what it has read, and the encoded copy.
    let least = if bytes > bytes_max { least(&server.member.reader).saturating_mul(2) } else { 0 };
    if least <= bytes_max as u64 {
        return Ok(());
    }
    let (needed, left) = (least >> 20, bytes_max >> 20);
    let text = format!(
        "etcd-rs: the response needs {needed}MiB of memory, but the member's limit leaves {left}MiB; ask for fewer keys at a time"
    );
    Err(refuse(server, text))
}

/// The size of a range if it is certain, and otherwise zero.
pub(super) fn least_of_range(reader: &Reader, options: &RangeOptions) -> u64 {
    let filters = [
        options.min_mod_revision,
        options.max_mod_revision,
        options.min_create_revision,
        options.max_create_revision,
    ];
    let is_sorted_page = options.limit > 0 && options.looks_at_all() && options.target != mvcc::Target::Value;
    if filters != [0; 4] || is_sorted_page || options.count_only || reader.walks(options) {
        return 0;
    }
    // Weighing visits each key in the first two cases, which must not hold up a connection's thread.
    let keys = reader.count(&options.key, &options.range_end);
    match options.target {
        mvcc::Target::Value => reader.usage(&options.key, &options.range_end).bytes / 2,
        _ if options.keys_only => {
            if options.limit > 0 { keys.min(options.limit) } else { keys }.unsigned_abs() * KEY_BYTES_MIN
        }
        _ => reader.weigh(options),
    }
}

/// The largest range of the smaller branch.
pub(super) fn least_of_txn(reader: &Reader, txn: &TxnRequest) -> u64 {
    let least = |op: &RequestOp| match &op.request {
        Some(Op::RequestRange(range)) => least_of_range(reader, &range_options(range)),
        Some(Op::RequestDeleteRange(delete)) if delete.prev_kv => {
            reader.usage(&delete.key, &delete.range_end).bytes
        }
        _ => 0,
    };
    let [success, failure] = [&txn.success, &txn.failure].map(|ops| ops.iter().map(least).max().unwrap_or(0));
    if txn.compare.is_empty() { success } else { success.min(failure) }
}

fn refuse(server: &GrpcServer, text: String) -> Failure {
    server.member.counters.memory_refusals.add(1);
    Failure::new(Code::ResourceExhausted, text)
}
