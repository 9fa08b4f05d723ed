//! Observers, and the priorities of leaders.

use api::etcdrs::v1 as rs;
use api::etcdserverpb as pb;
use api::status;
use etcd_rs_server::{ClusterState, Config};

use crate::auto_join::flags;
use crate::cluster::{Answer, Cluster, TEST_TIMEOUT, eventually, get, peer_url, retry_while_unhealthy};
use crate::common::post;

/// A sole voter `a`, and an observer `o` with this quota.
async fn observed(quota_backend_bytes: Option<u64>) -> Cluster {
    let mut cluster = Cluster::start(&["a"]).await;
    cluster.urls.insert("o".to_owned(), peer_url());
    cluster
        .start_all(vec![Config { observer: true, quota_backend_bytes, ..flags(&cluster, "o", &["a"]) }])
        .await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_serves_every_call_and_its_death_blocks_none() {
    let mut cluster = observed(None).await;
    assert!(cluster.status("o").await.is_learner);
    cluster.put("o", "through").await.unwrap();
    cluster.put("a", "beside").await.unwrap();
    assert_eq!(cluster.count("o", "beside", false).await, Ok(1));
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 5 };
    let granted: Answer<pb::LeaseGrantResponse> =
        cluster.client("o").call("/etcdserverpb.Lease/LeaseGrant", &grant).await;
    let renew = pb::LeaseKeepAliveRequest { id: granted.unwrap().id };
    let mut renewals = cluster.client("o").stream("/etcdserverpb.Lease/LeaseKeepAlive", &renew).await;
    assert_eq!(renewals.next::<pb::LeaseKeepAliveResponse>().await.unwrap().ttl, 600);
    drop(renewals);
    assert_eq!(cluster.members("o").await.len(), 2);
    let ready = get(cluster.running["o"].0.client_addresses()[0], "/readyz").await;
    assert!(ready.starts_with("HTTP/1.1 200"), "{ready}");

    cluster.stop("o").await;
    cluster.put("a", "after").await.unwrap();
    let quota = Some(rs::Quota { prefix: "t/".into(), keys: 1, ..Default::default() });
    let set: Answer<rs::SetQuotaResponse> =
        cluster.client("a").call("/etcdrs.v1.Store/SetQuota", &rs::SetQuotaRequest { quota }).await;
    set.unwrap();
    cluster.end().await;
}

/// Regression: the promoted member raised NOSPACE at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_learner_with_a_full_disk_is_promoted_only_if_the_majority_does_not_need_it() {
    for voters in [&["a"][..], &["a", "b"]] {
        let mut cluster = Cluster::start(voters).await;
        let id = retry_while_unhealthy(async || cluster.add("a", "l", true).await).await.unwrap().id;
        let full = Config { disk_reserve_bytes: 1 << 60, ..cluster.config("l", ClusterState::Existing) };
        cluster.start_all(vec![full]).await;
        eventually(async || cluster.metrics("l").await.contains("\netcd_rs_disk_full 1\n")).await;
        if voters.len() == 1 {
            let refusal = format!("{:?}", cluster.promote("a", id).await.unwrap_err());
            assert!(refusal.contains("nearly full"), "{refusal}");
        } else {
            eventually(async || cluster.promote("a", id).await.is_ok()).await;
        }
        eventually(async || cluster.put("a", "k").await.is_ok()).await;
        cluster.end().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_observer_raises_no_alarm() {
    let cluster = observed(Some(1)).await;
    let refused = cluster.put("o", "k").await.unwrap_err();
    assert!(refused.is(status::NO_SPACE), "{refused:?}");
    cluster.put("a", "k").await.unwrap();
    assert_eq!(cluster.count("o", "k", false).await, Ok(1));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_without_a_leader_ends_watches_that_require_one() {
    let mut cluster = observed(None).await;
    let mut call = post("/etcdserverpb.Watch/Watch");
    call.headers_mut().insert("hasleader", "true".parse().unwrap());
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let mut watch = cluster.client("o").stream_of(call, &request).await;
    assert!(watch.next::<pb::WatchResponse>().await.unwrap().created);
    cluster.put("a", "k").await.unwrap();
    assert_eq!(watch.next::<pb::WatchResponse>().await.unwrap().events.len(), 1);
    cluster.stop("a").await;
    let ended =
        tokio::time::timeout(TEST_TIMEOUT, watch.next::<pb::WatchResponse>()).await.unwrap().unwrap_err();
    assert!(ended.is(status::NO_LEADER), "{ended:?}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leadership_moves_to_the_voter_with_the_highest_priority() {
    let mut cluster = Cluster::start(&["a"]).await;
    cluster.urls.extend(["b", "c", "o"].map(|name| (name.to_owned(), peer_url())));
    let member = |name, leader_priority| Config {
        leader_priority,
        observer: name == "o",
        initial_cluster_state: ClusterState::Existing,
        ..flags(&cluster, name, &["a"])
    };
    let configs = vec![member("b", 2), member("c", 0), member("o", 9)];
    cluster.start_all(configs).await;
    eventually(async || cluster.leader().await == "b").await;
    cluster.end().await;
}
