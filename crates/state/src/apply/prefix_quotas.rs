//! Checks whether a request would exceed the quota of a prefix, before it writes anything.
//!
//! The result of the whole request counts: a transaction may delete what makes room for its puts. Only the
//! quotas, the index of the keyspace and the [size of the history](crate::HistoryLimit) decide, so every member
//! decides alike.

use std::collections::BTreeMap;

use api::etcdserverpb::{DeleteRangeRequest, PutRequest};
use api::internal::PrefixQuota;
use bytes::Bytes;
use mvcc::{Usage, WriteTxn};

use crate::prefix_quotas::{exceeded, range};
use crate::{OverQuota, ReplicatedState, Resource};

/// An operation that changes the size of the keyspace.
#[derive(Clone, Copy, Debug)]
pub(super) enum Write<'a> {
    Put(&'a PutRequest),
    Delete(&'a DeleteRangeRequest),
}

/// Returns the first quota that the operations of a request together would exceed.
pub(super) fn check<'a>(
    state: &ReplicatedState,
    txn: &WriteTxn<'_>,
    writes: impl FnOnce() -> Vec<Write<'a>>,
) -> Option<OverQuota> {
    let quotas = state.prefix_quotas.read();
    if quotas.is_empty() {
        return None;
    }
    let writes = writes();
    // The quotas around the keys, and what the puts would add if all keys were new.
    let mut affected: BTreeMap<&Bytes, (&PrefixQuota, Usage)> = BTreeMap::new();
    for write in &writes {
        if let Write::Put(request) = write {
            for quota in quotas.of(&request.key) {
                let (_, added) = affected.entry(&quota.prefix).or_insert((quota, Usage::default()));
                added.keys += 1;
                added.bytes += (request.key.len() + request.value.len()) as u64;
            }
        }
    }
    for &prefix in affected.keys() {
        if let Some(history) = quotas.history(prefix).filter(|history| history.is_reached()) {
            return Some(OverQuota {
                prefix: prefix.clone(),
                limit: history.limit(),
                resource: Resource::History,
            });
        }
    }
    // Mostly there is more than enough space, so the exact result is rarely needed.
    affected.retain(|_, (quota, added)| {
        let keys = range(quota);
        let before = txn.usage(&keys.key, &keys.range_end);
        let most = Usage { keys: before.keys + added.keys, bytes: before.bytes + added.bytes };
        exceeded(quota, before, most).is_some()
    });
    if affected.is_empty() {
        return None;
    }
    let mut preview = txn.preview();
    for write in &writes {
        match write {
            // The key exists, and its value stays.
            Write::Put(request) if request.ignore_value => {}
            Write::Put(request) => preview.put(&request.key, request.value.len()),
            Write::Delete(request) => preview.delete_range(&request.key, &request.range_end),
        }
    }
    affected.into_values().find_map(|(quota, _)| {
        let keys = range(quota);
        let before = txn.usage(&keys.key, &keys.range_end);
        exceeded(quota, before, preview.usage(&keys.key, &keys.range_end))
    })
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::{RequestOp, TxnRequest};
    use api::internal::PrefixQuota;
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;
    use prost::Message as _;

    use super::*;
    use crate::command::Command;
    use crate::testing::Member;

    /// The size of each value, by key.
    type Model = BTreeMap<Vec<u8>, usize>;

    #[derive(Clone, Debug)]
    enum Op {
        Put(Vec<u8>, usize),
        Delete(Vec<u8>, Vec<u8>),
        Nested(Vec<Self>),
    }

    #[derive(Clone, Debug)]
    enum Step {
        Quota(Vec<u8>, u64, u64),
        Put(Vec<u8>, usize),
        PutSameValue(Vec<u8>),
        Txn(Vec<Op>),
    }

    fn key(lengths: std::ops::Range<usize>) -> impl Strategy<Value = Vec<u8>> {
        vec(select(b"a/\xff".to_vec()), lengths)
    }

    fn op() -> impl Strategy<Value = Op> {
        let plain = prop_oneof![
            3 => (key(1..4), 0..20_usize).prop_map(|(key, size)| Op::Put(key, size)),
            1 => (key(1..4), prop_oneof![Just(vec![]), Just(vec![0]), key(1..3)])
                .prop_map(|(key, end)| Op::Delete(key, end)),
        ];
        plain.prop_recursive(2, 8, 3, |op| vec(op, 0..3).prop_map(Op::Nested))
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            1 => (key(0..3), 0..60_u64, 0..6_u64).prop_map(|(key, bytes, keys)| Step::Quota(key, bytes, keys)),
            4 => (key(1..4), 0..20_usize).prop_map(|(key, size)| Step::Put(key, size)),
            1 => key(1..4).prop_map(Step::PutSameValue),
            4 => vec(op(), 0..4).prop_map(Step::Txn),
        ]
    }

    fn put(key: &[u8], size: usize) -> PutRequest {
        PutRequest { key: key.to_vec().into(), value: vec![0; size].into(), ..PutRequest::default() }
    }

    fn txn(ops: &[Op]) -> TxnRequest {
        let request = |op: &Op| match op {
            Op::Put(key, size) => Request::RequestPut(put(key, *size)),
            Op::Delete(key, range_end) => Request::RequestDeleteRange(DeleteRangeRequest {
                key: key.clone().into(),
                range_end: range_end.clone().into(),
                prev_kv: false,
            }),
            Op::Nested(ops) => Request::RequestTxn(txn(ops)),
        };
        let success = ops.iter().map(|op| RequestOp { request: Some(request(op)) }).collect();
        TxnRequest { success, ..TxnRequest::default() }
    }

    fn change(model: &mut Model, op: &Op) {
        match op {
            Op::Put(key, size) => drop(model.insert(key.clone(), *size)),
            Op::Delete(from, end) => model.retain(|key, _| match &end[..] {
                [] => key != from,
                [0] => key < from,
                _ => key < from || key >= end,
            }),
            Op::Nested(ops) => ops.iter().for_each(|op| change(model, op)),
        }
    }

    /// Whether the change exceeds a quota, by adding up all keys.
    fn refuses(quotas: &BTreeMap<Vec<u8>, (u64, u64)>, before: &Model, after: &Model) -> bool {
        quotas.iter().any(|(prefix, (bytes_max, keys_max))| {
            let measure = |model: &Model| {
                let keys = model.iter().filter(|(key, _)| key.starts_with(prefix));
                keys.fold((0, 0), |(bytes, keys), (key, size)| (bytes + (key.len() + size) as u64, keys + 1))
            };
            let (bytes_before, keys_before) = measure(before);
            let (bytes, keys) = measure(after);
            (*bytes_max > 0 && bytes > *bytes_max && bytes > bytes_before)
                || (*keys_max > 0 && keys > *keys_max && keys > keys_before)
        })
    }

    proptest! {
        #[test]
        fn a_request_takes_effect_unless_its_result_exceeds_a_quota(steps in vec(step(), 0..60)) {
            let backend = Default::default();
            let mut member = Member::new(1, &backend);
            let mut model = Model::new();
            let mut quotas = BTreeMap::new();
            for step in &steps {
                let mut after = model.clone();
                let command = match step {
                    Step::Quota(prefix, bytes, keys) => {
                        quotas.insert(prefix.clone(), (*bytes, *keys));
                        let prefix = prefix.clone().into();
                        Command::prefix_quota_set(&PrefixQuota { prefix, bytes: *bytes, keys: *keys })
                    }
                    Step::Put(key, size) => {
                        change(&mut after, &Op::Put(key.clone(), *size));
                        Command::put(put(key, *size).encode_to_vec().into())
                    }
                    Step::PutSameValue(key) => {
                        let request = PutRequest { ignore_value: true, ..put(key, 0) };
                        Command::put(request.encode_to_vec().into())
                    }
                    Step::Txn(ops) => {
                        ops.iter().for_each(|op| change(&mut after, op));
                        Command::txn(txn(ops).encode_to_vec().into())
                    }
                };
                member.apply(1, command.entry());
                if !refuses(&quotas, &model, &after) {
                    model = after;
                }
                let all = mvcc::RangeOptions::prefix(Bytes::new());
                let found = member.state.reader.range(&all).unwrap().kvs;
                let found = found.into_iter().map(|kv| api::mvccpb::KeyValue::decode(kv).unwrap());
                let found: Model = found.map(|kv| (kv.key.to_vec(), kv.value.len())).collect();
                prop_assert_eq!(&found, &model, "after {:?}", step);
            }
            // A restarted member knows the same quotas.
            let restarted = Member::new(1, &backend).state;
            let listed = |state: &ReplicatedState| state.prefix_quotas.read().iter().cloned().collect::<Vec<_>>();
            prop_assert_eq!(listed(&restarted), listed(&member.state));
            let limited = quotas.values().filter(|limits| **limits != (0, 0)).count();
            prop_assert_eq!(listed(&restarted).len(), limited);
        }
    }
}
