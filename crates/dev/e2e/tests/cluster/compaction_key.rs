//! kube-apiserver updates `compact_rev_key` before it compacts, so a full store accepts that one put.

use api::authpb::Permission;
use api::authpb::permission::Type;
use api::etcdserverpb as pb;
use api::etcdserverpb::compare::{CompareResult, TargetUnion};
use api::status;
use tonic::Status;

use crate::e2e::{self, Cluster, IntoOp as _, Member, Session, Shape, Shell, eventually};
use crate::faults;

const KEY: &str = "compact_rev_key";

/// Members with a quota of 1 MiB on the first.
pub(crate) fn small(members: usize) -> Shape {
    Shape { members, small_quota: Some((0, 1 << 20)), ..Shape::calm() }
}

/// Fills the store with the history of one key.
pub(crate) async fn fill(cluster: &Cluster) {
    let value = "v".repeat(50_000);
    let is_refused = async || {
        cluster[0].kv().put(e2e::put("/registry/configmaps/a/busy", &value)).await.is_err_and(is_full)
    };
    while !is_refused().await {}
}

pub(crate) fn is_full(error: Status) -> bool {
    error.message() == status::NO_SPACE.text()
}

/// The apiserver's transaction. Returns the revision of the store.
pub(crate) async fn announce(member: &Member, revision: i64) -> Result<i64, Status> {
    let version = member.get(KEY).await.map_or(0, |kv| kv.version);
    let request = pb::TxnRequest {
        compare: vec![e2e::compare(KEY, CompareResult::Equal, TargetUnion::Version(version))],
        success: vec![e2e::put(KEY, &revision.to_string()).op()],
        failure: vec![e2e::get(KEY).op()],
    };
    let response = member.kv().txn(request).await?.into_inner();
    assert!(response.succeeded);
    Ok(e2e::revision(response.header.as_ref()))
}

/// Two rounds of the apiserver, each of which compacts up to the round before.
pub(crate) async fn recover(member: &Member) {
    let first = announce(member, 0).await.unwrap();
    announce(member, first).await.unwrap();
    member.compact(first).await;
    eventually("a put", async || member.kv().put(e2e::put("key", "")).await.ok()).await;
}

faults! {
    ours;

    /// Regression: the store stayed read-only although it was full of history. A dead voter must not prevent the recovery.
    async fn a_store_full_of_history_recovers_through_each_member(cluster, small(3)) {
        for number in cluster.numbers() {
            fill(cluster).await;
            recover(&cluster[number]).await;
        }
        fill(cluster).await;
        cluster[2].kill();
        cluster.leader_other_than(2).await;
        recover(&cluster[1]).await;
        cluster.launch(2).await;
        assert_eq!(cluster[2].get(KEY).await, cluster[0].get(KEY).await);
    }

    /// A delete resets the key's version, but not the bound.
    async fn the_key_cannot_grow_a_full_store_without_bound(cluster, small(1)) {
        fill(cluster).await;
        let member = &cluster[0];
        let value = "9".repeat(64);
        assert!(member.kv().put(e2e::put(KEY, &"9".repeat(65))).await.is_err_and(is_full));
        let size = async || member.maintenance().status(pb::StatusRequest {}).await.unwrap().into_inner().db_size_in_use;
        let before = size().await;
        while member.kv().put(e2e::put(KEY, &value)).await.map_err(|error| assert!(is_full(error))).is_ok() {
            member.delete(KEY).await;
            assert!(size().await < before + 70_000);
        }
        assert!(size().await > before + 60_000);
        assert!(announce(member, 0).await.is_err_and(is_full));
        member.compact(member.revision().await).await;
        announce(member, 0).await.unwrap();
    }

    /// The limit covers the key, too.
    async fn a_limit_of_history_ends_with_the_compaction(cluster, Shape { members: 1, ..Shape::calm() }) {
        let member = &cluster[0];
        Shell::ours(member).says(&["quota", "set", "", "--history=1kB"]);
        while member.kv().put(e2e::put("key", &"v".repeat(100))).await.is_ok() {}
        recover(member).await;
    }

    /// The exemption is only from the quotas.
    async fn the_key_needs_its_permission_and_passes_no_fence(cluster, small(1)) {
        let member = &cluster[0];
        let anonymous = Session::anonymous(&cluster[0]);
        fill(cluster).await;
        for user in ["apiserver", "other"] {
            anonymous.add_user(user, "secret").await;
        }
        anonymous.add_role("compactor").await;
        anonymous.permit("compactor", Permission { perm_type: Type::Write.into(), key: KEY.into(), ..Permission::default() }).await;
        anonymous.grant_role("apiserver", "compactor").await;
        anonymous.enable("secret").await;
        let put = async |user| Session::login(member, user, "secret").await.kv().put(e2e::put(KEY, "1")).await;
        put("other").await.unwrap_err();
        let revision = e2e::revision(put("apiserver").await.unwrap().get_ref().header.as_ref());
        assert_eq!(e2e::revision(put("root").await.unwrap().get_ref().header.as_ref()), revision + 1);
        Shell::ours(member).says(&["--user=root:secret", "standby", "fence"]);
        assert_eq!(put("apiserver").await.unwrap_err().message(), status::CORRUPT.text());
    }

    /// The prefix is named only to a user who may read it.
    async fn the_check_says_what_fills_the_store(cluster, small(1)) {
        let member = &cluster[0];
        let anonymous = Session::anonymous(&cluster[0]);
        fill(cluster).await;
        let finding = |ctl: Shell| ctl.run(&["check", "cluster"]).out.lines().find(|line| line.contains("[quota]")).unwrap().to_owned();
        let history = finding(Shell::ours(member));
        assert!(history.contains("% is history; \"/registry/configmaps/\" takes"), "{history}");
        recover(member).await;
        for pod in 0..17 {
            member.put(&format!("/registry/pods/a/{pod}"), &"v".repeat(50_000)).await;
        }
        anonymous.add_user("other", "secret").await;
        anonymous.enable("secret").await;
        let [root, other] = ["--user=root:secret", "--user=other:secret"].map(|user| finding(Shell::ours(member).with(&[user])));
        assert!(root.contains("% is live keys; \"/registry/pods/\" takes"), "{root}");
        assert!(other.ends_with("% is live keys"), "{other}");
    }
}
