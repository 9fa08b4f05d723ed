//! The initial members of a cluster: bootstrap, and restarts after data loss.

use std::process::Command;

use etcd_rs_server::{ClusterState, Config, Server};

use crate::cluster::{Cluster, TEST_TIMEOUT, eventually, get, peer_url, refusal, retry_while_unhealthy};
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

/// Regression: the first member of a grown cluster lost its disk, and served an empty store.
#[tokio::test(flavor = "multi_thread")]
async fn a_sole_initial_member_without_data_exits_while_its_cluster_calls() {
    let mut cluster = Cluster::start(&["a"]).await;
    let first = cluster.config("a", ClusterState::New);
    let id = cluster.id("a").await;
    cluster.grow("a", &["b", "c"]).await;
    cluster.stop("a").await;
    std::fs::remove_dir_all(&first.data_dir).unwrap();
    let refused = refusal(first.clone()).await;
    assert!(refused.contains("an existing cluster calls it from http://"), "{refused}");

    // The refusal has stored nothing, and the address is free after the removal.
    cluster.leader().await;
    retry_while_unhealthy(async || cluster.remove("b", id).await).await.unwrap();
    eventually(async || match Box::pin(Server::start(first.clone())).await {
        Ok(server) => server.shutdown().await.is_ok(),
        Err(_) => false,
    })
    .await;
    cluster.end().await;
}

/// Regression: after a power failure that member started before the others, and stayed a second cluster.
#[tokio::test(flavor = "multi_thread")]
async fn a_sole_initial_member_that_began_empty_stops_when_the_leader_of_its_cluster_calls() {
    let mut cluster = Cluster::start(&["a"]).await;
    let first = cluster.config("a", ClusterState::New);
    cluster.grow("a", &["b", "c"]).await;
    for name in ["a", "b", "c"] {
        cluster.stop(name).await;
    }
    std::fs::remove_dir_all(&first.data_dir).unwrap();
    cluster.start_all(vec![first.clone()]).await;
    cluster.put("a", "second").await.unwrap();

    let others = ["b", "c"].map(|name| cluster.config(name, ClusterState::Existing));
    cluster.start_all(others.into()).await;
    let (mut server, _) = cluster.running.remove("a").unwrap();
    let failed = tokio::time::timeout(TEST_TIMEOUT, server.failed()).await.unwrap().to_string();
    assert!(failed.contains("bootstrapped a second cluster"), "{failed}");
    server.shutdown().await.unwrap();
    assert_eq!(refusal(first.clone()).await, failed);

    // The operator keeps the second cluster, although the first one still calls.
    for force_new_cluster in [true, false] {
        cluster.start_all(vec![Config { force_new_cluster, ..first.clone() }]).await;
        assert_eq!(cluster.count("a", "second", false).await, Ok(1));
        cluster.stop("a").await;
    }
    cluster.end().await;
}

/// The same calls reach the first member of a grown cluster, whose state lacks the others after a crash.
#[tokio::test(flavor = "multi_thread")]
async fn a_sole_initial_member_follows_a_leader_that_only_its_log_has() {
    let mut cluster = Cluster::start(&["a"]).await;
    cluster.stop("a").await;
    let state = cluster.dir.path().join("a/member/state");
    let older = cluster.dir.path().join("older");
    assert!(Command::new("cp").arg("-r").args([&state, &older]).status().unwrap().success());
    let first = Config { snapshot_catchup_entries: 5000, ..cluster.config("a", ClusterState::New) };
    cluster.start_all(vec![first.clone()]).await;
    cluster.grow("a", &["b", "c"]).await;
    cluster.stop("a").await;
    std::fs::remove_dir_all(&state).unwrap();
    std::fs::rename(older, state).unwrap();
    cluster.leader().await;
    cluster.start_all(vec![first]).await;
    cluster.put("a", "k").await.unwrap();
    cluster.end().await;
}

/// Regression: a tool grows a cluster by restarting its sole member with a new URL and the final list.
#[tokio::test(flavor = "multi_thread")]
async fn a_sole_member_that_has_served_keys_starts_with_any_list() {
    let mut cluster = Cluster::start(&["a"]).await;
    cluster.stop("a").await;
    let state = cluster.dir.path().join("a/member/state");
    let empty = cluster.dir.path().join("empty");
    assert!(Command::new("cp").arg("-r").args([&state, &empty]).status().unwrap().success());
    let alone = Config { snapshot_catchup_entries: 5000, ..cluster.config("a", ClusterState::New) };
    cluster.start_all(vec![alone.clone()]).await;
    cluster.put("a", "k").await.unwrap();
    cluster.stop("a").await;
    // As after a crash, only the log has the key.
    std::fs::remove_dir_all(&state).unwrap();
    std::fs::rename(empty, state).unwrap();
    let initial_cluster = "a=http://127.0.0.1:1,b=http://127.0.0.1:2".to_owned();
    cluster.start_all(vec![Config { initial_cluster, ..alone }]).await;
    assert_eq!(cluster.count("a", "k", false).await, Ok(1));
    cluster.end().await;
}

/// Regression: three hosts whose members had started before they were configured became three clusters.
#[tokio::test(flavor = "multi_thread")]
async fn an_empty_member_that_was_always_alone_exits_if_the_list_has_only_others() {
    let mut cluster = Cluster::start(&["a"]).await;
    let alone = cluster.config("a", ClusterState::New);
    let with_list = |list: &str| Config { initial_cluster: list.to_owned(), ..alone.clone() };
    let others = with_list("a=http://127.0.0.1:1,b=http://127.0.0.1:2");
    cluster.stop("a").await;
    let refused = refusal(others.clone()).await;
    assert!(refused.contains("but --initial-cluster lists other members"), "{refused}");

    for list in ["a=http://127.0.0.1:1".to_owned(), alone.initial_cluster.clone() + ",b=http://127.0.0.1:2"] {
        cluster.start_all(vec![with_list(&list)]).await;
        cluster.stop("a").await;
    }
    // A forced cluster may have any list, also at its next start.
    for force_new_cluster in [true, false] {
        cluster.start_all(vec![Config { force_new_cluster, ..others.clone() }]).await;
        cluster.stop("a").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shrunk_cluster_starts_with_any_list() {
    let mut cluster = Cluster::start(&["a"]).await;
    let learner = cluster.add("a", "b", true).await.unwrap();
    retry_while_unhealthy(async || cluster.remove("a", learner.id).await).await.unwrap();
    cluster.stop("a").await;
    let initial_cluster = "a=http://127.0.0.1:1,b=http://127.0.0.1:2".to_owned();
    cluster.start_all(vec![Config { initial_cluster, ..cluster.config("a", ClusterState::New) }]).await;
    cluster.end().await;
}
