//! Management of users, roles and passwords: results, errors and persistence.
//!
//! `rights.rs` tests which keys a user can read and write.

use api::authpb::permission::Type;
use api::authpb::{Permission, UserAddOptions};
use api::etcdserverpb as pb;
use e2e::{Member, Session, delete, each_target, get, put, refused};
use futures_util::future::join_all;
use tonic::Code;

use etcd_rs_e2e as e2e;

const USER_EMPTY: &str = "etcdserver: user name is empty";
const DENIED: &str = "etcdserver: permission denied";
const FAILED: &str = "etcdserver: authentication failed, invalid user ID or password";
const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
const INVALID_MANAGEMENT: &str = "etcdserver: invalid auth management";
const NO_USER: &str = "etcdserver: user name not found";
const NO_ROLE: &str = "etcdserver: role name not found";

fn permission(kind: Type, key: &str, range_end: &str) -> Permission {
    let key = key.to_owned().into();
    let range_end = range_end.to_owned().into();
    Permission { perm_type: kind.into(), key, range_end }
}

fn user_add(name: &str, password: &str) -> pb::AuthUserAddRequest {
    pb::AuthUserAddRequest { name: name.into(), password: password.into(), ..Default::default() }
}

fn grant_role(user: &str, role: &str) -> pb::AuthUserGrantRoleRequest {
    pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() }
}

fn grant(role: &str, perm: Permission) -> pb::AuthRoleGrantPermissionRequest {
    pb::AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(perm) }
}

fn password(name: &str, password: &str) -> pb::AuthUserChangePasswordRequest {
    let name = name.into();
    let password = password.into();
    pb::AuthUserChangePasswordRequest { name, password, ..Default::default() }
}

async fn roles_of(session: &Session, name: &str) -> Vec<String> {
    session.auth().user_get(pb::AuthUserGetRequest { name: name.into() }).await.unwrap().into_inner().roles
}

/// Enables authentication with the password `root` for root, and adds `ann`, who can read and write the keys
/// from `a` to `b`. Returns their sessions.
async fn with_ann(member: &Member) -> (Session, Session) {
    let admin = Session::anonymous(member);
    admin.add_user("ann", "secret").await;
    admin.add_role("reader").await;
    admin.permit("reader", permission(Type::Readwrite, "a", "b")).await;
    admin.grant_role("ann", "reader").await;
    admin.enable("root").await;
    (Session::login(member, "root", "root").await, Session::login(member, "ann", "secret").await)
}

each_target! {
    everywhere + proxy;

    /// While authentication is disabled, every client can manage users. Invalid requests are rejected with
    /// etcd's errors.
    async fn users_and_roles_are_managed(member) {
        let admin = Session::anonymous(&member);
        let mut auth = admin.auth();
        refused(auth.user_add(user_add("", "x")).await, Code::InvalidArgument, USER_EMPTY);
        for name in ["carl", "ann", "bob"] {
            admin.add_user(name, "x").await;
        }
        let again = auth.user_add(user_add("ann", "x")).await;
        refused(again, Code::FailedPrecondition, "etcdserver: user name already exists");
        let users = auth.user_list(pb::AuthUserListRequest {}).await.unwrap().into_inner();
        assert_eq!(users.users, ["ann", "bob", "carl"]);
        assert_eq!(users.header.unwrap().revision, 1, "the keyspace has not changed");

        for role in ["two", "one"] {
            admin.add_role(role).await;
        }
        let again = auth.role_add(pb::AuthRoleAddRequest { name: "one".into() }).await;
        refused(again, Code::FailedPrecondition, "etcdserver: role name already exists");
        refused(auth.user_grant_role(grant_role("none", "one")).await, Code::FailedPrecondition, NO_USER);
        refused(auth.user_grant_role(grant_role("ann", "none")).await, Code::FailedPrecondition, NO_ROLE);
        for role in ["two", "one", "one"] {
            admin.grant_role("ann", role).await;
        }
        assert_eq!(roles_of(&admin, "ann").await, ["one", "two"]);

        admin.delete_role("two").await;
        assert_eq!(roles_of(&admin, "ann").await, ["one"], "a deleted role is removed from its users");
        let revoke = |role: &str| pb::AuthUserRevokeRoleRequest { name: "ann".into(), role: role.into() };
        let not_granted = auth.user_revoke_role(revoke("two")).await;
        refused(not_granted, Code::FailedPrecondition, "etcdserver: role is not granted to the user");
        auth.user_revoke_role(revoke("one")).await.unwrap();
        assert!(roles_of(&admin, "ann").await.is_empty());

        auth.user_delete(pb::AuthUserDeleteRequest { name: "bob".into() }).await.unwrap();
        let gone = auth.user_delete(pb::AuthUserDeleteRequest { name: "bob".into() }).await;
        refused(gone, Code::FailedPrecondition, NO_USER);
        refused(auth.user_change_password(password("bob", "y")).await, Code::FailedPrecondition, NO_USER);
    }

    /// The permissions of a role are sorted by key. Granting the same range again changes its type.
    async fn permissions_are_granted_and_revoked(member) {
        let admin = Session::anonymous(&member);
        let mut auth = admin.auth();
        admin.add_role("r").await;
        for (kind, key, end) in [(Type::Write, "m", "z"), (Type::Read, "a", ""), (Type::Readwrite, "m", "z")] {
            admin.permit("r", permission(kind, key, end)).await;
        }
        let role = || pb::AuthRoleGetRequest { role: "r".into() };
        let found = auth.role_get(role()).await.unwrap().into_inner().perm;
        assert_eq!(found, [permission(Type::Read, "a", ""), permission(Type::Readwrite, "m", "z")]);

        let unknown = auth.role_grant_permission(grant("none", permission(Type::Read, "a", ""))).await;
        refused(unknown, Code::FailedPrecondition, NO_ROLE);
        let revoke = |key: &str, end: &str| pb::AuthRoleRevokePermissionRequest {
            role: "r".into(),
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
        };
        let other = auth.role_revoke_permission(revoke("m", "y")).await;
        refused(other, Code::FailedPrecondition, "etcdserver: permission is not granted to the role");
        auth.role_revoke_permission(revoke("m", "z")).await.unwrap();
        let found = auth.role_get(role()).await.unwrap().into_inner().perm;
        assert_eq!(found, [permission(Type::Read, "a", "")]);
    }

    /// Authentication requires the user root with the role root, and neither can be deleted, so that no
    /// cluster becomes inaccessible.
    async fn authentication_needs_root(member) {
        let admin = Session::anonymous(&member);
        let mut auth = admin.auth();
        let login = member.authenticate("root", "x").await.unwrap_err();
        assert_eq!((login.code(), login.message()), (Code::FailedPrecondition, "etcdserver: authentication is not enabled"));
        let enabled = auth.auth_enable(pb::AuthEnableRequest {}).await;
        refused(enabled, Code::FailedPrecondition, "etcdserver: root user does not exist");
        admin.add_user("root", "root").await;
        let enabled = auth.auth_enable(pb::AuthEnableRequest {}).await;
        refused(enabled, Code::FailedPrecondition, "etcdserver: root user does not have root role");
        admin.add_role("root").await;
        admin.grant_role("root", "root").await;
        auth.auth_disable(pb::AuthDisableRequest {}).await.expect("off already");
        auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();

        let root = Session::login(&member, "root", "root").await;
        let mut auth = root.auth();
        auth.auth_enable(pb::AuthEnableRequest {}).await.expect("on already");
        let name = || "root".to_owned();
        let deleted = auth.user_delete(pb::AuthUserDeleteRequest { name: name() }).await;
        refused(deleted, Code::InvalidArgument, INVALID_MANAGEMENT);
        let deleted = auth.role_delete(pb::AuthRoleDeleteRequest { role: name() }).await;
        refused(deleted, Code::InvalidArgument, INVALID_MANAGEMENT);
        let revoked = auth.user_revoke_role(pb::AuthUserRevokeRoleRequest { name: name(), role: name() }).await;
        refused(revoked, Code::InvalidArgument, INVALID_MANAGEMENT);
    }

    /// Without a token all requests are rejected. A user other than root cannot manage users.
    async fn only_root_can_manage_users(member) {
        let (_, ann) = with_ann(&member).await;
        let anonymous = Session::anonymous(&member);
        for (session, code, text) in [(&anonymous, Code::InvalidArgument, USER_EMPTY), (&ann, Code::PermissionDenied, DENIED)] {
            let mut auth = session.auth();
            refused(auth.user_add(user_add("eve", "x")).await, code, text);
            refused(auth.user_list(pb::AuthUserListRequest {}).await, code, text);
            refused(auth.role_list(pb::AuthRoleListRequest {}).await, code, text);
            refused(auth.user_get(pb::AuthUserGetRequest { name: "root".into() }).await, code, text);
            refused(auth.role_get(pb::AuthRoleGetRequest { role: "root".into() }).await, code, text);
            refused(auth.user_change_password(password("ann", "new")).await, code, text);
            refused(auth.user_grant_role(grant_role("ann", "root")).await, code, text);
            refused(auth.auth_disable(pb::AuthDisableRequest {}).await, code, text);
            refused(session.kv().range(get("z")).await, code, text);
            refused(session.kv().put(put("z", "1")).await, code, text);
        }
        assert_eq!(roles_of(&ann, "ann").await, ["reader"], "a user can read its own roles");
        let own = ann.auth().role_get(pb::AuthRoleGetRequest { role: "reader".into() }).await;
        assert_eq!(own.unwrap().into_inner().perm, [permission(Type::Readwrite, "a", "b")]);
    }

    /// The size limit and alarms are checked before the permissions.
    async fn size_and_alarms_are_checked_before_permissions(member) {
        let (root, ann) = with_ann(&member).await;
        let large = pb::PutRequest { value: vec![0; 1_600_000].into(), ..put("z", "") };
        refused(ann.kv().put(put("z", "1")).await, Code::PermissionDenied, DENIED);
        refused(ann.kv().put(large).await, Code::InvalidArgument, "etcdserver: request is too large");
        let alarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate.into(),
            member_id: 1,
            alarm: pb::AlarmType::Corrupt.into(),
        };
        root.maintenance().alarm(alarm).await.unwrap();
        refused(ann.kv().put(put("z", "1")).await, Code::DataLoss, "etcdserver: corrupt cluster");
        refused(ann.kv().delete_range(delete("z", "")).await, Code::DataLoss, "etcdserver: corrupt cluster");
    }

    /// The error of a failed login does not show whether the name or the password was wrong.
    async fn a_login_needs_name_and_password(member) {
        let (root, _) = with_ann(&member).await;
        let without = Some(UserAddOptions { no_password: true });
        let request = pb::AuthUserAddRequest { options: without, ..user_add("certificate", "") };
        root.auth().user_add(request).await.unwrap();
        for (name, password) in [("ann", "wrong"), ("ann", ""), ("nobody", "secret"), ("", "")] {
            let status = member.authenticate(name, password).await.unwrap_err();
            assert_eq!((status.code(), status.message()), (Code::InvalidArgument, FAILED), "{name} {password}");
        }
        let status = member.authenticate("certificate", "x").await.unwrap_err();
        let text = "auth: authentication failed, password was given for no password user";
        assert_eq!((status.code(), status.message()), (Code::Unknown, text));
    }

    /// Unknown tokens are rejected, whatever their format.
    async fn a_token_must_be_known(member) {
        let (_, ann) = with_ann(&member).await;
        ann.kv().put(put("a", "1")).await.unwrap();
        for token in ["", "x", "abcdefghijklmnop", "abcdefghijklmnop.1", "abcdefghijklmnop.x", "a.b.c", "."] {
            let session = Session::with_token(&member, token);
            refused(session.kv().range(get("a")).await, Code::Unauthenticated, INVALID_TOKEN);
            refused(session.kv().put(put("a", "2")).await, Code::Unauthenticated, INVALID_TOKEN);
        }
        assert_eq!(ann.kv().range(get("a")).await.unwrap().into_inner().kvs[0].value, "1");
    }

    /// Concurrent logins may share one log entry. All of their tokens are valid.
    async fn concurrent_logins_get_valid_tokens(member) {
        with_ann(&member).await;
        let sessions = join_all((0..50).map(|_| Session::login(&member, "ann", "secret"))).await;
        for ann in sessions {
            ann.kv().range(get("a")).await.unwrap();
        }
    }

    /// A token becomes invalid when its user is deleted, the password changes, or authentication is disabled.
    async fn a_token_ends_with_its_user_password_or_authentication(member) {
        let (root, ann) = with_ann(&member).await;
        root.auth().user_change_password(password("ann", "new")).await.unwrap();
        refused(ann.kv().range(get("a")).await, Code::Unauthenticated, INVALID_TOKEN);
        let old = member.authenticate("ann", "secret").await.unwrap_err();
        assert_eq!(old.message(), FAILED);
        let ann = Session::login(&member, "ann", "new").await;
        ann.kv().range(get("a")).await.unwrap();
        root.auth().user_delete(pb::AuthUserDeleteRequest { name: "ann".into() }).await.unwrap();
        refused(ann.kv().range(get("a")).await, Code::Unauthenticated, INVALID_TOKEN);

        root.auth().auth_disable(pb::AuthDisableRequest {}).await.unwrap();
        Session::anonymous(&member).auth().auth_enable(pb::AuthEnableRequest {}).await.unwrap();
        refused(root.kv().range(get("a")).await, Code::Unauthenticated, INVALID_TOKEN);
    }

    /// Changes of permissions apply to the next request with an existing token.
    async fn permission_changes_apply_to_existing_tokens(member) {
        let (root, ann) = with_ann(&member).await;
        ann.kv().put(put("a1", "1")).await.unwrap();
        refused(ann.kv().put(put("c", "1")).await, Code::PermissionDenied, DENIED);
        root.permit("reader", permission(Type::Readwrite, "b", "d")).await;
        ann.kv().put(put("c", "1")).await.unwrap();
        let both = pb::RangeRequest { key: "a".into(), range_end: "d".into(), ..Default::default() };
        let found = ann.kv().range(both.clone()).await.expect("two permissions side by side cover the range");
        assert_eq!(found.into_inner().kvs.len(), 2);
        root.delete_role("reader").await;
        refused(ann.kv().range(both).await, Code::PermissionDenied, DENIED);
        refused(ann.kv().put(put("a1", "1")).await, Code::PermissionDenied, DENIED);
    }

    /// Users, roles and the authentication state survive a restart; simple tokens do not.
    async fn users_survive_a_restart(member) {
        let mut member = member;
        let (_, ann) = with_ann(&member).await;
        ann.kv().put(put("a", "1")).await.unwrap();
        member.stop("TERM").await;
        member.launch().await;
        refused(Session::anonymous(&member).kv().range(get("a")).await, Code::InvalidArgument, USER_EMPTY);
        let ann = Session::login(&member, "ann", "secret").await;
        assert_eq!(ann.kv().range(get("a")).await.unwrap().into_inner().kvs[0].value, "1");
        assert_eq!(roles_of(&ann, "ann").await, ["reader"]);
    }
}

mod newer {
    //! Behaviour of newer versions of etcd.

    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use api::authpb::permission::Type;
    use api::etcdserverpb as pb;
    use api::etcdserverpb::{AlarmType, alarm_request::AlarmAction};
    use e2e::{Session, each_target, get, put, refused};
    use etcd_rs_e2e as e2e;
    use tonic::Code;

    use super::{
        DENIED, FAILED, INVALID_MANAGEMENT, INVALID_TOKEN, USER_EMPTY, grant, password, permission, user_add,
        with_ann,
    };

    async fn revision(session: &Session) -> (bool, u64) {
        let status = session.auth().auth_status(pb::AuthStatusRequest {}).await.unwrap().into_inner();
        (status.enabled, status.auth_revision)
    }

    each_target! {
        since "3.7" + proxy;

        /// Each effective change increments the auth revision, and so does disabling authentication. Every
        /// client can read it.
        async fn the_auth_revision_counts_changes(member) {
            let admin = Session::anonymous(&member);
            assert_eq!(revision(&admin).await, (false, 1));
            admin.add_user("ann", "x").await;
            admin.add_role("r").await;
            admin.permit("r", permission(Type::Read, "a", "")).await;
            admin.grant_role("ann", "r").await;
            assert_eq!(revision(&admin).await, (false, 5));
            admin.grant_role("ann", "r").await;
            assert_eq!(revision(&admin).await, (false, 5), "the user already had the role");
            admin.enable("root").await;
            assert_eq!(revision(&admin).await, (true, 8), "enabling authentication does not count");
            let root = Session::login(&member, "root", "root").await;
            root.auth().auth_disable(pb::AuthDisableRequest {}).await.unwrap();
            assert_eq!(revision(&admin).await, (false, 9));
        }

        /// The authentication status is readable without a token, but an invalid token is rejected.
        async fn the_auth_status_needs_no_token_but_rejects_an_invalid_one(member) {
            let (_, ann) = with_ann(&member).await;
            assert!(revision(&ann).await.0);
            assert!(revision(&Session::anonymous(&member)).await.0);
            let stranger = Session::with_token(&member, "x");
            let refusal = stranger.auth().auth_status(pb::AuthStatusRequest {}).await;
            refused(refusal, Code::Unauthenticated, INVALID_TOKEN);
        }

        /// For leases and compactions the user is checked before alarms. For keys the alarm is checked first,
        /// see `size_and_alarms_are_checked_before_permissions`.
        async fn leases_and_compactions_check_the_user_before_alarms(member) {
            let (root, ann) = with_ann(&member).await;
            let anonymous = Session::anonymous(&member);
            let action = AlarmAction::Activate.into();
            let alarm = AlarmType::Corrupt.into();
            root.maintenance().alarm(pb::AlarmRequest { action, member_id: 1, alarm }).await.unwrap();
            let empty = (Code::InvalidArgument, USER_EMPTY);
            let corrupt = (Code::DataLoss, "etcdserver: corrupt cluster");
            for (session, (code, text)) in [(&anonymous, empty), (&ann, corrupt), (&root, corrupt)] {
                let mut lease = session.lease();
                refused(lease.lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 10 }).await, code, text);
                refused(lease.lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await, code, text);
            }
            for (session, (code, text)) in
                [(&anonymous, empty), (&ann, (Code::PermissionDenied, DENIED)), (&root, corrupt)]
            {
                refused(session.kv().compact(pb::CompactionRequest::default()).await, code, text);
            }
        }

        /// An old token is ignored while authentication is disabled. (3.4 rejects it.)
        async fn tokens_are_ignored_while_authentication_is_disabled(member) {
            let (root, _) = with_ann(&member).await;
            root.auth().auth_disable(pb::AuthDisableRequest {}).await.unwrap();
            root.kv().put(put("a", "1")).await.unwrap();
            Session::with_token(&member, "x").kv().put(put("a", "2")).await.unwrap();
        }

        /// An empty range and a role without a name are rejected.
        async fn empty_ranges_and_nameless_roles_are_rejected(member) {
            let admin = Session::anonymous(&member);
            let mut auth = admin.auth();
            let nameless = auth.role_add(pb::AuthRoleAddRequest::default()).await;
            refused(nameless, Code::InvalidArgument, "etcdserver: role name is empty");
            admin.add_role("r").await;
            for (key, end) in [("", ""), ("", "b"), ("b", "b"), ("b", "a")] {
                let granted = auth.role_grant_permission(grant("r", permission(Type::Read, key, end))).await;
                refused(granted, Code::InvalidArgument, INVALID_MANAGEMENT);
            }
            let nothing = pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm: None };
            let text = "etcdserver: permission not given";
            refused(auth.role_grant_permission(nothing).await, Code::InvalidArgument, text);
        }

        /// bcrypt uses only the first 72 bytes, so longer passwords are rejected instead of being truncated.
        async fn a_password_that_is_too_long_is_rejected(member) {
            let admin = Session::anonymous(&member);
            let added = admin.auth().user_add(user_add("ann", &"x".repeat(73))).await;
            refused(added, Code::Unknown, "bcrypt: password length exceeds 72 bytes");
            admin.add_user("ann", &"x".repeat(72)).await;
            // A user with an empty password cannot log in.
            admin.auth().user_change_password(password("ann", "")).await.unwrap();
            admin.enable("root").await;
            assert_eq!(member.authenticate("ann", "").await.unwrap_err().message(), FAILED);
        }

        /// CVE-2026-33413 and similar: requests that read or change the cluster require permissions, too.
        async fn cluster_requests_require_permissions(member) {
            let (_, ann) = with_ann(&member).await;
            let anonymous = Session::anonymous(&member);
            let mut cluster = anonymous.cluster();
            let mut maintenance = anonymous.maintenance();
            let mut lease = anonymous.lease();
            let empty = (Code::InvalidArgument, USER_EMPTY);
            refused(cluster.member_list(pb::MemberListRequest::default()).await, empty.0, empty.1);
            refused(maintenance.status(pb::StatusRequest {}).await, empty.0, empty.1);
            refused(maintenance.alarm(pb::AlarmRequest::default()).await, empty.0, empty.1);
            refused(lease.lease_grant(pb::LeaseGrantRequest { ttl: 10, id: 0 }).await, empty.0, empty.1);
            refused(lease.lease_leases(pb::LeaseLeasesRequest {}).await, empty.0, empty.1);
            let time_to_live = lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 1, keys: false });
            refused(time_to_live.await, empty.0, empty.1);
            refused(lease.lease_revoke(pb::LeaseRevokeRequest { id: 1 }).await, empty.0, empty.1);

            ann.cluster().member_list(pb::MemberListRequest::default()).await.expect("permitted for all users");
            ann.maintenance().status(pb::StatusRequest {}).await.expect("permitted for all users");
            let mut cluster = ann.cluster();
            let mut maintenance = ann.maintenance();
            let mut kv = ann.kv();
            let denied = (Code::PermissionDenied, DENIED);
            let activate = pb::AlarmRequest { action: 1, member_id: 1, alarm: 1 };
            refused(maintenance.alarm(activate).await, denied.0, denied.1);
            refused(maintenance.defragment(pb::DefragmentRequest {}).await, denied.0, denied.1);
            refused(maintenance.hash(pb::HashRequest {}).await, denied.0, denied.1);
            refused(maintenance.hash_kv(pb::HashKvRequest::default()).await, denied.0, denied.1);
            refused(maintenance.move_leader(pb::MoveLeaderRequest::default()).await, denied.0, denied.1);
            refused(kv.compact(pb::CompactionRequest::default()).await, denied.0, denied.1);
            refused(cluster.member_remove(pb::MemberRemoveRequest { id: 1 }).await, denied.0, denied.1);
            let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".into()], is_learner: false };
            refused(cluster.member_add(add).await, denied.0, denied.1);
            refused(ann.kv().put(put("z", "1")).await, denied.0, denied.1);
        }
    }

    each_target! {
        ours + proxy;

        /// Concurrent changes of users or roles do not affect other requests. (etcd rejects a request with an
        /// old auth revision, and its clients retry.)
        async fn changes_of_users_do_not_affect_other_requests(member) {
            let (root, ann) = with_ann(&member).await;
            let done = Arc::<AtomicBool>::default();
            let clients: Vec<_> = (0..8).map(|_| {
                let ann = ann.clone();
                let done = Arc::clone(&done);
                tokio::spawn(async move {
                    while !done.load(Ordering::Relaxed) {
                        ann.kv().put(put("a", "1")).await.unwrap();
                        ann.kv().range(get("a")).await.unwrap();
                    }
                })
            }).collect();
            for number in 0..100 {
                root.add_role(&format!("role {number}")).await;
            }
            done.store(true, Ordering::Relaxed);
            for client in clients {
                client.await.unwrap();
            }
        }
    }
}
