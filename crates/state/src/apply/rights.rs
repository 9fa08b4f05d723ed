//! Tests of the permission checks when a request is applied. Requests rejected on arrival never reach this
//! code.

use std::sync::Arc;

use api::authpb::Permission;
use api::authpb::permission::Type;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest, DeleteRangeRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest,
};
use api::internal::auth_change::Change;
use api::{LeaseId, status};
use auth::{Access, Identity};
use bytes::Bytes;
use prost::Message as _;

use crate::command::Command;
use crate::testing::Member;

const LEASE: LeaseId = LeaseId::new(7);

fn put() -> PutRequest {
    PutRequest { key: "k".into(), lease: LEASE.get(), ..Default::default() }
}

fn apply(members: &mut [Member], command: &Command) {
    for member in members {
        member.apply(1, command.entry());
    }
}

/// Two members with the same state: the key `k` is attached to a lease, and alice may read and write it.
fn members() -> [Member; 2] {
    let mut members = [1, 2].map(|id| Member::new(id, &Arc::default()));
    apply(&mut members, &Command::lease_grant(&LeaseGrantRequest { ttl: 1000, id: LEASE.get() }));
    apply(&mut members, &Command::put(put().encode_to_vec().into()));
    let user =
        |name: &str| Change::UserAdd(AuthUserAddRequest { name: name.to_owned(), ..Default::default() });
    let grant = |user: &str, role: &str| {
        Change::UserGrantRole(AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() })
    };
    let perm = Permission { perm_type: Type::Readwrite.into(), key: "k".into(), range_end: Bytes::new() };
    let changes = [
        user("root"),
        grant("root", "root"),
        Change::RoleAdd(AuthRoleAddRequest { name: "writer".to_owned() }),
        Change::RoleGrantPermission(AuthRoleGrantPermissionRequest {
            name: "writer".to_owned(),
            perm: Some(perm),
        }),
        user("alice"),
        grant("alice", "writer"),
        Change::Enable(AuthEnableRequest {}),
    ];
    for change in changes {
        apply(&mut members, &Command::auth_change(change));
    }
    members
}

/// One request of each kind that changes `k`.
fn changes_of_k() -> [Command; 4] {
    let success = vec![RequestOp { request: Some(Request::RequestPut(put())) }];
    let txn = TxnRequest { success, ..Default::default() };
    let delete = DeleteRangeRequest { key: "k".into(), ..Default::default() };
    [
        Command::put(put().encode_to_vec().into()),
        Command::delete_range(delete.encode_to_vec().into()),
        Command::txn(txn.encode_to_vec().into()),
        Command::lease_revoke(&LeaseRevokeRequest { id: LEASE.get() }),
    ]
}

#[test]
fn a_permission_revoked_before_apply_rejects_the_request_on_every_member() {
    let mut members = members();
    let identity = |name: &str, revision| Identity { username: name.into(), revision };
    let rules = Arc::clone(&members[0].state.users.rules());
    let before = rules.revision();
    let judged = rules.check(Some(&identity("alice", before)), Access::Write, b"k", b"");
    assert!(judged.is_ok(), "the request passes the check on arrival");

    let revoke = AuthUserRevokeRoleRequest { name: "alice".to_owned(), role: "writer".to_owned() };
    let revoke = Command::auth_change(Change::UserRevokeRole(revoke));
    apply(&mut members, &revoke.by(Some(identity("root", before))));
    // The first identity has an outdated auth revision; the second is current, but lacks the permission.
    for (revision, refusal) in [(before, status::AUTH_OLD_REVISION), (before + 1, status::PERMISSION_DENIED)]
    {
        for change in changes_of_k() {
            let entry = change.by(Some(identity("alice", revision))).entry();
            for member in &mut members {
                let outcome = member.apply(1, entry.clone());
                assert_eq!(outcome.responses[0].1.as_ref().err(), Some(&refusal));
                assert!(matches!(outcome.requests.iter().collect::<Vec<_>>()[..], [((_, false), 1)]));
            }
        }
    }
    for member in &members {
        assert_eq!(member.state.reader.revision(), 2, "nothing was written after the first put");
        assert_eq!(member.state.lessor.keys(LEASE).unwrap(), ["k"]);
    }
}
