//! The quota: the maximum size of live data.
//!
//! The member that receives a request rejects it if it would exceed the quota. A request that only exceeds
//! the quota when it is applied gets the same error. In both cases the member raises the NOSPACE alarm before
//! it responds. Members may have different quotas, so each one also checks its own after applying a write
//! proposed by another member, and raises the alarm in the background.
//!
//! The quota counts live data, not the size of the files, so a compaction frees space at once, without
//! defragmentation.
//!
//! Requests that free space are never rejected, however full the member is: deletes (although each writes a
//! tombstone), compactions and lease revocations cost nothing here. So the limit can be exceeded slightly,
//! and there is always a way back below it.

use api::etcdserverpb::TxnRequest;
use api::etcdserverpb::request_op::Request;

/// The cost of a lease grant, in bytes; the same as in etcd's `server/storage/quota.go`.
pub const LEASE_COST: u64 = 64;
/// The cost of a put in addition to its key and value, in bytes.
const PUT_OVERHEAD: u64 = 256;

/// The limit on the size of live data.
#[derive(Debug)]
pub struct Quota {
    limit: Option<u64>,
    reader: mvcc::Reader,
}

impl Quota {
    pub(crate) fn new(limit: Option<u64>, reader: mvcc::Reader) -> Self {
        Self { limit, reader }
    }

    /// The limit in bytes; `None` if there is none.
    pub fn limit(&self) -> Option<u64> {
        self.limit
    }

    /// Whether a request of this cost fits. A request that costs nothing always does.
    pub fn has_room(&self, cost: u64) -> bool {
        cost == 0 || self.limit.is_none_or(|limit| self.reader.live_bytes() + cost < limit)
    }

    /// Whether a tenth of the limit is free, so that a disarmed alarm would not be raised again at once.
    pub fn has_ample_room(&self) -> bool {
        self.limit.is_none_or(|limit| self.reader.live_bytes() <= limit - limit / 10)
    }

    /// Whether the limit is reached.
    pub fn exceeded(&self) -> bool {
        self.limit.is_some_and(|limit| self.reader.live_bytes() >= limit)
    }
}

/// The estimated size of a put, in bytes.
pub fn put_cost(key: &[u8], value: &[u8]) -> u64 {
    PUT_OVERHEAD + (key.len() + value.len()) as u64
}

/// The estimated size of a transaction, in bytes: the size of its larger branch.
pub fn txn_cost(txn: &TxnRequest) -> u64 {
    let branch = |ops: &[api::etcdserverpb::RequestOp]| -> u64 {
        ops.iter()
            .map(|op| match &op.request {
                Some(Request::RequestPut(put)) => put_cost(&put.key, &put.value),
                Some(Request::RequestTxn(nested)) => txn_cost(nested),
                _ => 0,
            })
            .sum()
    };
    branch(&txn.success).max(branch(&txn.failure))
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::{PutRequest, RequestOp};

    use super::*;

    /// etcd #22139: nested transactions cost nothing, so their puts could exceed the quota.
    #[test]
    fn a_nested_put_costs_as_much_as_a_plain_one() {
        let op = |request| RequestOp { request: Some(request) };
        let put = |value: &'static str| {
            op(Request::RequestPut(PutRequest { key: "k".into(), value: value.into(), ..Default::default() }))
        };
        let nested =
            |success, failure| op(Request::RequestTxn(TxnRequest { compare: vec![], success, failure }));
        let cost = |success| txn_cost(&TxnRequest { compare: vec![], success, failure: vec![] });
        assert_eq!(cost(vec![put("v")]), put_cost(b"k", b"v"));
        assert_eq!(cost(vec![nested(vec![], vec![nested(vec![put("v")], vec![])])]), put_cost(b"k", b"v"));
        assert_eq!(
            cost(vec![nested(vec![put("long")], vec![put("v")]), put("v")]),
            put_cost(b"k", b"long") + put_cost(b"k", b"v")
        );
    }
}
