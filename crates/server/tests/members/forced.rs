//! Starts with `--force-new-cluster`, intended and forgotten.

use std::process::Command;

use etcd_rs_server::{ClusterState, Config};

use crate::cluster::{Cluster, eventually, refusal};

async fn force(cluster: &mut Cluster, name: &str) {
    let config = Config {
        force_new_cluster: true,
        snapshot_catchup_entries: 5000,
        ..cluster.config(name, ClusterState::New)
    };
    cluster.start_all(vec![config]).await;
}

/// Regression: the flag evicted the healthy majority at the next restart, and dropped its writes.
#[tokio::test(flavor = "multi_thread")]
async fn a_forgotten_flag_is_ignored_until_a_start_without_it() {
    let mut cluster = Cluster::start(&["a"]).await;
    cluster.stop("a").await;
    force(&mut cluster, "a").await;
    cluster.stop("a").await;
    let (state, older) = (cluster.dir.path().join("a/member/state"), cluster.dir.path().join("older"));
    assert!(Command::new("cp").arg("-r").args([&state, &older]).status().unwrap().success());
    force(&mut cluster, "a").await;
    cluster.grow("a", &["b", "c"]).await;
    cluster.stop("a").await;
    // As after a crash, only the log shows that the cluster has grown.
    std::fs::remove_dir_all(&state).unwrap();
    std::fs::rename(older, state).unwrap();
    eventually(async || cluster.put("b", "meanwhile").await.is_ok()).await;

    force(&mut cluster, "a").await;
    assert_eq!(cluster.members("a").await.len(), 3);
    assert_eq!(cluster.count("a", "meanwhile", false).await, Ok(1));

    // The quorum is lost. A plain start that never becomes ready lets the flag count again.
    for name in ["b", "c", "a"] {
        cluster.stop(name).await;
    }
    let mut failing = cluster.config("a", ClusterState::New);
    failing.audit_log = Some(cluster.dir.path().join("missing/audit.log"));
    assert!(refusal(failing).await.contains("--audit-log"));
    force(&mut cluster, "a").await;
    assert_eq!(cluster.members("a").await.len(), 1);
    cluster.end().await;
}

/// A cluster manager for two hosts forces the survivor after each failure, with no plain start in between.
#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_voters_forces_a_cluster_each_time() {
    let mut cluster = Cluster::start(&["a"]).await;
    cluster.stop("a").await;
    force(&mut cluster, "a").await;
    cluster.grow("a", &["b"]).await;
    for name in ["b", "a"] {
        cluster.stop(name).await;
    }
    force(&mut cluster, "a").await;
    assert_eq!(cluster.members("a").await.len(), 1);
    cluster.end().await;
}
