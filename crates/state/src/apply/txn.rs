//! Transactions: evaluate the comparisons, choose the branches, check their operations, then execute them.
//!
//! All comparisons, also in nested transactions, see the state before the transaction. All checks
//! that could reject an operation come before the first write, so execution cannot fail halfway. Every member
//! checks the ranges, but only the one with a waiting client reads them ([`reads`](super::reads)).
//!
//! The behaviour follows etcd's `server/etcdserver/txn/txn.go`.

mod compare;

use api::LeaseId;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use api::status::{self, Status};
use mvcc::{KeyMeta, RangeOptions, RangeResult, ReadTxn, Reader, WriteTxn};

pub use self::compare::compared;
use self::compare::holds;
use super::kv::{self, Put};
use super::prefix_quotas::{self, Write};
use super::reads::{Awaited, Reads};
use crate::{Error, Fatal, OpOutput, Output, ReplicatedState, TxnOutput, range_options};

/// A view of the keys for comparisons and ranges. A reader or the writer provides it.
trait View {
    fn range(&self, options: &RangeOptions) -> mvcc::Result<RangeResult>;
    fn lookup(&self, key: &[u8]) -> Option<KeyMeta>;
    fn revision(&self) -> i64;
    fn compact_revision(&self) -> i64;
}

macro_rules! views {
    ($($view:ty),*) => {$(
        impl View for $view {
            fn range(&self, options: &RangeOptions) -> mvcc::Result<RangeResult> {
                self.range(options)
            }
            fn lookup(&self, key: &[u8]) -> Option<KeyMeta> {
                self.lookup(key)
            }
            fn revision(&self) -> i64 {
                self.revision()
            }
            fn compact_revision(&self) -> i64 {
                self.compact_revision()
            }
        }
    )*};
}

views!(ReadTxn, WriteTxn<'_>);

/// The chosen branch of a transaction, including the chosen branches of nested transactions.
struct Path<'a> {
    succeeded: bool,
    ops: &'a [RequestOp],
    /// The branches of the nested transactions in `ops`, in order.
    nested: Vec<Self>,
}

impl<'a> Path<'a> {
    fn choose(view: &impl View, txn: &'a TxnRequest) -> mvcc::Result<Self> {
        let mut succeeded = true;
        for compare in &txn.compare {
            if !holds(view, compare)? {
                succeeded = false;
                break;
            }
        }
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let mut nested = Vec::new();
        for op in ops {
            if let Some(Request::RequestTxn(txn)) = &op.request {
                nested.push(Path::choose(view, txn)?);
            }
        }
        Ok(Self { succeeded, ops, nested })
    }
}

/// Evaluates a read-only transaction on the committed state.
///
/// A compaction during the read invalidates the view, although the next view still has the requested data. So the
/// transaction is evaluated up to `attempts` times.
///
/// # Errors
/// Refuses a revision that is compacted or in the future. A failure of the backend is fatal.
pub fn evaluate(reader: &Reader, txn: &TxnRequest, attempts: usize) -> Result<Output, Error> {
    (0..attempts)
        .map(|_| evaluate_once(reader, txn))
        .find(|result| !matches!(result, Err(Error::Fatal(Fatal::Mvcc(mvcc::Error::Compacted)))))
        .unwrap_or(Err(status::COMPACTED.into()))
}

fn evaluate_once(reader: &Reader, txn: &TxnRequest) -> Result<Output, Error> {
    let view = reader.read();
    let path = Path::choose(&view, txn)?;
    check(&view, &path, &|_| Ok(()))?;
    let awaited = || true;
    let mut reads = Reads::new(reader, &awaited);
    let mut ops = Vec::with_capacity(path.ops.len());
    for op in path.ops {
        if let Some(Request::RequestRange(request)) = &op.request {
            ops.extend(range(&view, request, &mut reads)?);
        }
    }
    Ok(reads.finish(TxnOutput { revision: view.revision(), succeeded: path.succeeded, ops }))
}

/// Reads a range, unless the result is no longer needed.
fn range(view: &impl View, request: &RangeRequest, reads: &mut Reads<'_>) -> mvcc::Result<Option<OpOutput>> {
    if !reads.are_wanted() {
        return Ok(None);
    }
    let found = view.range(&range_options(request))?;
    reads.count(&found.kvs);
    Ok(Some(OpOutput::Range(found)))
}

/// Checks the operations of the chosen branches in order, puts with the given function.
fn check(
    view: &impl View,
    path: &Path<'_>,
    put: &impl Fn(&PutRequest) -> Result<(), Status>,
) -> Result<(), Status> {
    let mut nested = path.nested.iter();
    for op in path.ops {
        match &op.request {
            Some(Request::RequestRange(request)) => check_range(view, request)?,
            Some(Request::RequestPut(request)) => put(request)?,
            Some(Request::RequestTxn(_)) => {
                if let Some(path) = nested.next() {
                    check(view, path, put)?;
                }
            }
            Some(Request::RequestDeleteRange(_)) | None => {}
        }
    }
    Ok(())
}

/// Unlike in a plain range, a negative revision does not mean the current one: it counts as compacted.
fn check_range(view: &impl View, request: &RangeRequest) -> Result<(), Status> {
    match request.revision {
        0 => Ok(()),
        revision if revision > view.revision() => Err(status::FUTURE_REV),
        revision if revision < view.compact_revision() => Err(status::COMPACTED),
        _ => Ok(()),
    }
}

/// Checks that the lease exists, and also the key if the put keeps its value or lease.
fn check_put(state: &ReplicatedState, txn: &WriteTxn<'_>, request: &PutRequest) -> Result<(), Status> {
    if (request.ignore_value || request.ignore_lease) && txn.lookup(&request.key).is_none() {
        return Err(status::KEY_NOT_FOUND);
    }
    let lease = LeaseId::new(request.lease);
    if !lease.is_none() && !state.lessor.contains(lease) {
        return Err(status::LEASE_NOT_FOUND);
    }
    Ok(())
}

/// A put with `ignore_value` or `ignore_lease` fails if an earlier operation of the transaction deletes its
/// key. etcd crashes in this case. It is only possible with a delete of all keys from a given one, which
/// etcd's check for duplicate keys misses.
fn check_taken_away(path: &Path<'_>) -> Result<(), Status> {
    /// `deleted` is the first key of the range to the end of the keyspace that was deleted.
    fn walk<'a>(path: &'a Path<'_>, deleted: &mut Option<&'a [u8]>) -> Result<(), Status> {
        let mut nested = path.nested.iter();
        for op in path.ops {
            match &op.request {
                Some(Request::RequestDeleteRange(request)) if request.range_end.as_ref() == [0] => {
                    *deleted = Some(deleted.map_or(&request.key[..], |from| from.min(&request.key)));
                }
                Some(Request::RequestPut(PutRequest { key, ignore_value, ignore_lease, .. }))
                    if (*ignore_value || *ignore_lease) && deleted.is_some_and(|from| key[..] >= *from) =>
                {
                    return Err(status::KEY_NOT_FOUND);
                }
                Some(Request::RequestTxn(_)) => {
                    if let Some(path) = nested.next() {
                        walk(path, deleted)?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
    walk(path, &mut None)
}

pub(super) fn apply(
    state: &ReplicatedState,
    txn: &mut WriteTxn<'_>,
    request: &TxnRequest,
    is_exempt: bool,
    awaited: Awaited<'_>,
) -> Result<Output, Error> {
    let path = Path::choose(txn, request)?;
    check(txn, &path, &|request| check_put(state, txn, request))?;
    check_taken_away(&path)?;
    if !is_exempt && let Some(excess) = prefix_quotas::check(state, txn, || writes(&path)) {
        return Ok(Output::OverQuota(excess));
    }
    let mut reads = Reads::new(&state.reader, awaited);
    let mut output = execute(state, txn, &path, &mut reads)?;
    output.revision = txn.end_request();
    if !is_exempt && puts(&path) && state.quota.exceeded() {
        return Err(status::NO_SPACE.into());
    }
    Ok(reads.finish(output))
}

/// The puts and deletes in the order in which they are executed.
fn writes<'a>(path: &Path<'a>) -> Vec<Write<'a>> {
    let mut nested = path.nested.iter();
    let mut found = Vec::with_capacity(path.ops.len());
    for op in path.ops {
        match &op.request {
            Some(Request::RequestPut(request)) => found.push(Write::Put(request)),
            Some(Request::RequestDeleteRange(request)) => found.push(Write::Delete(request)),
            Some(Request::RequestTxn(_)) => found.extend(nested.next().into_iter().flat_map(writes)),
            Some(Request::RequestRange(_)) | None => {}
        }
    }
    found
}

fn puts(path: &Path<'_>) -> bool {
    path.ops.iter().any(|op| matches!(op.request, Some(Request::RequestPut(_))))
        || path.nested.iter().any(puts)
}

/// Executes all writes, and reads as long as results are needed. After that the output is incomplete and is
/// not returned to the client.
fn execute(
    state: &ReplicatedState,
    txn: &mut WriteTxn<'_>,
    path: &Path<'_>,
    reads: &mut Reads<'_>,
) -> Result<TxnOutput, Error> {
    let mut nested = path.nested.iter();
    let mut ops = Vec::with_capacity(path.ops.len());
    for op in path.ops {
        match &op.request {
            Some(Request::RequestRange(request)) => ops.extend(range(txn, request, reads)?),
            Some(Request::RequestPut(request)) => ops.push(put(state, txn, request, reads)?),
            Some(Request::RequestDeleteRange(request)) => {
                let with_prevs = request.prev_kv && reads.are_wanted();
                let (deleted, prevs) = kv::delete(state, txn, request, with_prevs)?;
                reads.count(&prevs);
                ops.push(OpOutput::DeleteRange { revision: txn.open_revision(), deleted, prevs });
            }
            Some(Request::RequestTxn(_)) => {
                let path = nested.next().expect("every nested transaction has a path");
                ops.push(OpOutput::Txn(execute(state, txn, path, reads)?));
            }
            // Rejected before it was proposed.
            None => {}
        }
    }
    Ok(TxnOutput { revision: txn.open_revision(), succeeded: path.succeeded, ops })
}

fn put(
    state: &ReplicatedState,
    txn: &mut WriteTxn<'_>,
    request: &PutRequest,
    reads: &mut Reads<'_>,
) -> Result<OpOutput, Error> {
    // Earlier operations have written already, so the transaction can no longer be refused.
    let put = Put::resolve(state, txn, request).map_err(|error| match error {
        Error::Refused(status) => mvcc::Error::invariant(format!("a checked put failed: {status}")).into(),
        fatal @ Error::Fatal(_) => fatal,
    })?;
    let prev = put.write(state, txn, request, request.prev_kv && reads.are_wanted())?;
    reads.count(&prev);
    Ok(OpOutput::Put { revision: txn.open_revision(), prev })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testing::open;

    #[test]
    fn a_transaction_with_a_too_large_response_still_writes() {
        let machine = open(1, &Arc::default());
        let state = Arc::clone(machine.state());
        let mut store = machine.into_store();
        let mut txn = store.write();
        txn.put("k".into(), vec![0; 1000].into(), LeaseId::NONE).unwrap();
        txn.end_request();

        let op = |request| RequestOp { request: Some(request) };
        let range = RangeRequest { key: "k".into(), ..Default::default() };
        let put = PutRequest { key: "last".into(), ..Default::default() };
        let mut success = vec![op(Request::RequestRange(range)); 100];
        success.push(op(Request::RequestPut(put)));
        let request = TxnRequest { success, ..Default::default() };
        let path = Path::choose(&txn, &request).unwrap();
        let awaited = || true;
        let mut reads = Reads::up_to(2500, &awaited);
        let output = execute(&state, &mut txn, &path, &mut reads).unwrap();
        assert_eq!(output.ops.len(), 3 + 1, "reading stops after the third range, and the put is executed");
        assert!(matches!(reads.finish(output), Output::TooLarge { bytes: 3000..4000, bytes_max: 2500 }));
        assert!(txn.lookup(b"last").is_some());
    }
}
