//! The initial members of a cluster: bootstrap, and restarts after data loss.

use etcd_rs_server::{ClusterState, Config, Server};

use crate::cluster::{Cluster, TEST_TIMEOUT, eventually, get, peer_url, retry_while_unhealthy};
use crate::common::own_address;

/// After a power failure all members start at the same time, and none can respond at first. A member that
/// lost its disk could then be admitted as a new one, although it has forgotten its votes.
#[tokio::test(flavor = "multi_thread")]
async fn an_initial_member_that_lost_its_data_is_rejected_even_if_all_start_at_once() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    let id = cluster.id("c").await;
    for name in ["a", "b", "c"] {
        cluster.stop(name).await;
    }
    let lost = cluster.dir.path().join("c");
    std::fs::remove_dir_all(&lost).unwrap();
    let wiped = tokio::spawn(Server::start(cluster.config("c", ClusterState::New)));
    eventually(async || lost.join("member/FORMAT").exists()).await;
    let (a, b) = tokio::join!(
        Box::pin(Server::start(cluster.config("a", ClusterState::New))),
        Box::pin(Server::start(cluster.config("b", ClusterState::New))),
    );
    cluster.runs("a", a.unwrap()).await;
    cluster.runs("b", b.unwrap()).await;
    let refused = wiped.await.unwrap().unwrap_err().to_string();
    assert_eq!(refused, format!("member {id:x} has already been bootstrapped"));
    cluster.end().await;
}

/// Regression: the other members no longer knew the removed one, so it took its old id, and served clients until its
/// leader had sent it the entry of its removal.
#[tokio::test(flavor = "multi_thread")]
async fn an_initial_member_that_lost_its_data_is_rejected_after_its_removal() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    let id = cluster.id("c").await;
    cluster.stop("c").await;
    cluster.leader().await;
    retry_while_unhealthy(async || cluster.remove("a", id).await).await.unwrap();
    assert_eq!(cluster.members("b").await.len(), 2);
    std::fs::remove_dir_all(cluster.dir.path().join("c")).unwrap();
    let started = Box::pin(Server::start(cluster.config("c", ClusterState::New))).await;
    let refused = started.map(drop).unwrap_err().to_string();
    assert!(
        refused.starts_with(&format!("member {id:x} has already been bootstrapped, and was removed")),
        "{refused}"
    );
    cluster.end().await;
}

/// Kubernetes may start a member only when the previous one reports that it is alive. The first member waited
/// for the second without reporting anything.
#[tokio::test(flavor = "multi_thread")]
async fn livez_succeeds_during_bootstrap() {
    let mut cluster = Cluster::start(&[]).await;
    cluster.urls.extend(["a", "b"].map(|name| (name.to_owned(), peer_url())));
    let address = own_address();
    let listen_metrics_urls = vec![format!("http://{address}")];
    let config = Config { listen_metrics_urls, ..cluster.config("a", ClusterState::New) };
    let mut starting = Box::pin(Server::start(config));
    for (path, status) in [
        ("/livez", 200),
        ("/health?serializable=true", 200),
        ("/health", 503),
        ("/readyz", 503),
        ("/metrics", 503),
        ("/version", 404),
    ] {
        let answer = tokio::select! {
            biased;
            _ = &mut starting => panic!("the other initial member is missing"),
            answer = tokio::time::timeout(TEST_TIMEOUT, get(address, path)) => answer.expect("the member responds"),
        };
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{path}: {answer}");
    }
    let other = Server::start(cluster.config("b", ClusterState::New));
    let (a, b) = tokio::join!(starting, Box::pin(other));
    cluster.runs("a", a.unwrap()).await;
    cluster.runs("b", b.unwrap()).await;
    cluster.put("a", "both").await.unwrap();
    cluster.end().await;
}
