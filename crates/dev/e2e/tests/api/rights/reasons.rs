//! Pairs of similar requests: one is permitted, the other lacks a single permission.

use api::authpb::permission::Type;
use api::etcdserverpb as pb;
use e2e::{IntoOp, Member, delete, each_target, put};
use tonic::Code;

use etcd_rs_e2e as e2e;

use super::DENIED;
use super::attempts::Attempt;
use super::model::{Rights, permission};
use super::world::{LEASES, World};

/// A lease with a key that Ann must not write.
const THEIRS: i64 = LEASES[0];

/// A lease without keys.
const FREE: i64 = LEASES[1];

/// Ann can write but not read the keys from `a` to `b`, and can read and write those from `c` to `d`.
async fn begin(member: Member) -> World {
    let world = World::begin(member, "here").await;
    let permissions = vec![permission(Type::Write, "a", "b"), permission(Type::Readwrite, "c", "d")];
    world.permit(&Rights { permissions }).await;
    for id in [THEIRS, FREE] {
        world.root.lease().lease_grant(pb::LeaseGrantRequest { id, ttl: 3600 }).await.expect("grant");
    }
    for (key, lease) in [("a", 0), ("c", 0), ("e", THEIRS)] {
        world.root.kv().put(pb::PutRequest { lease, ..put(key, "root's") }).await.expect("put");
    }
    world
}

/// Checks that the first request is rejected without any effect, and that the second is permitted.
async fn differ(world: &World, refused: &Attempt, permitted: &Attempt) {
    let before = world.all().await;
    let outcome = world.attempt(refused).await;
    assert_eq!(outcome, Err((Code::PermissionDenied, DENIED.to_owned())), "{refused:?}");
    assert_eq!(world.all().await, before, "{refused:?}");
    let outcome = world.attempt(permitted).await;
    assert!(outcome.is_ok(), "{permitted:?}: {outcome:?}");
}

/// An operation in a transaction: in the executed branch, in the other one, and in a nested transaction.
fn in_transactions(op: pb::RequestOp) -> [Attempt; 3] {
    let taken = pb::TxnRequest { success: vec![op.clone()], ..Default::default() };
    let other = pb::TxnRequest { failure: vec![op], ..Default::default() };
    let within = pb::TxnRequest { success: vec![taken.clone().op()], ..Default::default() };
    [taken, other, within].map(Attempt::Txn)
}

/// Like [`differ`], for operations in transactions.
async fn differ_in_transactions(world: &World, refused: impl IntoOp, permitted: impl IntoOp) {
    for (refused, permitted) in in_transactions(refused.op()).iter().zip(&in_transactions(permitted.op())) {
        differ(world, refused, permitted).await;
    }
}

fn telling_put() -> pb::PutRequest {
    pb::PutRequest { prev_kv: true, ..put("a", "ann's") }
}

fn telling_delete() -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { prev_kv: true, ..delete("a", "b") }
}

fn leased_put(lease: i64) -> pb::PutRequest {
    pb::PutRequest { lease, ..put("c", "ann's") }
}

each_target! {
    everywhere;

    /// A user without read permission can put a key, but cannot request its previous value.
    async fn a_put_that_returns_the_previous_value_needs_read_permission(member) {
        let world = begin(member).await;
        differ(&world, &Attempt::Put(telling_put()), &Attempt::Put(put("a", "ann's"))).await;
    }

    /// A user cannot attach a key to a lease with keys of other users.
    async fn a_put_with_a_lease_needs_permission_for_its_keys(member) {
        let world = begin(member).await;
        differ(&world, &Attempt::Put(leased_put(THEIRS)), &Attempt::Put(leased_put(FREE))).await;
    }

    /// A user without read permission can delete keys, but cannot request their previous values.
    async fn a_delete_that_returns_previous_values_needs_read_permission(member) {
        let world = begin(member).await;
        differ(&world, &Attempt::Delete(telling_delete()), &Attempt::Delete(delete("a", "b"))).await;
    }
}

each_target! {
    since "3.7";

    /// etcd #21681, #21685: a put in a transaction returned the previous value without read permission.
    async fn a_put_in_a_transaction_that_returns_the_previous_value_needs_read_permission(member) {
        let world = begin(member).await;
        differ_in_transactions(&world, telling_put(), put("a", "ann's")).await;
    }

    /// etcd #21681, #21685: a put in a transaction could use any lease.
    async fn a_put_in_a_transaction_with_a_lease_needs_permission_for_its_keys(member) {
        let world = begin(member).await;
        differ_in_transactions(&world, leased_put(THEIRS), leased_put(FREE)).await;
    }

    /// CVE-2026-33343: the operations of nested transactions were not checked.
    async fn operations_of_nested_transactions_need_permission(member) {
        let world = begin(member).await;
        differ_in_transactions(&world, e2e::get("a"), e2e::get("c")).await;
        differ_in_transactions(&world, put("e", "ann's"), put("c", "ann's")).await;
        differ_in_transactions(&world, telling_delete(), delete("a", "b")).await;
    }

    /// GHSA-xg4h-6gfc-h4m8: a user with read permission for a key could watch all keys after it.
    async fn an_open_ended_watch_needs_permission_for_all_keys(member) {
        let world = begin(member).await;
        let watch = |range_end: &'static str| {
            Attempt::Watch(pb::WatchCreateRequest { key: "c".into(), range_end: range_end.into(), ..Default::default() })
        };
        differ(&world, &watch("\0"), &watch("d")).await;
    }
}
