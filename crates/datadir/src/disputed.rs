//! Finds entries of etcd's log that this server refuses although etcd may have accepted them.
//!
//! The log contains refused requests, too, and does not record their results. The checks differ between
//! releases of etcd, and a data directory does not name the patch release. Skipping such an entry could lose an
//! acknowledged write, and applying it could grant a write that etcd denied. So the migration stops.

use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use api::internal::auth_change::Change;
use api::internal::request::Command;
use api::internal::{AuthChange, Request};
use auth::{Access, Error, Identity};
use prost::Message as _;
use state::{Permit, ReplicatedState, nested_txn};

/// Describes the request if its result depends on the release of etcd. `state` is the state before the
/// request, and `stored_revision` the auth revision in etcd's database.
pub(crate) fn describe(
    state: &ReplicatedState,
    stored_revision: u64,
    request: &Request,
) -> Option<&'static str> {
    let identity = Identity { username: request.username.as_str().into(), revision: request.auth_revision };
    let identity = Some(&identity).filter(|identity| !identity.username.is_empty());
    let rules = state.users.rules();
    let permit = Permit::new(&rules, identity, &state.lessor);
    let permitted = match request.command.as_ref()? {
        Command::Put(put) => permit.put(&PutRequest::decode(put.clone()).ok()?),
        Command::DeleteRange(delete) => {
            permit.delete_range(&DeleteRangeRequest::decode(delete.clone()).ok()?)
        }
        Command::LeaseRevoke(revoke) => permit.lease(Access::Write, revoke.id),
        Command::Txn(encoded) => {
            let whole = nested_txn::decode(encoded).ok()?;
            let checked = checked_by_every_release(whole.clone());
            let is_accepted = |txn: &TxnRequest| {
                permit.txn(txn).is_ok()
                    && state.alarms.admit(&Command::Txn(txn.encode_to_vec().into())).is_ok()
            };
            if !is_accepted(&whole) && is_accepted(&checked) {
                return Some("a transaction that only older releases of etcd accept");
            }
            permit.txn(&checked)
        }
        Command::AuthChange(AuthChange { change: Some(Change::RoleGrantPermission(grant)) }) => {
            let range = grant.perm.as_ref()?;
            let is_otherwise_valid = permit.root().is_ok() && rules.role(&grant.name).is_some();
            return (is_otherwise_valid && !auth::is_valid_range(&range.key, &range.range_end))
                .then_some("a permission for a range that only older releases of etcd accept");
        }
        _ => return None,
    };
    // Early releases of 3.4 store a change of users without its position. Applying the change a second time
    // raises the auth revision above the auth revision of the later requests.
    let is_outdated =
        matches!(permitted, Err(Error::AuthOldRevision)) && request.auth_revision >= stored_revision;
    is_outdated.then_some("a write that was concurrent with a change of users or roles")
}

/// Removes the parts of a transaction that older releases check neither for permissions nor for space: nested
/// transactions, and the lease and the previous value of a put.
fn checked_by_every_release(mut txn: TxnRequest) -> TxnRequest {
    let is_checked = |op: &mut RequestOp| {
        if let Some(Op::RequestPut(put)) = &mut op.request {
            put.lease = 0;
            put.prev_kv = false;
        }
        !matches!(op.request, Some(Op::RequestTxn(_)))
    };
    txn.success.retain_mut(is_checked);
    txn.failure.retain_mut(is_checked);
    txn
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use api::authpb::Permission;
    use api::authpb::permission::Type;
    use api::etcdserverpb as pb;
    use api::{ClusterId, MemberId};
    use state::{Command as Proposal, Entry, StateMachine, Unobserved};

    use super::*;
    use crate::open_for_replay;

    fn empty() -> StateMachine {
        let identity = crate::Identity::new(MemberId::new(1), ClusterId::new(2));
        open_for_replay(Arc::new(backend::MemBackend::new()), identity).unwrap()
    }

    fn apply(member: &mut StateMachine, command: &Proposal) {
        let index = member.meta().last().map_or(0, |last| last.index + 1);
        member.apply([Entry::new(1, index, command.entry())], Duration::default, &Unobserved).unwrap();
    }

    fn grant(key: &'static str) -> Change {
        let perm = Permission { perm_type: Type::Write.into(), key: key.into(), ..Permission::default() };
        Change::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
            name: "app".to_owned(),
            perm: Some(perm),
        })
    }

    /// A member on which the user `app` may write the key `own`, but not read it.
    fn member() -> StateMachine {
        let mut member = empty();
        let users = ["root", "app"].into_iter().flat_map(|name| {
            let user = name.to_owned();
            let role = name.to_owned();
            [
                Change::UserAdd(pb::AuthUserAddRequest { name: user.clone(), ..Default::default() }),
                Change::RoleAdd(pb::AuthRoleAddRequest { name: role.clone() }),
                Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role }),
            ]
        });
        for change in users.chain([grant("own"), Change::Enable(pb::AuthEnableRequest {})]) {
            apply(&mut member, &Proposal::auth_change(change));
        }
        member
    }

    fn put(key: &'static str, prev_kv: bool) -> Op {
        Op::RequestPut(PutRequest { key: key.into(), prev_kv, ..Default::default() })
    }

    fn with(op: Op) -> TxnRequest {
        TxnRequest { success: vec![RequestOp { request: Some(op) }], ..Default::default() }
    }

    fn txn(op: Op) -> Command {
        Command::Txn(with(op).encode_to_vec().into())
    }

    /// Whether a request is disputed. Its auth revision is `age` below the current one, and the database's auth
    /// revision is `replayed` below it.
    fn is_disputed(member: &StateMachine, user: &str, command: Command, (age, replayed): (u64, u64)) -> bool {
        let revision = member.state().users.rules().revision();
        let username = user.to_owned();
        let auth_revision = revision - age;
        let request = Request { username, auth_revision, command: Some(command), ..Default::default() };
        describe(member.state(), revision - replayed, &request).is_some()
    }

    #[test]
    fn a_refusal_is_disputed_only_if_older_releases_lack_the_check() {
        let member = member();
        let nested = |op| Op::RequestTxn(with(op));
        let change = |change| Command::AuthChange(AuthChange { change: Some(change) });
        for (user, command, expected) in [
            ("app", txn(put("own", false)), false),
            ("app", txn(put("other", false)), false),
            ("app", txn(put("other", true)), false),
            ("app", txn(put("own", true)), true),
            ("app", txn(nested(put("own", false))), false),
            ("app", txn(nested(put("other", false))), true),
            ("root", change(grant("k")), false),
            ("root", change(grant("")), true),
            ("app", change(grant("")), false),
        ] {
            assert_eq!(is_disputed(&member, user, command.clone(), (0, 0)), expected, "{user}: {command:?}");
        }
    }

    #[test]
    fn an_old_auth_revision_is_disputed_only_after_a_replayed_change() {
        let member = member();
        assert!(!is_disputed(&member, "app", txn(put("own", false)), (1, 0)));
        assert!(is_disputed(&member, "app", txn(put("own", false)), (1, 1)));
    }

    #[test]
    fn a_nested_put_without_space_is_disputed() {
        let mut member = empty();
        let alarm = api::internal::QuotaAlarm { member_id: 1, raised: true };
        apply(&mut member, &Proposal::quota_alarm(&alarm));
        assert!(!is_disputed(&member, "", txn(put("k", false)), (0, 0)));
        assert!(is_disputed(&member, "", txn(Op::RequestTxn(with(put("k", false)))), (0, 0)));
    }
}
