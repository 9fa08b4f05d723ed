//! Candidates for an election or a lock.
//!
//! Each candidate creates a key below the same name, with its own lease. The oldest key leads or holds the
//! lock. Each other candidate waits until the next older key is deleted. So a deleted key wakes only one
//! candidate, and they take their turns in the order of creation.
//!
//! If a client stopped waiting and its key remained, it would block all later candidates until its lease
//! expires. So a [`Candidate`] deletes its key when it is dropped, unless it was [kept](Candidate::keep). A
//! call is dropped when its client disconnects.

use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use api::mvccpb::KeyValue;
use api::mvccpb::event::EventType;
use api::status;
use bytes::Bytes;

use super::loopback::{Ended, LoopbackClient};
use crate::grpc::Failure;

/// The time to live, in seconds, of a lease that is created for a call without one. Such a lease is not
/// renewed.
const LEASE_SECONDS: i64 = 60;

/// Returns the given lease, or creates one if it is 0.
pub(super) async fn lease(own: &LoopbackClient, named: i64) -> Result<i64, Failure> {
    if named != 0 {
        return Ok(named);
    }
    Ok(own.grant(LEASE_SECONDS).await?.id)
}

/// The prefix of the keys below a name.
pub(super) fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// The end of the range of the keys below a name: `0` is the character after `/`.
pub(super) fn prefix_end(name: &[u8]) -> Bytes {
    [name, b"0"].concat().into()
}

/// The key for a lease below a name. The lease is in hexadecimal with a minus sign for negative numbers, as
/// in Go.
fn key(name: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [name, format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// A request for the oldest key below a name.
pub(super) fn oldest(name: &[u8]) -> RangeRequest {
    RangeRequest {
        key: prefix(name),
        range_end: prefix_end(name),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

/// Compares the create revision of a key; 0 means that it does not exist.
pub(super) fn created_at(key: Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key,
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

pub(super) fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

pub(super) fn get(key: Bytes) -> RangeRequest {
    RangeRequest { key, ..Default::default() }
}

/// The key-value pairs that a range in a transaction has returned.
pub(super) fn pairs(op: Option<&ResponseOp>) -> &[KeyValue] {
    match op.and_then(|op| op.response.as_ref()) {
        Some(Response::ResponseRange(range)) => &range.kvs,
        _ => &[],
    }
}

/// The key of a candidate.
pub(super) struct Candidate {
    /// The client that deletes the key on drop; `None` if the key must remain.
    own: Option<LoopbackClient>,
    pub(super) key: Bytes,
    /// The create revision, which distinguishes this key from a later one with the same name.
    pub(super) revision: i64,
    pub(super) lease: i64,
}

/// A candidate, and the response of the transaction that created its key.
pub(super) struct CreatedCandidate {
    pub(super) candidate: Candidate,
    pub(super) response: TxnResponse,
}

impl Candidate {
    /// Creates the key of a lease below `name`, or reads it if it exists. The transaction also runs `also`.
    ///
    /// This runs in its own task, because the key may be created even if the client disconnects. It is then
    /// deleted.
    pub(super) async fn stand(
        own: &LoopbackClient,
        name: &[u8],
        value: Bytes,
        lease: i64,
        also: Option<RangeRequest>,
    ) -> Result<CreatedCandidate, Failure> {
        let key = key(name, lease);
        let put = PutRequest { key: key.clone(), value, lease, ..Default::default() };
        let with =
            |first: Request| [first].into_iter().chain(also.clone().map(Request::RequestRange)).map(op);
        let request = TxnRequest {
            compare: vec![created_at(key.clone(), 0)],
            success: with(Request::RequestPut(put)).collect(),
            failure: with(Request::RequestRange(get(key.clone()))).collect(),
        };
        let own = own.clone();
        // If the caller drops the handle, the task continues. Its result is then dropped, which deletes the
        // key.
        let stood = tokio::spawn(async move {
            let response = own.txn(&request).await?;
            let revision = if response.succeeded {
                response.header.as_ref().map_or(0, |header| header.revision)
            } else {
                pairs(response.responses.first()).first().map_or(0, |kv| kv.create_revision)
            };
            // A key that existed before is deleted only if this call has to wait for its turn.
            let own = response.succeeded.then_some(own);
            Ok(CreatedCandidate { candidate: Self { own, key, revision, lease }, response })
        });
        stood.await.map_err(|_| Failure::from(status::STOPPED))?
    }

    /// Waits until no key below `name` is older than this one. Returns whether there was an older one.
    pub(super) async fn wait(&mut self, own: &LoopbackClient, name: &[u8]) -> Result<bool, Failure> {
        let mut waited = false;
        loop {
            let request = RangeRequest {
                max_create_revision: self.revision - 1,
                sort_order: SortOrder::Descend.into(),
                keys_only: true,
                ..oldest(name)
            };
            let found = own.range(&request).await?;
            let Some(before) = found.kvs.into_iter().next() else { return Ok(waited) };
            self.own = Some(own.clone());
            waited = true;
            let revision = found.header.map_or(0, |header| header.revision);
            deleted(own, before.key, revision).await?;
        }
    }

    /// Returns whether the key still exists, and the header of the response.
    pub(super) async fn poll_turn(
        &self,
        own: &LoopbackClient,
    ) -> Result<(bool, Option<api::etcdserverpb::ResponseHeader>), Failure> {
        let found = own.range(&get(self.key.clone())).await?;
        Ok((found.kvs.first().is_some_and(|kv| kv.create_revision == self.revision), found.header))
    }

    /// Keeps the key when this is dropped.
    pub(super) fn keep(mut self) {
        self.own = None;
    }

    /// Deletes the key. If the client disconnects in the meantime, dropping this deletes it.
    pub(super) async fn withdraw(mut self) {
        if let Some(own) = &self.own {
            // If this fails, the key is deleted when its lease expires.
            drop(remove(own, self.key.clone(), self.revision).await);
        }
        self.own = None;
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        let (Some(own), Ok(runtime)) = (self.own.take(), tokio::runtime::Handle::try_current()) else {
            return;
        };
        let key = std::mem::take(&mut self.key);
        let revision = self.revision;
        runtime.spawn(async move {
            let limit = own.server().limits.request_timeout;
            drop(tokio::time::timeout(limit, remove(&own, key, revision)).await);
        });
    }
}

/// Deletes the key only if it is the one created at `revision`.
pub(super) async fn remove(own: &LoopbackClient, key: Bytes, revision: i64) -> Result<TxnResponse, Failure> {
    let delete = DeleteRangeRequest { key: key.clone(), ..Default::default() };
    let success = vec![op(Request::RequestDeleteRange(delete))];
    own.txn(&TxnRequest { compare: vec![created_at(key, revision)], success, failure: vec![] }).await
}

/// Waits until a key that existed at `revision` is deleted. It may also return earlier, so the caller must
/// check.
async fn deleted(own: &LoopbackClient, key: Bytes, revision: i64) -> Result<(), Failure> {
    let mut events = own.watch(key, Bytes::new(), revision).await;
    loop {
        match events.next().await {
            Ok(response) => {
                if response.events.iter().any(|event| event.r#type() == EventType::Delete) {
                    return Ok(());
                }
            }
            // The events since `revision` were compacted. The caller reads the current state.
            Err(Ended::Compacted) => return Ok(()),
            Err(Ended::Failed(failure)) => return Err(failure),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_keys_are_formatted_as_in_go() {
        assert_eq!(key(b"l", 0x694d_a203_842f_e33d), "l/694da203842fe33d");
        assert_eq!(key(b"l", 7), "l/7");
        assert_eq!(key(b"", -10), "/-a");
    }

    #[test]
    fn the_range_below_a_name_contains_only_its_keys() {
        let range = prefix(b"l")..prefix_end(b"l");
        assert!(range.contains(&key(b"l", 7)) && range.contains(&key(b"l", -7)));
        assert!(!range.contains(&key(b"l0", 7)) && !range.contains(&Bytes::from_static(b"l")));
    }
}
