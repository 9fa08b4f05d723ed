//! The keys of this layer in memory: a member's ranges and transactions, as far as the layer uses them. It
//! replays the log of an old etcd, and stands for a member in tests.

use std::collections::BTreeMap;
use std::ops::Bound;

use api::etcdserverpb::compare::{CompareResult, TargetUnion};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::{
    Compare, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use bytes::Bytes;

use crate::path::Range;

/// The current keys. There is no history.
#[derive(Clone, Debug, Default)]
pub(crate) struct Memory {
    pub(crate) revision: i64,
    pub(crate) keys: BTreeMap<Bytes, KeyValue>,
}

impl Memory {
    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.revision, ..ResponseHeader::default() })
    }

    fn within(&self, key: &Bytes, end: &Bytes) -> Vec<KeyValue> {
        if end.is_empty() {
            return self.keys.get(key).cloned().into_iter().collect();
        }
        let range = (Bound::Included(key.clone()), Bound::Excluded(end.clone().max(key.clone())));
        self.keys.range(range).map(|(_, kv)| kv.clone()).collect()
    }

    pub(crate) fn range(&self, request: &RangeRequest) -> RangeResponse {
        let mut kvs = self.within(&request.key, &request.range_end);
        let limit = usize::try_from(request.limit).unwrap_or_default();
        let more = limit > 0 && kvs.len() > limit;
        if more {
            kvs.truncate(limit);
        }
        RangeResponse { header: self.header(), count: 0, kvs, more }
    }

    /// Whether the comparison is true. The layer compares revisions only.
    fn holds(&self, compare: &Compare) -> bool {
        let mut kvs = self.within(&compare.key, &compare.range_end);
        if kvs.is_empty() {
            kvs.push(KeyValue::default());
        }
        kvs.iter().all(|kv| {
            let (actual, expected) = match compare.target_union {
                Some(TargetUnion::CreateRevision(revision)) => (kv.create_revision, revision),
                Some(TargetUnion::ModRevision(revision)) => (kv.mod_revision, revision),
                _ => return false,
            };
            match compare.result() {
                CompareResult::Equal => actual == expected,
                CompareResult::Greater => actual > expected,
                CompareResult::Less => actual < expected,
                CompareResult::NotEqual => actual != expected,
            }
        })
    }

    /// Deletes the keys of a range at the next revision.
    pub(crate) fn delete(&mut self, (key, end): &Range) -> Vec<Event> {
        let found = self.within(key, end);
        let deleted = found.into_iter().filter_map(|kv| {
            let prev_kv = self.keys.remove(&kv.key)?;
            let kv = KeyValue { key: kv.key, mod_revision: self.revision + 1, ..KeyValue::default() };
            Some(Event { r#type: EventType::Delete.into(), kv: Some(kv), prev_kv: Some(prev_kv) })
        });
        deleted.collect()
    }

    fn run(&mut self, op: RequestOp, events: &mut Vec<Event>) -> Option<Response> {
        match op.request? {
            Request::RequestRange(range) => return Some(Response::ResponseRange(self.range(&range))),
            Request::RequestDeleteRange(delete) => {
                events.extend(self.delete(&(delete.key, delete.range_end)));
            }
            Request::RequestPut(put) => {
                let is_changed = |event: &Event| event.kv.as_ref().is_some_and(|kv| kv.key == put.key);
                debug_assert!(!events.iter().any(is_changed), "{:?} is written twice", put.key);
                let revision = self.revision + 1;
                let old = self.keys.get(&put.key).cloned();
                let kv = KeyValue {
                    key: put.key.clone(),
                    value: put.value,
                    create_revision: old.as_ref().map_or(revision, |old| old.create_revision),
                    mod_revision: revision,
                    version: 1,
                    lease: put.lease,
                };
                self.keys.insert(put.key, kv.clone());
                events.push(Event { r#type: EventType::Put.into(), kv: Some(kv), prev_kv: old });
            }
            // The layer nests no transactions.
            Request::RequestTxn(_) => {}
        }
        None
    }

    /// Runs a transaction. Returns its changes, too.
    pub(crate) fn txn(&mut self, request: TxnRequest) -> (TxnResponse, Vec<Event>) {
        let succeeded = request.compare.iter().all(|compare| self.holds(compare));
        let ops = if succeeded { request.success } else { request.failure };
        let mut events = Vec::new();
        let responses: Vec<ResponseOp> =
            ops.into_iter().map(|op| ResponseOp { response: self.run(op, &mut events) }).collect();
        if !events.is_empty() {
            self.revision += 1;
        }
        (TxnResponse { header: self.header(), succeeded, responses }, events)
    }
}
