//! Clients that read and write a few keys.

use api::etcdrs::v1::{Limits, Quota, SetLimitsRequest, SetQuotaResponse};
use api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::{
    CompactionRequest, CompactionResponse, Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use bytes::Bytes;

use super::{Caller, revision};
use crate::grpc::CallError;
use crate::history::KeyRange;
use crate::system;
use crate::trace::{check, note};
use crate::world::{World, sleep};

const KEYS: [&str; 5] = ["k0", "k1", "k2", "k3", "k4"];
/// The errors after which a write has no effect.
const REFUSALS: [&str; 4] = ["too many requests", "quota", "lease not found", "permission denied"];

/// A range of these keys.
pub(crate) fn some_range(world: &World) -> KeyRange {
    let (from, to) = world.pick(&[("k", "l"), ("k0", "k1"), ("k0", "k3"), ("k2", "l")]);
    (from.into(), to.into())
}

/// These keys, and those of the leases.
pub(crate) fn all_keys() -> KeyRange {
    ("k".into(), "m".into())
}

pub(crate) async fn run(mut caller: Caller) {
    let world = caller.world;
    // A client that only reads is not stuck in a write when its member is cut off.
    let first = world.pick(&[0, 0, 0, 60]);
    loop {
        let key = Bytes::from(world.pick(&KEYS));
        let called = match world.number(first..=99) {
            0..30 => caller.put(key, 0).await,
            30..50 => caller.compare_and_put(key).await,
            50..57 => caller.delete(some_range(world)).await.map(drop),
            57..60 if world.scenario.compacts => caller.compact().await,
            60..64 => caller.read_serializable(some_range(world)).await,
            64..68 => caller.read_past(some_range(world)).await,
            68..72 if world.scenario.sets_quotas => caller.set_quota().await,
            _ => caller.read(some_range(world)).await,
        };
        if called.is_err() {
            sleep(world.scenario.heartbeat / 2).await;
        }
        caller.think().await;
    }
}

fn range_request((key, range_end): &KeyRange) -> RangeRequest {
    RangeRequest { key: key.clone(), range_end: range_end.clone(), ..RangeRequest::default() }
}

impl Caller {
    pub(super) fn floor(&self) -> i64 {
        self.world.history.get().seen
    }

    pub(super) fn new_put(&self, key: Bytes, bytes_max: u64) -> PutRequest {
        let bytes = self.world.skewed(bytes_max);
        PutRequest { key, value: self.world.history.get().new_value(bytes), ..PutRequest::default() }
    }

    pub(crate) async fn put(&mut self, key: Bytes, lease: i64) -> Result<(), CallError> {
        let floor = self.floor();
        let request =
            PutRequest { lease, prev_kv: true, ..self.new_put(key, self.world.scenario.value_bytes) };
        let response = self.call(&format!("put {:?}", request.key), "KV/Put", &request).await;
        let response: PutResponse = response.inspect_err(|error| {
            if REFUSALS.iter().any(|refusal| error.says(refusal)) {
                self.world.history.get().refused(&request.value);
            }
        })?;
        let at = revision(response.header.as_ref());
        let mut history = self.world.history.get();
        note!("{} has put at revision {at}", self.name);
        history.acknowledged(at, floor, &[(request.key.clone(), request.value)]);
        check!(
            response.prev_kv.as_ref() == history.get(&request.key, at - 1),
            "wrong previous key: {response:?}"
        );
        Ok(())
    }

    /// Returns whether it has deleted a key.
    pub(super) async fn delete(&mut self, range: KeyRange) -> Result<bool, CallError> {
        let floor = self.floor();
        let (key, range_end) = range.clone();
        let request = DeleteRangeRequest { key, range_end, prev_kv: true };
        let response: DeleteRangeResponse =
            self.call(&format!("delete {range:?}"), "KV/DeleteRange", &request).await?;
        let at = revision(response.header.as_ref());
        let mut history = self.world.history.get();
        note!("{} has deleted {} keys at revision {at}", self.name, response.deleted);
        let deleted: Vec<_> = response.prev_kvs.iter().map(|kv| (kv.key.clone(), Bytes::new())).collect();
        if deleted.is_empty() {
            history.observed(at, floor);
        } else {
            history.acknowledged(at, floor, &deleted);
        }
        let before = history.range(&range, at - i64::from(!deleted.is_empty()));
        check!(response.prev_kvs == before, "a delete of {before:?} returned {response:?}");
        Ok(!deleted.is_empty())
    }

    /// Puts two keys if `key` has not changed lately, and reads all keys in either case.
    async fn compare_and_put(&mut self, key: Bytes) -> Result<(), CallError> {
        let modified = |at| self.world.history.get().get(&key, at).map_or(0, |kv| kv.mod_revision);
        let floor = self.floor();
        let range: KeyRange = ("k".into(), "l".into());
        let expected = modified(floor - self.world.skewed(8).cast_signed() / 2);
        let puts = [key.clone(), "k5".into()].map(|key| self.new_put(key, self.world.scenario.value_bytes));
        let operation = |request| RequestOp { request: Some(request) };
        let read = operation(Request::RequestRange(range_request(&range)));
        let request = TxnRequest {
            compare: vec![Compare {
                key: key.clone(),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(expected)),
                ..Compare::default()
            }],
            success: puts
                .iter()
                .cloned()
                .map(Request::RequestPut)
                .map(operation)
                .chain([read.clone()])
                .collect(),
            failure: vec![read],
        };
        let what = format!("put {key:?} if it is at revision {expected}");
        let response: TxnResponse = self.call(&what, "KV/Txn", &request).await?;
        let at = revision(response.header.as_ref());
        let mut history = self.world.history.get();
        note!("{} has compared at revision {at}: {}", self.name, response.succeeded);
        if response.succeeded {
            history.acknowledged(at, floor, &puts.map(|put| (put.key, put.value)));
        } else {
            history.observed(at, floor);
        }
        let compared = history.get(&key, at - i64::from(response.succeeded)).map_or(0, |kv| kv.mod_revision);
        check!(
            response.succeeded == (compared == expected),
            "the transaction decided wrongly: {key:?} was at {compared}"
        );
        let is_right = matches!(response.responses.last().and_then(|last| last.response.as_ref()),
            Some(Response::ResponseRange(read)) if read.kvs == history.range(&range, at));
        check!(is_right, "the transaction read wrong keys: {response:?}");
        Ok(())
    }

    pub(crate) async fn read(&mut self, range: KeyRange) -> Result<(), CallError> {
        let machine = self.client.machine;
        let begun = system::now();
        self.read_as("read", range_request(&range), self.floor()).await?;
        self.world.rules.get().answered(self.world, machine, begun);
        Ok(())
    }

    async fn read_serializable(&mut self, range: KeyRange) -> Result<(), CallError> {
        self.read_as("serializable read", RangeRequest { serializable: true, ..range_request(&range) }, 1)
            .await
    }

    async fn read_past(&mut self, range: KeyRange) -> Result<(), CallError> {
        let floor = self.floor();
        let age = self.world.skewed(64).cast_signed();
        let revision = 1.max(floor - age);
        let request = RangeRequest { revision, ..range_request(&range) };
        self.read_as(&format!("read at revision {revision}"), request, floor).await.inspect_err(|error| {
            check!(!error.says("future revision"), "stale response: revision {revision} is unknown");
            let is_compacted = revision < self.world.history.get().compacted;
            check!(
                is_compacted || !error.says("compacted"),
                "revision {revision} is lost without a compaction"
            );
        })
    }

    async fn read_as(&mut self, what: &str, request: RangeRequest, floor: i64) -> Result<(), CallError> {
        let range = (request.key.clone(), request.range_end.clone());
        let response: RangeResponse = self.call(&format!("{what} {range:?}"), "KV/Range", &request).await?;
        let at = revision(response.header.as_ref());
        let mut history = self.world.history.get();
        note!("{} has read at revision {at}", self.name);
        history.observed(at, floor);
        let expected = history.range(&range, if request.revision > 0 { request.revision } else { at });
        check!(response.kvs == expected, "a read returned {:?} instead of {expected:?}", response.kvs);
        Ok(())
    }

    /// Limits the history of one key. Members count it again after a restart or a snapshot, and diverge unless all
    /// refuse the same puts.
    async fn set_quota(&mut self) -> Result<(), CallError> {
        let prefix = self.world.pick(&["k3", "k4"]);
        let history_bytes = self.world.number(1..=400).cast_signed();
        let quota = Some(Quota { prefix: prefix.into(), ..Quota::default() });
        let request = SetLimitsRequest { limits: Some(Limits { quota, history_bytes, ..Limits::default() }) };
        let what = format!("limit the history of {prefix} to {history_bytes} bytes");
        self.call::<SetQuotaResponse>(&what, "Store/SetLimits", &request).await.map(drop)
    }

    async fn compact(&mut self) -> Result<(), CallError> {
        let revision = 1.max(self.floor() - self.world.skewed(64).cast_signed());
        self.compact_at(revision).await
    }

    pub(crate) async fn compact_at(&mut self, revision: i64) -> Result<(), CallError> {
        let revision = self.world.history.get().roles.compactable(revision);
        let compacted = self.world.history.get().compacted;
        self.world.history.get().compacted = compacted.max(revision);
        let request = CompactionRequest { revision, physical: self.world.chance(30) };
        self.call::<CompactionResponse>(&format!("compact at {revision}"), "KV/Compact", &request)
            .await
            .map(drop)
    }
}
