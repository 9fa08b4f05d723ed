//! The calls of clients through a standby.

use api::etcdserverpb as pb;
use api::etcdserverpb::compare::{CompareResult, TargetUnion};
use api::v3lockpb::{LockRequest, UnlockRequest};
use e2e::{IntoOp as _, Member, Session, Shell, Sorted as _, Target, compare, delete, eventually, get, put};
use etcd_rs_e2e as e2e;
use tonic::{Response, Status};

use super::{each_source, fails, health_says, standby_of, succeeds};

each_source!(
    a_standby_responds_like_its_source,
    foreign_tokens_and_a_refused_password_get_clear_errors,
    a_standby_checks_permissions_and_takes_users_from_its_source
);

/// Makes each kind of call, and returns the responses with only the revision of their headers.
async fn responses(member: &Member) -> Vec<String> {
    let mut all = Vec::new();
    macro_rules! note {
        ($call:expr) => {{
            let result = $call
                .await
                .map(Response::into_inner)
                .map(|mut response| (response.header.take().map(|header| header.revision), response));
            all.push(format!(
                "{:?}",
                result.map_err(|status: Status| (status.code(), status.message().to_owned()))
            ));
        }};
    }
    let mut kv = member.kv();
    let mut leases = member.lease();
    for value in ["1", "2"] {
        note!(kv.put(pb::PutRequest { prev_kv: true, ..put("a", value) }));
        note!(kv.range(get("a")));
    }
    note!(kv.put(pb::PutRequest { ignore_value: true, ..put("none", "") }));
    note!(kv.put(pb::PutRequest { lease: 7, ..put("a", "3") }));
    for _ in 0..2 {
        let compare = vec![compare("b", CompareResult::Equal, TargetUnion::Version(0))];
        let success = vec![put("b", "1").op(), get("b").op()];
        note!(kv.txn(pb::TxnRequest { compare, success, failure: vec![get("a").op()] }));
        note!(kv.delete_range(pb::DeleteRangeRequest { prev_kv: true, ..delete("a", "") }));
        note!(leases.lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 900 }));
    }
    for revision in [3, 3, 99] {
        note!(kv.compact(pb::CompactionRequest { revision, physical: true }));
        note!(kv.range(pb::RangeRequest { revision: 2, ..get("a") }));
    }
    note!(kv.put(pb::PutRequest { lease: 7, ..put("leased", "") }));
    note!(member.locks().lock(LockRequest { name: "lock".into(), lease: 7 }));
    note!(kv.range(get("lock/7")));
    note!(member.locks().unlock(UnlockRequest { key: "lock/7".into() }));

    let chosen = member.grant(0, 800).await.id;
    let listed = leases.lease_leases(pb::LeaseLeasesRequest {}).await.unwrap().into_inner().leases;
    assert_eq!(listed.iter().map(|lease| lease.id).collect::<Vec<_>>().sorted(), vec![7, chosen].sorted());
    for _ in 0..2 {
        let renewal = tokio_stream::once(pb::LeaseKeepAliveRequest { id: 7 });
        let renewed = leases.lease_keep_alive(renewal).await.unwrap().into_inner().message().await.unwrap();
        let request = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
        let left = leases.lease_time_to_live(request).await.unwrap().into_inner();
        all.push(format!("{:?}", (renewed.unwrap().ttl, left.ttl.signum(), left.granted_ttl, left.keys)));
        note!(leases.lease_revoke(pb::LeaseRevokeRequest { id: 7 }));
        note!(kv.range(get("leased")));
    }
    all
}

async fn a_standby_responds_like_its_source(target: Target) {
    let (source, alone) = tokio::join!(Member::start(target), Member::start(target));
    let standby = standby_of(&source, &[]).await;
    for (found, expected) in responses(&standby).await.iter().zip(responses(&alone).await) {
        assert_eq!(*found, expected);
    }
    assert_eq!(source.get("b").await, alone.get("b").await);
    assert_eq!(source.revision().await, alone.revision().await);
}

/// Regression: each change of the users at the source ended all logins at the standby.
async fn a_standby_checks_permissions_and_takes_users_from_its_source(target: Target) {
    let source = Member::start(target).await;
    Session::anonymous(&source).enable("secret").await;
    let admin = Shell::ours(&source).with(&["--user=root:secret"]);
    for line in [
        "user add ann:pw",
        "role add a",
        "role grant-permission a readwrite a",
        "user grant-role ann a",
        "put z 1",
    ] {
        succeeds(&admin, line).await;
    }
    let standby = standby_of(&source, &["--standby-user=root", "--standby-password=secret"]).await;
    let [root, ann] = ["root:secret", "ann:pw"].map(|user| Shell::ours(&standby).with(&["--user", user]));

    // The standby is root at the source, so only its own checks stop these calls.
    succeeds(&ann, "put a 1").await;
    succeeds(&ann, "standby status").await;
    let lease = succeeds(&admin, "lease grant 900").await.split(' ').nth(1).unwrap().to_owned();
    succeeds(&admin, &format!("put y 1 --lease={lease}")).await;
    let follow = format!("standby follow {}", source.client_url());
    let revoke = format!("lease revoke {lease}");
    let attach = format!("put a 2 --lease={lease}");
    for line in [
        "put z 2",
        "get z",
        "del z",
        &revoke,
        &attach,
        "standby promote",
        "standby fence",
        "standby forget",
        &follow,
    ] {
        fails(&ann, line, "permission denied").await;
        fails(&Shell::ours(&standby), line, "user name is empty").await;
    }
    assert_eq!(succeeds(&admin, "get a zz").await, "a\n1\ny\n1\nz\n1\n");

    for line in ["user add bob:pw", "user delete ann", "role add b", "user revoke-role ann a", "auth disable"]
    {
        fails(&root, line, "make the change at its source").await;
    }
    succeeds(&admin, "user add bob:pw").await;
    eventually("the new user", async || standby.authenticate("bob", "pw").await.ok()).await;
    let kept = Session::login(&standby, "root", "secret").await;
    let ended = Session::login(&standby, "ann", "pw").await;
    let create = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
    let (mut revoked, _) = e2e::Watcher::open_by(&ended, create).await;
    for line in ["user delete ann", "user add ann:pw"] {
        succeeds(&admin, line).await;
    }
    succeeds(&root, "standby promote").await;
    let canceled = revoked.next().await;
    assert!(canceled.cancel_reason.ends_with("permission denied"), "{canceled:?}");
    standby.authenticate("bob", "pw").await.unwrap();
    kept.kv().range(get("a")).await.unwrap();
    assert_eq!(ended.kv().range(get("a")).await.unwrap_err().message(), "etcdserver: invalid auth token");
    fails(&ann, "put a 2", "permission denied").await;
    succeeds(&root, "user delete ann").await;
}

/// Regression: a standby of etcd 3.4 noticed these changes only after an hour, and meanwhile wrote to the source as root.
#[test]
fn a_standby_notices_changes_of_users_in_a_real_etcd_without_auth_status() {
    e2e::run(Target::Real, async |source| {
        let anonymous = Shell::ours(&source);
        for line in
            ["user add root:pw", "user grant-role root root", "user add ann:pw", "user grant-role ann root"]
        {
            succeeds(&anonymous, line).await;
        }
        let standby = standby_of(&source, &["--standby-user=root:pw", "--election-timeout=500"]).await;
        let is_refused = async |session: &Session| session.kv().put(put("k", "")).await.err();
        let without_token = Session::anonymous(&standby);
        assert!(is_refused(&without_token).await.is_none());

        succeeds(&anonymous, "auth enable").await;
        let token = eventually("a login", async || standby.authenticate("ann", "pw").await.ok()).await;
        assert_eq!(is_refused(&without_token).await.unwrap().message(), "etcdserver: user name is empty");
        let ann = Session::with_token(&standby, &token);
        assert!(is_refused(&ann).await.is_none());

        let admin = Shell::ours(&source).with(&["--user=root:pw"]);
        succeeds(&admin, "user delete ann").await;
        eventually("the refusal of the deleted user", async || is_refused(&ann).await).await;
        assert!(ann.kv().range(get("k")).await.is_err());

        succeeds(&admin, "auth disable").await;
        eventually("an anonymous put", async || is_refused(&without_token).await.is_none().then_some(()))
            .await;
    });
}

/// Regression: both clusters waited for the log index in a token of the other, and a refused password looked like a
/// timeout.
async fn foreign_tokens_and_a_refused_password_get_clear_errors(target: Target) {
    let source = Member::start(target).await;
    Session::anonymous(&source).enable("secret").await;
    // The wait for an index would take longer than the deadline below.
    let standby = standby_of(&source, &["--standby-user=root:secret", "--election-timeout=10000"]).await;
    let marked =
        async || standby.authenticate("root", "secret").await.ok().filter(|token| token.contains('+'));
    let own = eventually("a marked token", marked).await;
    Session::with_token(&standby, &own).kv().put(put("k", "1")).await.unwrap();
    let foreign = source.authenticate("root", "secret").await.unwrap();
    for (member, token) in [(&standby, &foreign), (&source, &own)] {
        let mut read = tonic::Request::new(get("k"));
        read.set_timeout(std::time::Duration::from_secs(20));
        let refusal = Session::with_token(member, &format!("{token}000")).kv().range(read).await.unwrap_err();
        assert_eq!(refusal.message(), "etcdserver: invalid auth token");
    }

    let change = pb::AuthUserChangePasswordRequest {
        name: "root".into(),
        password: "new".into(),
        ..Default::default()
    };
    Session::with_token(&source, &foreign).auth().user_change_password(change).await.unwrap();
    let reason = "refuses the credentials of the standby";
    let root = Shell::ours(&standby).with(&["--user=root:secret"]);
    health_says(&standby, reason).await;
    assert!(succeeds(&root, "standby status").await.contains(reason));
    for line in ["put k 2", "get k", "lease list"] {
        fails(&root, line, reason).await;
    }
    // Such a source cannot be fenced, which must not stay hidden.
    assert!(root.run(&["standby", "promote", "--force"]).err.contains(reason));
    super::reaches(&standby, "etcd_rs_standby_fence_breached", "1").await;
}
