//! The KV service: Range, Put, DeleteRange, Txn, Compact.

use std::sync::Arc;

use api::etcdserverpb::RequestOp;
use api::etcdserverpb::compare::CompareTarget;
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
};
use api::{Method, status};
use bytes::Bytes;
use mvcc::RangeOptions;
use prost::Message as _;
use state::{Command, OpOutput, Output, Permit, TxnOutput, compaction_key, nested_txn, range_options};

use super::caller::{Caller, ReadRight};
use super::route::Written::{Applied, Forwarded};
use super::{
    GrpcResponse, GrpcServer, ReadScope, check, clients, decode, encode, list, memory, route, v2_deletes,
};
use crate::admission::{SMALL_BYTES, Share};
use crate::grpc::pairs::PairCutter;
use crate::grpc::{Failure, Framed, pieces};
use crate::member::MemberState;
use crate::member::access_sampler::AccessSampler;

/// With more keys than this, a response is created on a thread for blocking work, so that it does not delay
/// others.
const LARGE_KEYS: i64 = 1000;
/// The same limit for the size of a single value.
const LARGE_BYTES: usize = 1024 * 1024;
/// If creating a response would take more memory than this, it is sent while it is read. Smaller ones, and so
/// any single value, gain more from the cache of the backend.
const LIST_BYTES: usize = 4 * 1024 * 1024;

/// With more nested operations than this, the size of a transaction is estimated on a thread for blocking work.
const NESTED_OPS_MAX: usize = 128;

/// How many compactions may interrupt a read before it fails.
const OVERTAKEN_MAX: usize = 8;

/// Reads a range for a caller that needs the whole response.
pub(super) async fn range(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    whole(answer_range(server, caller, raw, false).await?)
}

fn whole(response: GrpcResponse) -> Framed {
    match response {
        GrpcResponse::One(frame) => Ok(frame),
        GrpcResponse::Many(_) => unreachable!("no parts were requested"),
    }
}

/// Reads a range. With `in_parts`, a large response is returned [while it is read](list).
pub(super) async fn answer_range(
    server: &Arc<GrpcServer>,
    caller: &Caller,
    raw: Bytes,
    in_parts: bool,
) -> Result<GrpcResponse, Failure> {
    let request: RangeRequest = decode(&raw)?;
    server.admit_role(request.serializable)?;
    check::range(&request)?;
    if !request.serializable {
        server.read(ReadScope::of_range(&request)).await?;
    }
    let right = server.authorize_read(caller, |permit| permit.range(&request)).await?;
    server.member.counters.ranges.add(1);
    // Backups and standbys ask for the revision several times a second.
    if ReadScope::of_range(&request) == ReadScope::Keys {
        server.audit_read(caller, Method::Range, &request.key, &request.range_end);
    }
    let options = range_options(&request);
    let walks = walks_far_back(&server.member.reader, &options);
    if options.count_only {
        if !walks {
            return read(&server.member, &options, &right).map(GrpcResponse::One);
        }
        let member = Arc::clone(&server.member);
        let count = move || read(&member, &options, &right);
        return server.admission.compute(caller.connection, count).await?.map(GrpcResponse::One);
    }
    let many = walks || has_many_keys(&server.member.reader, &options);
    let past = options.revision > 0;
    let guess = server.admission.guess();
    let mut bytes = if many {
        let reader = server.member.reader.clone();
        let options = options.clone();
        server.admission.compute(caller.connection, move || weigh(&reader, &options, guess)).await?
    } else {
        weigh(&server.member.reader, &options, guess)
    };
    if !many && !past && bytes < SMALL_BYTES {
        return read(&server.member, &options, &right).map(GrpcResponse::One);
    }
    let may_be_large = bytes > LIST_BYTES || walks && is_unlimited(&options) && bytes >= guess;
    if in_parts && may_be_large && list::is_possible(&options) {
        let server = Arc::clone(server);
        let caller = caller.clone();
        let request = list::ListRequest { server, caller, options, right, raw };
        // The box keeps the future of small reads small.
        return Box::pin(request.begin()).await.map(GrpcResponse::Many);
    }
    memory::admit_response(server, bytes, |reader| memory::range_is_exact(reader, &options))?;
    loop {
        let share = server.reserve(caller, bytes).await;
        // A page takes milliseconds. On the threads of the connections, many pages would delay all other calls.
        let is_page = bytes >= SMALL_BYTES && !options.range_end.is_empty();
        let (framed, share) = if many || is_page || bytes > LARGE_BYTES {
            let member = Arc::clone(&server.member);
            let options = options.clone();
            let right = right.clone();
            let work = move || (read(&member, &options, &right), share);
            server.admission.run(caller.connection, effort(bytes, many), work).await?
        } else {
            (read(&server.member, &options, &right), share)
        };
        let frame = framed?;
        if caller.is_prepaid || share.allows(frame.len()) {
            return Ok(GrpcResponse::One(share.hold(frame)));
        }
        // The response is larger than expected: the data has grown, or its size could not be estimated.
        // Waiting for a larger share while holding this one could deadlock.
        bytes = 2 * frame.len();
    }
}

/// The size that chooses the threads for a read. A small response from many keys counts as large. A read with a share
/// uses the threads of its class, so that a medium share is not held behind large reads.
const fn effort(bytes: usize, has_many_keys: bool) -> usize {
    if has_many_keys && bytes < SMALL_BYTES { usize::MAX } else { bytes }
}

fn read(member: &MemberState, options: &RangeOptions, right: &ReadRight) -> Framed {
    let result = member.reader.range(options)?;
    right.recheck(&member.users.rules())?;
    let frame = encode::frame(&encode::Range::new(member.header(result.revision), result))?;
    member.access_sampler.read(&options.key, &options.range_end, frame.len());
    Ok(frame)
}

/// Whether the request allows to read many keys.
fn is_unlimited(options: &RangeOptions) -> bool {
    let few = 0 < options.limit && options.limit <= LARGE_KEYS && !options.looks_at_all();
    !options.range_end.is_empty() && !few
}

fn has_many_keys(reader: &mvcc::Reader, options: &RangeOptions) -> bool {
    is_unlimited(options) && reader.count(&options.key, &options.range_end) > LARGE_KEYS
}

/// Whether all keys of a range must be read to find the keys of an old revision, even with a small limit. The
/// number of keys at that revision is not known.
fn walks_far_back(reader: &mvcc::Reader, options: &RangeOptions) -> bool {
    !options.range_end.is_empty() && reader.walks(options)
}

/// Estimates the memory for a response while it is created: the data that was read, and the encoded copy. It is
/// at least `guess` for many keys of an old revision that can only be found on disk.
fn weigh(reader: &mvcc::Reader, options: &RangeOptions, guess: usize) -> usize {
    let bytes = usize::try_from(2 * reader.weigh(options)).unwrap_or(usize::MAX);
    if !is_weighed_on_disk(reader, options) {
        return bytes;
    }
    match reader.weigh_past(options, LARGE_KEYS) {
        Ok(Some(exact)) => usize::try_from(2 * exact).unwrap_or(usize::MAX),
        // The read will fail.
        Err(mvcc::Error::Compacted) => 0,
        Ok(None) | Err(_) => bytes.max(guess),
    }
}

fn is_weighed_on_disk(reader: &mvcc::Reader, options: &RangeOptions) -> bool {
    is_unlimited(options) && walks_far_back(reader, options)
}

/// Reserves memory for what a transaction may compare, read or return as previous pairs. The largest part
/// counts. Also returns on how many bytes the transaction may work.
async fn reserve(
    server: &GrpcServer,
    caller: &Caller,
    request: &Arc<TxnRequest>,
) -> Result<(Share, usize), Failure> {
    let reader = server.member.reader.clone();
    let guess = server.admission.guess();
    let admit = |bytes| memory::admit_response(server, bytes, |reader| memory::txn_is_exact(reader, request));
    if !walks_far(&reader, request, &mut 0) {
        let bytes = weigh_txn(&reader, request, guess);
        admit(bytes)?;
        return Ok((server.reserve(caller, bytes).await, bytes));
    }
    let request = Arc::clone(request);
    let bytes =
        server.admission.compute(caller.connection, move || weigh_txn(&reader, &request, guess)).await?;
    admit(bytes)?;
    Ok((server.reserve(caller, bytes).await, effort(bytes, true)))
}

/// Whether estimating the size of a transaction requires reading many keys. `nested` counts the operations
/// of nested transactions.
fn walks_far(reader: &mvcc::Reader, request: &TxnRequest, nested: &mut usize) -> bool {
    request.success.iter().chain(&request.failure).any(|op| match &op.request {
        Some(Op::RequestRange(range)) => {
            let options = range_options(range);
            has_many_keys(reader, &options) || is_weighed_on_disk(reader, &options)
        }
        Some(Op::RequestDeleteRange(delete)) => delete.prev_kv && has_many_keys(reader, &deleted(delete)),
        // A nested transaction may contain a hundred thousand operations.
        Some(Op::RequestTxn(txn)) => {
            *nested += 1 + txn.compare.len() + txn.success.len() + txn.failure.len();
            *nested > NESTED_OPS_MAX || walks_far(reader, txn, nested)
        }
        Some(Op::RequestPut(_)) | None => false,
    })
}

/// The range of the previous pairs that a delete returns.
fn deleted(request: &DeleteRangeRequest) -> RangeOptions {
    RangeOptions::new(request.key.clone(), request.range_end.clone())
}

/// The key whose previous pair a put returns.
fn replaced(request: &PutRequest) -> RangeOptions {
    RangeOptions::new(request.key.clone(), Bytes::new())
}

fn weigh_txn(reader: &mvcc::Reader, request: &TxnRequest, guess: usize) -> usize {
    let branch = |ops: &[RequestOp]| -> usize {
        let weights = ops.iter().map(|op| match &op.request {
            Some(Op::RequestRange(range)) if range.count_only => 0,
            Some(Op::RequestRange(range)) => weigh(reader, &range_options(range), guess),
            Some(Op::RequestDeleteRange(delete)) if delete.prev_kv => weigh(reader, &deleted(delete), guess),
            Some(Op::RequestPut(put)) if put.prev_kv => weigh(reader, &replaced(put), guess),
            Some(Op::RequestTxn(nested)) => weigh_txn(reader, nested, guess),
            _ => 0,
        });
        weights.fold(0, usize::saturating_add)
    };
    // Range comparisons run one after the other, a few keys at a time, before anything else is read.
    let ranges = request.compare.iter().filter(|compare| !compare.range_end.is_empty());
    let compared = ranges.map(|compare| weigh(reader, &state::compared(compare), guess)).max().unwrap_or(0);
    branch(&request.success).max(branch(&request.failure)).max(compared)
}

pub(super) async fn put(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    let request: &PutRequest = &decode(&raw)?;
    let cost = state::put_cost(&request.key, &request.value);
    let may_be_exempt = compaction_key::is_put(request);
    if !may_be_exempt {
        route::admit(server, cost).await?;
    }
    check::put(request)?;
    let ask = |permit: Permit<'_>| permit.put(request);
    let command = server.authorize_write(caller, Command::put(raw.clone()), ask).await?;
    memory::admit_write(server, |reader| !may_be_exempt && memory::put_grows(reader, request))?;
    let mut share = Share::default();
    if request.prev_kv {
        server.audit_read(caller, Method::Put, &request.key, b"");
        share = server.reserve(caller, weigh(&server.member.reader, &replaced(request), 0)).await;
    }
    let call = (Method::Put, &raw);
    let written = match may_be_exempt {
        // This is rare. The box keeps the future of each call small.
        true => Box::pin(route::compaction_key::write(server, caller, call, cost, command, ask)).await?,
        false => server.write(caller, call, cost, command, ask).await?,
    };
    match written {
        Forwarded(response) => Ok(share.hold(response)),
        Applied(Output::Put { revision, prev }) => {
            let header = Some(server.member.header(revision));
            Ok(share.hold(encode::frame(&encode::Put { header, prev })?))
        }
        Applied(Output::OverQuota(excess)) => Err(clients::over_quota(server, caller, &excess).await),
        Applied(other) => Err(mismatched(&other)),
    }
}

/// Deletes a range for a caller that needs the whole response.
pub(super) async fn delete_range(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    whole(answer_delete(server, caller, raw, false).await?)
}

/// Deletes a range. With `in_parts`, many previous pairs are returned [in pieces](crate::grpc::pairs).
pub(super) async fn answer_delete(
    server: &Arc<GrpcServer>,
    caller: &Caller,
    raw: Bytes,
    in_parts: bool,
) -> Result<GrpcResponse, Failure> {
    let request: &DeleteRangeRequest = &decode(&raw)?;
    check::delete_range(request)?;
    let ask = |permit: Permit<'_>| permit.delete_range(request);
    let split = server.v2.as_ref().and_then(|_| v2_deletes::split_delete(request));
    let (call, command) = match &split {
        Some(txn) => ((Method::Txn, txn), Command::txn(txn.clone())),
        None => ((Method::DeleteRange, &raw), Command::delete_range(raw.clone())),
    };
    let command = server.authorize_write(caller, command, ask).await?;
    let mut share = Share::default();
    let mut began = None;
    if request.prev_kv {
        began = in_parts.then(|| server.member.clock.now());
        server.audit_read(caller, Method::DeleteRange, &request.key, &request.range_end);
        let reader = server.member.reader.clone();
        let deleted = deleted(request);
        let bytes = if has_many_keys(&reader, &deleted) {
            server.admission.compute(caller.connection, move || weigh(&reader, &deleted, 0)).await?
        } else {
            weigh(&reader, &deleted, 0)
        };
        memory::admit_response(server, bytes, |_| true)?;
        share = server.reserve(caller, bytes).await;
    }
    let written = server.write(caller, call, 0, command, ask).await?;
    let written = if split.is_some() { v2_deletes::join_delete(written)? } else { written };
    match written {
        Forwarded(response) => Ok(GrpcResponse::One(share.hold(response))),
        Applied(Output::DeleteRange { revision, deleted, prevs }) => {
            let head =
                encode::DeleteRange { header: Some(server.member.header(revision)), deleted, prevs: vec![] };
            let lengths = || prevs.iter().map(Bytes::len);
            let Some(began) = began.filter(|_| lengths().sum::<usize>() > LARGE_BYTES) else {
                return Ok(GrpcResponse::One(
                    share.hold(encode::frame(&encode::DeleteRange { prevs, ..head })?),
                ));
            };
            let cutter = PairCutter::new(&head.encode_to_vec(), (encode::PREVS, lengths()), Vec::new())?;
            let took = server.member.clock.now().saturating_sub(began);
            server.log_stats(Method::DeleteRange.path(), || caller.clone(), took, &raw, Ok(cutter.length()));
            let send =
                |client: pieces::PieceSender| async move { client.forward(cutter.cut(prevs, share)).await };
            Ok(GrpcResponse::Many(Box::new(
                pieces::spawn(&server.admission, caller.connection, send).of_write(),
            )))
        }
        Applied(other) => Err(mismatched(&other)),
    }
}

pub(super) async fn txn(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    let request = Arc::new(nested_txn::decode(&raw).map_err(|error| Failure::undecodable(&error))?);
    let cost = state::txn_cost(&request);
    let may_be_exempt = compaction_key::is_txn(&request);
    if !may_be_exempt {
        route::admit(server, cost).await?;
    }
    check::txn(&request, server.limits.txn_ops)?;
    let (answer, share) = if check::read_only(&request) {
        let (output, share) = read_txn(server, caller, Arc::clone(&request)).await?;
        (Applied(output), share)
    } else {
        let ask = |permit: Permit<'_>| permit.txn(&request);
        let split = split_around_v2(server, &request)?;
        let proposed = split.as_ref().map_or(&raw, |split| &split.raw);
        let command = server.authorize_write(caller, Command::txn(proposed.clone()), ask).await?;
        memory::admit_write(server, |reader| !may_be_exempt && memory::txn_grows(reader, &request))?;
        let (share, _) = reserve(server, caller, &request).await?;
        let is_forwarded_whole = split.as_ref().is_none_or(|split| !split.is_valid);
        let call = (Method::Txn, if is_forwarded_whole { &raw } else { proposed });
        let written = match may_be_exempt {
            true => Box::pin(route::compaction_key::write(server, caller, call, cost, command, ask)).await?,
            false => server.write(caller, call, cost, command, ask).await?,
        };
        let is_whole = split.is_none() || is_forwarded_whole && matches!(written, Forwarded(_));
        (if is_whole { written } else { v2_deletes::join_txn(&request, written)? }, share)
    };
    match answer {
        Forwarded(response) => {
            server.audit_txn(caller, &request, None);
            Ok(share.hold(response))
        }
        Applied(Output::Txn(output)) => {
            server.audit_txn(caller, &request, Some(&output));
            count_reads(&server.member.access_sampler, &request, &output);
            let header = server.member.header(output.revision);
            Ok(share.hold(encode::frame(&encode::Txn::new(header, output))?))
        }
        Applied(Output::OverQuota(excess)) => Err(clients::over_quota(server, caller, &excess).await),
        Applied(Output::TooLarge { bytes, bytes_max }) => Err(Failure::too_large_to_send(bytes, bytes_max)),
        Applied(other) => Err(mismatched(&other)),
    }
}

/// A transaction whose deletes [skip the v2 keys](v2_deletes).
struct SplitTxn {
    raw: Bytes,
    /// Whether a client could send it. Otherwise a standby forwards the original, and leaves the split to its source.
    is_valid: bool,
}

fn split_around_v2(server: &GrpcServer, request: &TxnRequest) -> Result<Option<SplitTxn>, Failure> {
    if server.v2.is_none() {
        return Ok(None);
    }
    Ok(v2_deletes::split_txn(request)?.map(|split| SplitTxn {
        raw: split.encode_to_vec().into(),
        is_valid: check::txn(&split, server.limits.txn_ops).is_ok(),
    }))
}

/// Counts the ranges of a transaction that were read.
fn count_reads(access_sampler: &AccessSampler, request: &TxnRequest, output: &TxnOutput) {
    let ops = if output.succeeded { &request.success } else { &request.failure };
    for (op, output) in ops.iter().zip(&output.ops) {
        match (&op.request, output) {
            (Some(Op::RequestRange(range)), OpOutput::Range(found)) => {
                access_sampler.read(&range.key, &range.range_end, found.kvs.iter().map(Bytes::len).sum());
            }
            (Some(Op::RequestTxn(nested)), OpOutput::Txn(output)) => {
                count_reads(access_sampler, nested, output);
            }
            _ => {}
        }
    }
}

/// Runs a read-only transaction without a proposal. If all its ranges are serializable, the barrier is not
/// needed either.
async fn read_txn(
    server: &Arc<GrpcServer>,
    caller: &Caller,
    request: Arc<TxnRequest>,
) -> Result<(Output, Share), Failure> {
    if !check::serializable(&request) {
        server.read(ReadScope::Keys).await?;
    }
    let right = server.authorize_read(caller, |permit| permit.txn(&request)).await?;
    let (share, bytes) = reserve(server, caller, &request).await?;
    server.member.counters.txns.add(1);
    let asks_nothing = *request == TxnRequest::default();
    let reader = server.member.reader.clone();
    // As for a range, a switch of threads would cost more than a small read.
    let is_small = bytes < SMALL_BYTES && reads_only_current_keys(&request);
    let evaluate = move || (state::evaluate(&reader, &request, OVERTAKEN_MAX), share);
    let (evaluated, share) =
        if is_small { evaluate() } else { server.admission.run(caller.connection, bytes, evaluate).await? };
    let answer = evaluated?;
    // An empty transaction needs no authentication.
    if !asks_nothing {
        right.recheck(&server.member.users.rules())?;
    }
    Ok((answer, share))
}

/// Whether the weight of a transaction shows all its work. An old revision may need a scan of the disk, and the weight
/// does not add up the comparisons of ranges and values.
fn reads_only_current_keys(request: &TxnRequest) -> bool {
    let is_current =
        |op: &RequestOp| matches!(&op.request, Some(Op::RequestRange(range)) if range.revision <= 0);
    request
        .compare
        .iter()
        .all(|compare| compare.range_end.is_empty() && compare.target() != CompareTarget::Value)
        && request.success.iter().chain(&request.failure).all(is_current)
}

pub(super) async fn compact(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    let request: CompactionRequest = decode(raw)?;
    let command = caller.command(Command::compaction(&request));
    match server.write(caller, (Method::Compact, raw), 0, command, |_| Ok(())).await {
        Ok(Forwarded(response)) => Ok(response),
        Ok(Applied(Output::Compaction { revision, running })) => {
            if request.physical {
                server.member.compactions.finished(running.revision()).await;
            }
            let header = Some(server.member.header(revision));
            encode::frame(&CompactionResponse { header })
        }
        Ok(Applied(other)) => Err(mismatched(&other)),
        Err(refusal) => {
            if request.physical && refusal == status::COMPACTED.into() {
                server.member.compactions.idle().await;
            }
            Err(refusal)
        }
    }
}

/// The result of applying does not match the command. This is a bug.
pub(super) fn mismatched(output: &Output) -> Failure {
    Failure::internal(format!("unexpected result of an applied command: {output:?}"))
}

#[cfg(test)]
mod tests {
    use api::LeaseId;
    use api::etcdserverpb::Compare;
    use api::etcdserverpb::compare::CompareTarget;
    use backend::MemBackend;

    use super::*;

    /// Comparing values reads every value of the range, although the result is a single flag.
    #[test]
    fn compared_ranges_count_towards_the_budget() {
        let mut store = mvcc::Store::open(Arc::new(MemBackend::new())).unwrap();
        let mut txn = store.write();
        for key in ["a", "b", "c"] {
            txn.put(key.into(), vec![0; 1000].into(), LeaseId::NONE).unwrap();
        }
        txn.commit().unwrap();
        let weight = |target: CompareTarget| {
            let compare = Compare {
                key: "a".into(),
                range_end: "z".into(),
                target: target.into(),
                ..Compare::default()
            };
            weigh_txn(&store.reader(), &TxnRequest { compare: vec![compare], ..TxnRequest::default() }, 0)
        };
        assert!(weight(CompareTarget::Value) > 3000);
        assert!(weight(CompareTarget::Mod) < 1000, "the index contains the revisions");
    }
}
