//! Checks the arguments of requests in etcd's order, before they are proposed or read.
//!
//! Reference: etcd, `server/etcdserver/api/v3rpc/key.go`.

use std::collections::{BTreeMap, BTreeSet};

use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use api::status::{self, Status};
use bytes::Bytes;

type CheckResult<T> = Result<T, Status>;

pub(crate) fn range(request: &RangeRequest) -> CheckResult<()> {
    if request.key.is_empty() {
        return Err(status::EMPTY_KEY);
    }
    let known =
        SortOrder::try_from(request.sort_order).is_ok() && SortTarget::try_from(request.sort_target).is_ok();
    if known { Ok(()) } else { Err(status::INVALID_SORT_OPTION) }
}

/// Checks a streamed range, which supports neither sorting nor filters.
pub(crate) fn range_stream(request: &RangeRequest) -> CheckResult<()> {
    range(request)?;
    let key_order = request.sort_order() == SortOrder::None
        || (request.sort_order() == SortOrder::Ascend && request.sort_target() == SortTarget::Key);
    if !key_order {
        return Err(status::RANGE_STREAM_SORT);
    }
    let filtered = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if filtered.iter().any(|bound| *bound != 0) {
        return Err(status::RANGE_STREAM_FILTER);
    }
    Ok(())
}

pub(crate) fn put(request: &PutRequest) -> CheckResult<()> {
    if request.key.is_empty() {
        return Err(status::EMPTY_KEY);
    }
    // Applying such an entry would stop every member.
    mvcc::check_size(request.key.len(), request.value.len()).map_err(|_| status::REQUEST_TOO_LARGE)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(status::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(status::LEASE_PROVIDED);
    }
    Ok(())
}

pub(crate) fn delete_range(request: &DeleteRangeRequest) -> CheckResult<()> {
    if request.key.is_empty() { Err(status::EMPTY_KEY) } else { Ok(()) }
}

/// Checks the number of operations and the arguments of a transaction and its nested ones, then keys that are
/// written twice.
pub(crate) fn txn(request: &TxnRequest, ops_max: usize) -> CheckResult<()> {
    txn_ops(request, ops_max)?;
    keys_once(&request.success)?;
    keys_once(&request.failure)?;
    Ok(())
}

fn txn_ops(request: &TxnRequest, budget: usize) -> CheckResult<()> {
    let widest = request.compare.len().max(request.success.len()).max(request.failure.len());
    if widest > budget {
        return Err(status::TOO_MANY_OPS);
    }
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(status::EMPTY_KEY);
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(request)) => range(request)?,
            Some(Request::RequestPut(request)) => put(request)?,
            Some(Request::RequestDeleteRange(request)) => delete_range(request)?,
            Some(Request::RequestTxn(request)) => txn_ops(request, budget - widest)?,
            None => return Err(status::KEY_NOT_FOUND),
        }
    }
    Ok(())
}

/// The keys that a list of operations puts and deletes.
#[derive(Default)]
struct WrittenKeys {
    puts: BTreeSet<Bytes>,
    deletes: KeyRanges,
}

/// A set of keys as disjoint ranges: a map from each start to its end. With nested transactions there may be
/// a hundred thousand deletes.
#[derive(Default)]
struct KeyRanges(BTreeMap<Bytes, Bytes>);

impl KeyRanges {
    /// Adds the keys of a delete. As in etcd, a range with the end `\0` (all keys from the start) is ignored.
    fn delete(&mut self, request: &DeleteRangeRequest) {
        let end = if request.range_end.is_empty() {
            [&request.key, &[0][..]].concat().into()
        } else {
            request.range_end.clone()
        };
        self.add(request.key.clone(), end);
    }

    fn add(&mut self, mut start: Bytes, mut end: Bytes) {
        if start >= end {
            return;
        }
        while let Some((from, to)) = self.last_up_to(&end)
            && to >= start
        {
            self.0.remove(&from);
            start = start.min(from);
            end = end.max(to);
        }
        self.0.insert(start, end);
    }

    fn extend(&mut self, others: Self) {
        others.0.into_iter().for_each(|(start, end)| self.add(start, end));
    }

    /// Returns the last range that starts at or before the key.
    fn last_up_to(&self, key: &Bytes) -> Option<(Bytes, Bytes)> {
        let (start, end) = self.0.range::<Bytes, _>(..=key).next_back()?;
        Some((start.clone(), end.clone()))
    }

    fn contains(&self, key: &Bytes) -> bool {
        self.last_up_to(key).is_some_and(|(_, end)| *key < end)
    }
}

/// Checks that a list of operations writes each key at most once, whichever branches its nested transactions
/// take.
///
/// The rules follow etcd's `checkIntervals`, including its gaps. A nested transaction may put a key in
/// both of its branches. It may also put a key that a later sibling deletes, but not one that an earlier
/// sibling has deleted.
fn keys_once(ops: &[RequestOp]) -> CheckResult<WrittenKeys> {
    let mut written = WrittenKeys::default();
    for op in ops {
        if let Some(Request::RequestDeleteRange(request)) = &op.request {
            written.deletes.delete(request);
        }
    }
    for op in ops {
        let Some(Request::RequestTxn(request)) = &op.request else { continue };
        let taken = keys_once(&request.success)?;
        let untaken = keys_once(&request.failure)?;
        let collides = |key: &Bytes| written.puts.contains(key) || written.deletes.contains(key);
        if taken.puts.iter().any(collides) {
            return Err(status::DUPLICATE_KEY);
        }
        let collides_otherwise = |key: &Bytes| {
            (written.puts.contains(key) && !taken.puts.contains(key)) || written.deletes.contains(key)
        };
        if untaken.puts.iter().any(collides_otherwise) {
            return Err(status::DUPLICATE_KEY);
        }
        written.puts.extend(taken.puts);
        written.puts.extend(untaken.puts);
        written.deletes.extend(taken.deletes);
        written.deletes.extend(untaken.deletes);
    }
    for op in ops {
        let Some(Request::RequestPut(request)) = &op.request else { continue };
        if written.deletes.contains(&request.key) || !written.puts.insert(request.key.clone()) {
            return Err(status::DUPLICATE_KEY);
        }
    }
    Ok(written)
}

/// Whether all operations in both branches are ranges, so that the transaction cannot change anything.
pub(crate) fn read_only(request: &TxnRequest) -> bool {
    request
        .success
        .iter()
        .chain(&request.failure)
        .all(|op| matches!(op.request, Some(Request::RequestRange(_))))
}

/// Whether all ranges of a read-only transaction are serializable.
pub(crate) fn serializable(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| match &op.request {
        Some(Request::RequestRange(range)) => range.serializable,
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(request: Request) -> RequestOp {
        RequestOp { request: Some(request) }
    }
    fn put_of(key: &str) -> RequestOp {
        op(Request::RequestPut(PutRequest { key: key.to_owned().into(), ..Default::default() }))
    }
    fn delete_of(key: &str, end: &str) -> RequestOp {
        op(Request::RequestDeleteRange(DeleteRangeRequest {
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
            ..Default::default()
        }))
    }
    fn range_of(key: &str) -> RequestOp {
        op(Request::RequestRange(RangeRequest { key: key.to_owned().into(), ..Default::default() }))
    }
    fn nested(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
        op(Request::RequestTxn(TxnRequest { compare: Vec::new(), success, failure }))
    }
    fn check(success: Vec<RequestOp>) -> CheckResult<()> {
        txn(&TxnRequest { compare: Vec::new(), success, failure: Vec::new() }, 128)
    }

    #[test]
    fn transactions_may_write_a_key_only_once() {
        let refused = [
            vec![put_of("a"), put_of("a")],
            vec![put_of("a"), delete_of("a", "")],
            vec![delete_of("a", "c"), put_of("b")],
            vec![nested(vec![delete_of("a", "")], vec![]), put_of("a")],
            vec![nested(vec![delete_of("a", "")], vec![]), nested(vec![put_of("a")], vec![])],
            vec![nested(vec![put_of("a")], vec![]), nested(vec![], vec![put_of("a")])],
        ];
        for ops in refused {
            assert_eq!(check(ops.clone()), Err(status::DUPLICATE_KEY), "{ops:?}");
        }
        let allowed = [
            vec![put_of("a"), put_of("b"), delete_of("c", "d")],
            vec![nested(vec![put_of("a")], vec![put_of("a")])],
            vec![delete_of("a", "c"), delete_of("b", "d")],
            vec![nested(vec![put_of("a")], vec![]), nested(vec![delete_of("a", "")], vec![])],
            vec![delete_of("a", "\0"), put_of("b")],
        ];
        for ops in allowed {
            assert_eq!(check(ops.clone()), Ok(()), "{ops:?}");
        }
    }

    #[test]
    fn merged_ranges_contain_the_keys_of_each() {
        let keys = ["a", "a\0", "ab", "b", "c", "d"].map(Bytes::from);
        let ends = ["", "\0", "a", "ab", "b", "c", "e"].map(Bytes::from);
        let deletes: Vec<DeleteRangeRequest> = keys
            .iter()
            .flat_map(|key| ends.iter().map(move |end| (key.clone(), end.clone())))
            .map(|(key, range_end)| DeleteRangeRequest { key, range_end, prev_kv: false })
            .collect();
        let covers = |delete: &DeleteRangeRequest, key: &Bytes| match &delete.range_end[..] {
            [] => *key == delete.key,
            end => *key >= delete.key && &key[..] < end,
        };
        for one in &deletes {
            for two in &deletes {
                for three in &deletes {
                    let mut ranges = KeyRanges::default();
                    [one, two, three].into_iter().for_each(|delete| ranges.delete(delete));
                    for key in &keys {
                        let expected = [one, two, three].iter().any(|delete| covers(delete, key));
                        assert_eq!(ranges.contains(key), expected, "{key:?} in {one:?}, {two:?}, {three:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn nested_transactions_share_the_operation_limit() {
        let ranges = |n: usize| (0..n).map(|_| range_of("k")).collect::<Vec<_>>();
        let with_nested = |n: usize| {
            let mut ops = ranges(n);
            ops.push(nested(ranges(1), vec![]));
            ops
        };
        assert_eq!(check(with_nested(127)), Err(status::TOO_MANY_OPS));
        assert_eq!(check(with_nested(126)), Ok(()));
        assert_eq!(check(ranges(129)), Err(status::TOO_MANY_OPS));
    }

    #[test]
    fn empty_operations_are_refused() {
        assert_eq!(check(vec![RequestOp { request: None }]), Err(status::KEY_NOT_FOUND));
        assert_eq!(check(vec![put_of("")]), Err(status::EMPTY_KEY));
    }

    #[test]
    fn put_arguments_are_checked_in_order() {
        let request = |value: &str, lease, ignore_value, ignore_lease| PutRequest {
            key: "k".into(),
            value: value.to_owned().into(),
            lease,
            prev_kv: false,
            ignore_value,
            ignore_lease,
        };
        assert_eq!(put(&request("v", 1, true, true)), Err(status::VALUE_PROVIDED));
        assert_eq!(put(&request("", 1, true, true)), Err(status::LEASE_PROVIDED));
        assert_eq!(put(&request("", 0, true, true)), Ok(()));
        assert_eq!(put(&PutRequest::default()), Err(status::EMPTY_KEY));
        let long = PutRequest { key: vec![0; 64 << 20].into(), ..PutRequest::default() };
        assert_eq!(put(&long), Err(status::REQUEST_TOO_LARGE));
    }

    #[test]
    fn range_streams_refuse_sorting_and_filters() {
        let base = RangeRequest { key: "k".into(), ..Default::default() };
        let sorted = RangeRequest { sort_order: SortOrder::Descend.into(), ..base.clone() };
        let filtered = RangeRequest { max_mod_revision: 1, ..base.clone() };
        let ascending = RangeRequest { sort_order: SortOrder::Ascend.into(), ..base.clone() };
        let unsorted = RangeRequest { sort_target: SortTarget::Mod.into(), ..base.clone() };
        assert_eq!(range_stream(&sorted), Err(status::RANGE_STREAM_SORT));
        assert_eq!(range_stream(&filtered), Err(status::RANGE_STREAM_FILTER));
        assert_eq!(range_stream(&ascending), Ok(()));
        assert_eq!(range_stream(&unsorted), Ok(()));
        assert_eq!(range(&RangeRequest { sort_target: 9, ..base }), Err(status::INVALID_SORT_OPTION));
    }
}
