//! The permissions for requests that do not concern keys: without a token, as a user, as root.

use api::authpb::permission::Type;
use api::etcdserverpb as pb;
use bytes::Bytes;
use e2e::{Member, Session, each_target};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tonic::{Code, Status};

use etcd_rs_e2e as e2e;

use super::model::permission;

/// The name of a request, and a function that sends it with a session.
type Call = (&'static str, fn(Session) -> BoxFuture<'static, Result<(), Status>>);

macro_rules! calls {
    ($($name:literal: $client:ident.$method:ident($request:expr);)*) => {
        [$(($name, |session| async move { session.$client().$method($request).await.map(drop) }.boxed())),*]
    };
}

const NO_MEMBER: u64 = 0x1234;

/// Requests that only root can make. Some of them name Ann's own role.
fn roots() -> Vec<Call> {
    let calls: [Call; 25] = calls! {
        "compact": kv.compact(pb::CompactionRequest { revision: 1 << 40, physical: false });
        "hash": maintenance.hash(pb::HashRequest {});
        "hash_kv": maintenance.hash_kv(pb::HashKvRequest::default());
        "snapshot": maintenance.snapshot(pb::SnapshotRequest {});
        "defragment": maintenance.defragment(pb::DefragmentRequest {});
        "member add": cluster.member_add(pb::MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:9".to_owned()], is_learner: true });
        "member remove": cluster.member_remove(pb::MemberRemoveRequest { id: NO_MEMBER });
        "member update": cluster.member_update(pb::MemberUpdateRequest { id: NO_MEMBER, peer_ur_ls: vec!["http://127.0.0.1:9".to_owned()] });
        "member promote": cluster.member_promote(pb::MemberPromoteRequest { id: NO_MEMBER });
        "downgrade": maintenance.downgrade(pb::DowngradeRequest { action: 0, version: "3.6".to_owned() });
        "enable": auth.auth_enable(pb::AuthEnableRequest {});
        "disable": auth.auth_disable(pb::AuthDisableRequest {});
        "user add": auth.user_add(pb::AuthUserAddRequest { name: "eve".to_owned(), ..Default::default() });
        "user delete": auth.user_delete(pb::AuthUserDeleteRequest { name: "root".to_owned() });
        "user list": auth.user_list(pb::AuthUserListRequest {});
        "user get": auth.user_get(pb::AuthUserGetRequest { name: "root".to_owned() });
        "user passwd": auth.user_change_password(pb::AuthUserChangePasswordRequest { name: "root".to_owned(), password: "eve's".to_owned(), ..Default::default() });
        "user grant": auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: "ann".to_owned(), role: "root".to_owned() });
        "user revoke": auth.user_revoke_role(pb::AuthUserRevokeRoleRequest { name: "root".to_owned(), role: "root".to_owned() });
        "role add": auth.role_add(pb::AuthRoleAddRequest { name: "eves".to_owned() });
        "role delete": auth.role_delete(pb::AuthRoleDeleteRequest { role: "root".to_owned() });
        "role list": auth.role_list(pb::AuthRoleListRequest {});
        "role get": auth.role_get(pb::AuthRoleGetRequest { role: "root".to_owned() });
        "role grant": auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest {
            name: "anns".to_owned(),
            perm: Some(permission(Type::Readwrite, "\0", "\0")),
        });
        "role revoke": auth.role_revoke_permission(pb::AuthRoleRevokePermissionRequest {
            role: "anns".to_owned(),
            key: "a".into(),
            range_end: "b".into(),
        });
    };
    calls.into()
}

/// Requests that every user can make.
fn users() -> Vec<Call> {
    let calls: [Call; 4] = calls! {
        "status": maintenance.status(pb::StatusRequest {});
        "alarms": maintenance.alarm(pb::AlarmRequest::default());
        "members": cluster.member_list(pb::MemberListRequest { linearizable: true });
        "grant": lease.lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 60 });
    };
    calls.into()
}

/// Sessions without a token, of Ann, whose role can read the keys from `a` to `b`, and of root.
async fn with_ann(member: &Member) -> [Session; 3] {
    let anonymous = Session::anonymous(member);
    anonymous.add_user("ann", "ann's own").await;
    anonymous.add_role("anns").await;
    anonymous.grant_role("ann", "anns").await;
    anonymous.permit("anns", permission(Type::Read, "a", "b")).await;
    anonymous.enable("root's own").await;
    let ann = Session::login(member, "ann", "ann's own").await;
    [anonymous, ann, Session::login(member, "root", "root's own").await]
}

/// Checks that each request fails with this error.
async fn refused(session: &Session, calls: &[Call], code: Code, text: &str) {
    for (name, call) in calls {
        let status = call(session.clone()).await.expect_err(name);
        assert_eq!((status.code(), status.message()), (code, text), "{name}");
    }
}

const EMPTY: &str = "etcdserver: user name is empty";
const DENIED: &str = "etcdserver: permission denied";

each_target! {
    since "3.7";

    /// CVE-2026-33413: clients without a token could list members, alarms and more. Every request must be
    /// rejected, and an invalid token must not help.
    async fn requests_without_a_valid_token_are_rejected(member) {
        let [anonymous, _, root] = with_ann(&member).await;
        refused(&anonymous, &[roots(), users()].concat(), Code::InvalidArgument, EMPTY).await;
        let stranger = Session::with_token(&member, "AbCdEfGhIjKlMnOp.1");
        let token = "etcdserver: invalid auth token";
        refused(&stranger, &[roots(), users()].concat(), Code::Unauthenticated, token).await;
        let status = root.auth().auth_status(pb::AuthStatusRequest {}).await.unwrap().into_inner();
        assert!(status.enabled);
        assert_eq!(root.auth().user_list(pb::AuthUserListRequest {}).await.unwrap().into_inner().users, ["ann", "root"]);
    }

    /// A user can read the status of the member, but make no requests that are reserved for root.
    async fn a_user_cannot_make_requests_of_root(member) {
        let [_, ann, root] = with_ann(&member).await;
        refused(&ann, &roots(), Code::PermissionDenied, DENIED).await;
        for session in [&ann, &root] {
            for (name, call) in users() {
                call(session.clone()).await.expect(name);
            }
        }
        let own = ann.auth().user_get(pb::AuthUserGetRequest { name: "ann".to_owned() }).await.unwrap();
        assert_eq!(own.into_inner().roles, ["anns"]);
    }
}

each_target! {
    everywhere;

    /// Requests that are invalid for every user are rejected before the token is checked.
    async fn invalid_requests_are_rejected_before_the_token_is_checked(member) {
        let [anonymous, ann, _] = with_ann(&member).await;
        for session in [&anonymous, &ann] {
            let no_urls = session.cluster().member_add(pb::MemberAddRequest::default()).await.unwrap_err();
            let text = "etcdserver: given member URLs are invalid";
            assert_eq!((no_urls.code(), no_urls.message()), (Code::InvalidArgument, text));
        }
        anonymous.kv().txn(pb::TxnRequest::default()).await.expect("an empty transaction needs no permission");
        let invented = e2e::call_first(&member, "/etcdserverpb.Maintenance/Invented", Bytes::new()).await.unwrap_err();
        let text = "unknown method Invented for service etcdserverpb.Maintenance";
        assert_eq!((invented.code(), invented.message()), (Code::Unimplemented, text));
    }

    /// A wrong name and a wrong password return the same error.
    async fn a_wrong_name_and_a_wrong_password_return_the_same_error(member) {
        with_ann(&member).await;
        for (name, password) in [("ann", "root's own"), ("ann", ""), ("eve", "ann's own"), ("", "")] {
            let status = member.authenticate(name, password).await.unwrap_err();
            let text = "etcdserver: authentication failed, invalid user ID or password";
            assert_eq!((status.code(), status.message()), (Code::InvalidArgument, text), "{name:?}");
        }
    }

    /// Changing a password invalidates the tokens of the user.
    async fn changing_a_password_invalidates_tokens(member) {
        let [_, ann, root] = with_ann(&member).await;
        let name = "ann".to_owned();
        let password = "another".to_owned();
        let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
        root.auth().user_change_password(request).await.unwrap();
        let status = ann.kv().range(e2e::get("k")).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::Unauthenticated, "etcdserver: invalid auth token"));
        member.authenticate("ann", "ann's own").await.unwrap_err();
        member.authenticate("ann", "another").await.unwrap();
    }
}
