//! Applies puts, deletes and compactions, and updates the leases of the keys.

use api::LeaseId;
use api::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
use api::status;
use bytes::Bytes;
use mvcc::WriteTxn;

use super::prefix_quotas::{self, Write};
use super::reads::Awaited;
use crate::{Error, Output, ReplicatedState};

pub(super) fn put(
    state: &ReplicatedState,
    txn: &mut WriteTxn<'_>,
    request: &PutRequest,
    is_exempt: bool,
    awaited: Awaited<'_>,
) -> Result<Output, Error> {
    let put = Put::resolve(state, txn, request)?;
    if !is_exempt && let Some(excess) = prefix_quotas::check(state, txn, || vec![Write::Put(request)]) {
        return Ok(Output::OverQuota(excess));
    }
    let prev = put.write(state, txn, request, request.prev_kv && awaited())?;
    let revision = txn.end_request();
    // As in etcd, the put takes effect although the client gets this error.
    if !is_exempt && state.quota.exceeded() {
        return Err(status::NO_SPACE.into());
    }
    Ok(Output::Put { revision, prev })
}

/// A put after resolving `ignore_value` and `ignore_lease`.
pub(super) struct Put {
    value: Bytes,
    lease: LeaseId,
}

impl Put {
    /// Checks that the lease exists, and also the key if the put keeps its value or lease.
    pub(super) fn resolve(
        state: &ReplicatedState,
        txn: &WriteTxn<'_>,
        request: &PutRequest,
    ) -> Result<Self, Error> {
        let mut lease = LeaseId::new(request.lease);
        if !lease.is_none() && !state.lessor.contains(lease) {
            return Err(status::LEASE_NOT_FOUND.into());
        }
        let mut value = request.value.clone();
        if request.ignore_value || request.ignore_lease {
            let meta = txn.lookup(&request.key).ok_or(status::KEY_NOT_FOUND)?;
            if request.ignore_lease {
                lease = meta.lease;
            }
            if request.ignore_value {
                value = txn.previous(&request.key)?.ok_or(status::KEY_NOT_FOUND)?.value;
            }
        }
        Ok(Self { value, lease })
    }

    /// Writes the key, updates its lease, and returns the previous key-value pair if `with_prev`.
    pub(super) fn write(
        self,
        state: &ReplicatedState,
        txn: &mut WriteTxn<'_>,
        request: &PutRequest,
        with_prev: bool,
    ) -> mvcc::Result<Option<Bytes>> {
        let prev = if with_prev { txn.previous_kv(&request.key)? } else { None };
        let old = txn
            .put(request.key.clone(), self.value, self.lease)?
            .map_or(LeaseId::NONE, |previous| previous.lease);
        if old != self.lease {
            if !old.is_none() {
                state.lessor.detach(old, &request.key);
            }
            if !self.lease.is_none() {
                state.lessor.attach(self.lease, &request.key).map_err(|error| {
                    mvcc::Error::invariant(format!("a lease disappeared after it was checked: {error}"))
                })?;
            }
        }
        Ok(prev)
    }
}

pub(super) fn delete_range(
    state: &ReplicatedState,
    txn: &mut WriteTxn<'_>,
    request: &DeleteRangeRequest,
    awaited: Awaited<'_>,
) -> Result<Output, Error> {
    let (deleted, prevs) = delete(state, txn, request, request.prev_kv && awaited())?;
    Ok(Output::DeleteRange { revision: txn.end_request(), deleted, prevs })
}

/// Deletes keys and detaches them from their leases. Returns the number of keys and, if `with_prevs`, the
/// previous key-value pairs.
pub(super) fn delete(
    state: &ReplicatedState,
    txn: &mut WriteTxn<'_>,
    request: &DeleteRangeRequest,
    with_prevs: bool,
) -> mvcc::Result<(i64, Vec<Bytes>)> {
    let prevs = if with_prevs {
        txn.range(&mvcc::RangeOptions::new(request.key.clone(), request.range_end.clone()))?.kvs
    } else {
        Vec::new()
    };
    let mut deleted = 0;
    txn.delete_many(&request.key, &request.range_end, |key, previous| {
        deleted += 1;
        if !previous.lease.is_none() {
            state.lessor.detach(previous.lease, key);
        }
    })?;
    Ok((deleted, prevs))
}

pub(super) fn compact(txn: &mut WriteTxn<'_>, request: &CompactionRequest) -> Result<Output, Error> {
    match txn.compact(request.revision) {
        Ok(running) => Ok(Output::Compaction { revision: txn.revision(), running }),
        Err(mvcc::Error::Compacted) => Err(status::COMPACTED.into()),
        Err(mvcc::Error::FutureRevision) => Err(status::FUTURE_REV.into()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::{LeaseGrantRequest, RequestOp, TxnRequest};
    use backend::MemBackend;
    use prost::Message as _;

    use super::*;
    use crate::testing::{Member, options};
    use crate::{Command, Options, StateMachine};

    /// There was space when the requests arrived, but other requests have used it since. As in etcd, they are
    /// written although the clients get an error.
    #[test]
    fn a_write_over_the_quota_at_apply_takes_effect_and_returns_no_space() {
        let options = Options { quota_bytes: Some(100), ..options(1) };
        let mut member = Member::of(StateMachine::open(Arc::new(MemBackend::new()), options).unwrap());
        let mut refusal = |command: Command| member.apply(1, command.entry()).responses.remove(0).1.err();
        let request = |key: &'static str| PutRequest {
            key: key.into(),
            value: vec![0; 100].into(),
            ..PutRequest::default()
        };
        let put = |key| Command::put(request(key).encode_to_vec().into());
        assert_eq!(refusal(put("fits")), None);

        assert_eq!(refusal(put("alone")), Some(status::NO_SPACE));
        let op = RequestOp { request: Some(Request::RequestPut(request("in a transaction"))) };
        let txn = TxnRequest { success: vec![op], ..TxnRequest::default() };
        assert_eq!(refusal(Command::txn(txn.encode_to_vec().into())), Some(status::NO_SPACE));
        let grant = LeaseGrantRequest { ttl: 10, id: 7 };
        assert_eq!(refusal(Command::lease_grant(&grant)), Some(status::NO_SPACE));
        assert_eq!(member.state.reader.keys(), 3);
        assert!(member.state.lessor.contains(LeaseId::new(7)));
    }
}
