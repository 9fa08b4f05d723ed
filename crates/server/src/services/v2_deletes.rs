//! Keeps the keys of the v2 API out of wide v3 deletes. etcd has two stores, so its `del "" --from-key` leaves them.
//!
//! The member that receives a delete replaces it by its parts before and behind the v2 keys, in one transaction. It joins
//! their results again. The log has ordinary commands, which members of any version and with any flags apply alike.
//!
//! A delete that begins at the prefix of the v2 keys, or behind it, names them and is not split.

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use api::status::{self, Status};
use bytes::Bytes;
use prost::Message as _;
use state::{OpOutput, Output, TxnOutput};

use super::route::Written;
use super::{decode, encode};
use crate::grpc::{Failure, PREFIX_BYTES};

/// The end of a range that has all keys from its first one.
const NO_END: &[u8] = &[0];

/// The parts of a delete around the v2 keys; `None` if the delete stays as it is.
fn parts(delete: &DeleteRangeRequest) -> Option<Vec<DeleteRangeRequest>> {
    if delete.range_end.is_empty() || delete.key >= v2::PREFIX.as_bytes() {
        return None;
    }
    let (first, end) = v2::keys();
    let passes = |key: &Bytes| delete.range_end == NO_END || delete.range_end > *key;
    if !passes(&first) {
        return None;
    }
    let before = DeleteRangeRequest { range_end: first, ..delete.clone() };
    let behind = passes(&end).then(|| DeleteRangeRequest { key: end, ..delete.clone() });
    Some([before].into_iter().chain(behind).collect())
}

fn delete_op(delete: DeleteRangeRequest) -> RequestOp {
    RequestOp { request: Some(Request::RequestDeleteRange(delete)) }
}

/// The encoded transaction that replaces a delete, if that covers the v2 keys.
pub(super) fn split_delete(delete: &DeleteRangeRequest) -> Option<Bytes> {
    let success = parts(delete)?.into_iter().map(delete_op).collect();
    Some(TxnRequest { success, ..TxnRequest::default() }.encode_to_vec().into())
}

/// Turns the result of [`split_delete`]'s transaction into the result of the delete.
pub(super) fn join_delete(written: Written) -> Result<Written, Failure> {
    Ok(match written {
        Written::Applied(Output::Txn(TxnOutput { revision, ops, .. })) => {
            match ops.into_iter().reduce(joined_output) {
                Some(OpOutput::DeleteRange { deleted, prevs, .. }) => {
                    Written::Applied(Output::DeleteRange { revision, deleted, prevs })
                }
                _ => return Err(Failure::internal("a split delete has no result")),
            }
        }
        Written::Applied(Output::TooLarge { bytes, bytes_max }) => {
            return Err(Failure::too_large_to_send(bytes, bytes_max));
        }
        Written::Applied(other) => Written::Applied(other),
        Written::Forwarded(frame) => {
            let TxnResponse { header, responses, .. } = decode(&frame.slice(PREFIX_BYTES..))?;
            match responses.into_iter().filter_map(|op| op.response).reduce(joined_response) {
                Some(Response::ResponseDeleteRange(delete)) => {
                    Written::Forwarded(encode::frame(&DeleteRangeResponse { header, ..delete })?)
                }
                _ => return Err(Failure::internal("the source sent no result of a split delete")),
            }
        }
    })
}

/// The transaction with each delete that covers the v2 keys replaced by its parts; `None` if it has no such delete.
pub(super) fn split_txn(txn: &TxnRequest) -> Result<Option<TxnRequest>, Status> {
    if !needs_split(txn) {
        return Ok(None);
    }
    check_taken_away(txn, None)?;
    Ok(Some(split(txn)))
}

fn needs_split(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestDeleteRange(delete)) => parts(delete).is_some(),
        Some(Request::RequestTxn(nested)) => needs_split(nested),
        _ => false,
    })
}

/// The parts are siblings, because a deeper transaction might exceed the depth that members decode.
fn split(txn: &TxnRequest) -> TxnRequest {
    let branch = |ops: &[RequestOp]| {
        let mut split_ops = Vec::new();
        for op in ops {
            match &op.request {
                Some(Request::RequestDeleteRange(delete)) => {
                    split_ops.extend(
                        parts(delete).unwrap_or_else(|| vec![delete.clone()]).into_iter().map(delete_op),
                    );
                }
                Some(Request::RequestTxn(nested)) => {
                    split_ops.push(RequestOp { request: Some(Request::RequestTxn(split(nested))) });
                }
                _ => split_ops.push(op.clone()),
            }
        }
        split_ops
    };
    TxnRequest { compare: txn.compare.clone(), success: branch(&txn.success), failure: branch(&txn.failure) }
}

/// Refuses a put that keeps the value or the lease of a key which the first part of a split delete may have taken away.
///
/// Apply refuses such a put only behind a delete without an end, and the first part has an end. The put would then fail after
/// the delete has run, which stops every member. The branches are not known yet, so each possible path counts.
///
/// `deleted` is the lowest key of the split deletes before the transaction. Returns the same for its end.
fn check_taken_away<'a>(
    txn: &'a TxnRequest,
    deleted: Option<&'a Bytes>,
) -> Result<Option<&'a Bytes>, Status> {
    let mut lowest = deleted;
    for branch in [&txn.success, &txn.failure] {
        let mut deleted = deleted;
        for op in branch {
            match &op.request {
                Some(Request::RequestDeleteRange(delete)) if parts(delete).is_some() => {
                    deleted = deleted.into_iter().chain([&delete.key]).min();
                }
                Some(Request::RequestPut(put))
                    if (put.ignore_value || put.ignore_lease)
                        && deleted.is_some_and(|first| put.key >= *first && put.key < v2::keys().0) =>
                {
                    return Err(status::KEY_NOT_FOUND);
                }
                Some(Request::RequestTxn(nested)) => deleted = check_taken_away(nested, deleted)?,
                _ => {}
            }
        }
        lowest = lowest.into_iter().chain(deleted).min();
    }
    Ok(lowest)
}

/// Turns the result of [`split_txn`]'s transaction into the result of the client's transaction.
pub(super) fn join_txn(txn: &TxnRequest, written: Written) -> Result<Written, Failure> {
    Ok(match written {
        Written::Applied(Output::Txn(mut output)) => {
            join_outputs(txn, &mut output);
            Written::Applied(Output::Txn(output))
        }
        Written::Applied(other) => Written::Applied(other),
        Written::Forwarded(frame) => {
            let mut response: TxnResponse = decode(&frame.slice(PREFIX_BYTES..))?;
            join_responses(txn, &mut response);
            Written::Forwarded(encode::frame(&response)?)
        }
    })
}

/// Each operation of the branch that has run, with the number of its results.
fn executed(txn: &TxnRequest, succeeded: bool) -> impl Iterator<Item = (&Request, usize)> {
    let branch = if succeeded { &txn.success } else { &txn.failure };
    branch.iter().filter_map(|op| op.request.as_ref()).map(|request| match request {
        Request::RequestDeleteRange(delete) => (request, parts(delete).map_or(1, |parts| parts.len())),
        _ => (request, 1),
    })
}

fn join_outputs(txn: &TxnRequest, output: &mut TxnOutput) {
    let mut results = std::mem::take(&mut output.ops).into_iter();
    for (request, count) in executed(txn, output.succeeded) {
        let mut result = results.by_ref().take(count).reduce(joined_output);
        if let (Request::RequestTxn(nested), Some(OpOutput::Txn(output))) = (request, &mut result) {
            join_outputs(nested, output);
        }
        output.ops.extend(result);
    }
}

fn join_responses(txn: &TxnRequest, response: &mut TxnResponse) {
    let mut results = std::mem::take(&mut response.responses).into_iter().filter_map(|op| op.response);
    for (request, count) in executed(txn, response.succeeded) {
        let mut result = results.by_ref().take(count).reduce(joined_response);
        if let (Request::RequestTxn(nested), Some(Response::ResponseTxn(response))) = (request, &mut result) {
            join_responses(nested, response);
        }
        response.responses.push(ResponseOp { response: result });
    }
}

/// The result of two parts. The later part has the revision after both.
fn joined_output(before: OpOutput, mut behind: OpOutput) -> OpOutput {
    if let OpOutput::DeleteRange { deleted: count, prevs: pairs, .. } = before
        && let OpOutput::DeleteRange { deleted, prevs, .. } = &mut behind
    {
        *deleted += count;
        prevs.splice(..0, pairs);
    }
    behind
}

/// Like [`joined_output`], for the response of a standby's source.
fn joined_response(before: Response, mut behind: Response) -> Response {
    if let Response::ResponseDeleteRange(before) = before
        && let Response::ResponseDeleteRange(behind) = &mut behind
    {
        behind.deleted = behind.deleted.saturating_add(before.deleted);
        behind.prev_kvs.splice(..0, before.prev_kvs);
    }
    behind
}
