//! Starts with `--force-new-cluster`, intended and forgotten.

use std::process::Command;

use api::{etcdserverpb as pb, status};
use etcd_rs_server::{ClusterState, Config};

use crate::cluster::{Answer, Cluster, eventually, peer_url, refusal, retry_while_unhealthy};

async fn revision(cluster: &Cluster, name: &str) -> i64 {
    cluster.status(name).await.header.unwrap().revision
}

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
    let state = cluster.dir.path().join("a/member/state");
    let older = cluster.dir.path().join("older");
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

/// Regression: a survivor that lagged used revisions again, so watches that resumed skipped new writes.
#[tokio::test(flavor = "multi_thread")]
async fn one_of_three_voters_compacts_the_revisions_that_it_may_lack() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    cluster.put("a", "kept").await.unwrap();
    cluster.stop("a").await;
    eventually(async || cluster.put("b", "lost").await.is_ok()).await;
    let seen = revision(&cluster, "b").await;
    for name in ["b", "c"] {
        cluster.stop(name).await;
        cluster.urls.remove(name);
    }
    force(&mut cluster, "a").await;
    let raised = revision(&cluster, "a").await;
    let old = pb::RangeRequest { key: "kept".into(), revision: seen + 1, ..Default::default() };
    let refused: Answer<pb::RangeResponse> = cluster.client("a").call("/etcdserverpb.KV/Range", &old).await;
    assert!(refused.unwrap_err().is(status::COMPACTED));
    assert_eq!(cluster.count("a", "kept", false).await, Ok(1));

    // A retry with the flag finds a sole voter, and a new member gets the same revision.
    cluster.stop("a").await;
    force(&mut cluster, "a").await;
    cluster.grow("a", &["d"]).await;
    assert_eq!([revision(&cluster, "a").await, revision(&cluster, "d").await], [raised; 2]);
    cluster.end().await;
}

/// Regression: a tool had removed the setting from the file without a restart, and its next recovery was ignored.
#[tokio::test(flavor = "multi_thread")]
async fn a_stop_ends_the_record_only_if_the_file_has_lost_the_setting() {
    let mut cluster = Cluster::start(&["a"]).await;
    cluster.stop("a").await;
    let file = cluster.dir.path().join("etcd.yml");
    let record = cluster.dir.path().join("a/member/FORCED");
    let forced = Config {
        force_new_cluster: true,
        config_file: Some(file.clone()),
        ..cluster.config("a", ClusterState::New)
    };
    for (text, is_kept) in [
        (None, true),
        (Some(""), true),
        (Some("name: [a"), true),
        (Some("name: a\nforce-new-cluster: true\n"), true),
        (Some("name: a\nforce-new-cluster: false\n"), false),
        (Some("name: a\n"), false),
    ] {
        cluster.start_all(vec![forced.clone()]).await;
        if let Some(text) = text {
            std::fs::write(&file, text).unwrap();
        }
        cluster.stop("a").await;
        assert_eq!(record.exists(), is_kept, "{text:?}");
    }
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
    assert_eq!(revision(&cluster, "a").await, 1, "the member has every write");
    cluster.end().await;
}

/// The source still has the revisions that the survivor lacks, and its next ones must fit.
#[tokio::test(flavor = "multi_thread")]
async fn one_of_three_voters_of_a_standby_keeps_the_revisions_of_its_source() {
    let source = Cluster::start(&["a"]).await;
    source.put("a", "early").await.unwrap();
    let mut standby = Cluster::start(&[]).await;
    let source_url = format!("http://{}", source.running["a"].0.client_addresses()[0]);
    let config = |standby: &Cluster, name: &str, state| {
        let mut config = standby.config(name, state);
        config.standby.of = vec![source_url.clone()];
        config
    };
    standby.urls.insert("s".to_owned(), peer_url());
    standby.start_all(vec![config(&standby, "s", ClusterState::New)]).await;
    for name in ["t", "u"] {
        retry_while_unhealthy(async || standby.add("s", name, false).await).await.unwrap();
        standby.start_all(vec![config(&standby, name, ClusterState::Existing)]).await;
    }
    for name in ["s", "t", "u"] {
        standby.stop(name).await;
    }
    source.put("a", "late").await.unwrap();

    let forced = Config { force_new_cluster: true, ..config(&standby, "s", ClusterState::New) };
    standby.start_all(vec![forced]).await;
    assert_eq!(standby.members("s").await.len(), 1);
    eventually(async || standby.count("s", "late", true).await == Ok(1)).await;
    assert_eq!(revision(&standby, "s").await, revision(&source, "a").await);
    standby.end().await;
    source.end().await;
}
