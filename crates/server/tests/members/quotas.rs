//! Quotas by prefix: all members judge alike.

use api::etcdrs::v1 as rs;
use api::etcdserverpb as pb;

use crate::cluster::{Answer, Cluster, eventually, retry_while_unhealthy};

fn quota(prefix: &str, keys: i64) -> rs::Quota {
    rs::Quota { prefix: prefix.to_owned().into(), keys, ..Default::default() }
}

async fn set(cluster: &Cluster, name: &str, quota: rs::Quota) -> Answer<rs::SetQuotaResponse> {
    let request = rs::SetQuotaRequest { quota: Some(quota) };
    cluster.client(name).call("/etcdrs.v1.Store/SetQuota", &request).await
}

async fn list(cluster: &Cluster, name: &str) -> Vec<rs::Quota> {
    let answer: Answer<rs::ListQuotasResponse> =
        cluster.client(name).call("/etcdrs.v1.Store/ListQuotas", &rs::ListQuotasRequest {}).await;
    answer.unwrap().quotas
}

async fn delete(cluster: &Cluster, name: &str, key: &str) {
    let request = pb::DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() };
    let answer: Answer<pb::DeleteRangeResponse> =
        cluster.client(name).call("/etcdserverpb.KV/DeleteRange", &request).await;
    assert_eq!(answer.unwrap().deleted, 1);
}

async fn hash(cluster: &Cluster, name: &str, revision: i64) -> u32 {
    let answer: Answer<pb::HashKvResponse> =
        cluster.client(name).call("/etcdserverpb.Maintenance/HashKV", &pb::HashKvRequest { revision }).await;
    answer.unwrap().hash
}

/// Also a member that was restarted, and one that joined later and was sent the state instead of the log.
#[tokio::test(flavor = "multi_thread")]
async fn every_member_refuses_the_same_writes() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    set(&cluster, "a", quota("t/", 2)).await.unwrap();
    set(&cluster, "b", quota("t/x", 1)).await.unwrap();
    cluster.put("a", "t/1").await.unwrap();
    cluster.put("b", "t/x").await.unwrap();
    cluster.stop("c").await;
    cluster.join("c").await;
    for n in 0..60 {
        cluster.put("a", &format!("other{n}")).await.unwrap();
    }
    retry_while_unhealthy(async || cluster.add("a", "d", false).await).await.unwrap();
    cluster.join("d").await;

    for name in ["a", "b", "c", "d"] {
        for (key, prefix, keys) in [("t/2", "t/", 2), ("t/xx", "t/", 2)] {
            let refused = cluster.put(name, key).await.unwrap_err();
            let why = format!("quota of prefix \"{prefix}\" exceeded; maximum number of keys: {keys}");
            assert_eq!((refused.code, refused.text), (Some(8), format!("etcd-rs: {why}")));
        }
        cluster.put(name, "t/1").await.unwrap();
        delete(&cluster, name, "t/1").await;
        let refused = cluster.put(name, "t/xx").await.unwrap_err();
        assert!(refused.text.contains("prefix \"t/x\" exceeded"), "{refused:?}");
        cluster.put(name, "t/1").await.unwrap();
    }
    let used =
        |prefix, keys, bytes_used, keys_used| rs::Quota { bytes_used, keys_used, ..quota(prefix, keys) };
    let revision = cluster.status("a").await.header.unwrap().revision;
    let expected = hash(&cluster, "a", revision).await;
    for name in ["a", "b", "c", "d"] {
        assert_eq!(list(&cluster, name).await, [used("t/", 2, 8, 2), used("t/x", 1, 4, 1)], "{name}");
        assert_eq!(hash(&cluster, name, revision).await, expected, "{name}");
    }
    cluster.end().await;
}

/// Regression: a quota and a fence were set only while all voters responded.
#[tokio::test(flavor = "multi_thread")]
async fn quotas_and_a_fence_are_set_while_a_voter_is_down() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    cluster.stop("c").await;
    cluster.leader().await;
    for prefix in ["t", "u"] {
        set(&cluster, "a", quota(prefix, 1)).await.unwrap();
    }

    cluster.put("b", "t1").await.unwrap();
    cluster.put("b", "t2").await.unwrap_err();
    let request = rs::RemoveQuotaRequest { prefix: "t".into() };
    let remove = async || -> Answer<rs::RemoveQuotaResponse> {
        cluster.client("b").call("/etcdrs.v1.Store/RemoveQuota", &request).await
    };
    remove().await.unwrap();
    cluster.put("b", "t2").await.unwrap();
    assert_eq!(remove().await.unwrap_err().text, "etcd-rs: there is no quota for the prefix \"t\"");

    cluster.join("c").await;
    assert_eq!(list(&cluster, "c").await, [quota("u", 1)]);

    cluster.stop("c").await;
    cluster.leader().await;
    let fenced: Answer<rs::StandbyChangeResponse> =
        cluster.client("a").call("/etcdrs.v1.Store/StandbyFence", &rs::StandbyFenceRequest::default()).await;
    fenced.unwrap();
    assert_eq!(cluster.put("b", "v").await.unwrap_err().text, api::status::CORRUPT.text());
    cluster.end().await;
}

/// Also a member that was restarted after a compaction, and one that joined later.
#[tokio::test(flavor = "multi_thread")]
async fn every_member_counts_the_same_history() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    let limits = rs::Limits { quota: Some(quota("t/", 0)), history_bytes: 100, history_bytes_used: 0 };
    let request = rs::SetLimitsRequest { limits: Some(limits) };
    let set: Answer<rs::SetQuotaResponse> =
        cluster.client("a").call("/etcdrs.v1.Store/SetLimits", &request).await;
    set.unwrap();
    for _ in 0..3 {
        cluster.put("a", "t/1").await.unwrap();
    }
    let request = pb::CompactionRequest { revision: 3, physical: false };
    let compacted: Answer<pb::CompactionResponse> =
        cluster.client("b").call("/etcdserverpb.KV/Compact", &request).await;
    compacted.unwrap();
    for _ in 0..3 {
        cluster.put("b", "t/1").await.unwrap();
    }
    cluster.stop("c").await;
    cluster.join("c").await;
    for n in 0..60 {
        eventually(async || cluster.put("a", &format!("other{n}")).await.is_ok()).await;
    }
    retry_while_unhealthy(async || cluster.add("a", "d", false).await).await.unwrap();
    cluster.join("d").await;

    for name in ["a", "b", "c", "d"] {
        let client = cluster.client(name);
        eventually(async || cluster.put(name, "t/1").await.expect_err("a refusal").text.contains("history"))
            .await;
        let listed: Answer<rs::ListLimitsResponse> =
            client.call("/etcdrs.v1.Store/ListLimits", &rs::ListQuotasRequest {}).await;
        assert_eq!(listed.unwrap().limits[0].history_bytes_used, 4 * 30, "{name}");
        eventually(async || {
            let request = rs::BuildsRequest { all_members: true };
            let builds: Answer<rs::BuildsResponse> = client.call("/etcdrs.v1.Store/Builds", &request).await;
            builds.unwrap().members.iter().filter(|build| build.version == env!("CARGO_PKG_VERSION")).count()
                == 4
        })
        .await;
    }
    cluster.end().await;
}
