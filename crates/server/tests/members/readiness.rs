//! When a starting member serves clients and passes probes.

use etcd_rs_server::{ClusterState, Config, Server};

use crate::cluster::{Cluster, eventually, get, retry_while_unhealthy};
use crate::common::own_address;

/// Regression: a restarted member served old keys as soon as it knew a leader.
#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_member_serves_only_with_the_writes_that_it_has_missed() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    let leader = cluster.leader().await;
    let late = cluster.follower().await;
    // The log has the first writes, and only a snapshot has the others.
    for missed in [5, 200] {
        cluster.stop(&late).await;
        for key in 1..=missed {
            cluster.put(&leader, &key.to_string()).await.unwrap();
        }
        cluster.join(&late).await;
        assert_eq!(cluster.count(&late, &missed.to_string(), true).await.unwrap(), 1);
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_cannot_catch_up_is_alive_and_passes_no_check_of_readiness() {
    let mut cluster = Cluster::start(&["a", "b"]).await;
    cluster.stop("a").await;
    cluster.stop("b").await;
    let probes = own_address();
    let listen_metrics_urls = vec![format!("http://{probes}")];
    let config = Config { listen_metrics_urls, ..cluster.config("a", ClusterState::Existing) };
    let passes = async |path| get(probes, path).await.starts_with("HTTP/1.1 200");
    let readiness = ["/readyz", "/readyz?exclude=linearizable_read", "/readyz/serializable_read", "/health"];
    let probing = async {
        eventually(async || passes("/metrics").await).await;
        assert!(passes("/livez").await && passes("/health?serializable=true").await);
        for path in readiness {
            assert!(!passes(path).await, "{path}");
        }
        cluster.join("b").await;
    };
    let (server, ()) = tokio::join!(biased; Box::pin(Server::start(config)), probing);
    for path in readiness {
        assert!(passes(path).await, "{path}");
    }
    cluster.runs("a", server.unwrap()).await;
    cluster.end().await;
}

/// Regression: the port for probes was ready before the member had its vote.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_can_lead_as_soon_as_it_passes_the_probe() {
    let mut cluster = Cluster::start(&["a"]).await;
    let id = retry_while_unhealthy(async || cluster.add("a", "b", false).await).await.unwrap().id;
    let probes = own_address();
    let listen_metrics_urls = vec![format!("http://{probes}")];
    let config = Config { listen_metrics_urls, ..cluster.config("b", ClusterState::Existing) };
    let probing = async {
        eventually(async || {
            get(probes, "/readyz?exclude=linearizable_read").await.starts_with("HTTP/1.1 200")
        })
        .await;
        cluster.move_leader("a", id).await.unwrap();
    };
    let (server, ()) = tokio::join!(biased; Box::pin(Server::start(config)), probing);
    cluster.runs("b", server.unwrap()).await;
    cluster.end().await;
}
