//! Membership changes.

use bytes::Bytes;
use raftlog::{Change, ChangeError, Config};

use crate::cluster::network::Listener;
use crate::cluster::{Cluster, applied, soon};

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_that_is_not_running_does_not_block_writes() {
    let mut cluster = Cluster::start(1).await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader);
    let member = cluster.site(2).await;
    let added = Change::AddLearner { id: 2, member };
    soon("adding", node.change_membership(added.clone(), "add 2".into())).await.unwrap();
    assert_eq!(cluster.data(1), ["add 2"]);
    soon("a proposal", node.propose("goes on".into())).await.unwrap();
    assert!(matches!(node.change_membership(added, Bytes::new()).await, Err(ChangeError::Refused(_))));
    cluster.open(2).await;
    let last = soon("a proposal", node.propose("with two".into())).await.unwrap();
    applied(&cluster.node(2), last.index).await;
    // The learner's acknowledgement may still be on its way. The promotion waits for it.
    soon("promoting", node.change_membership(Change::Promote { id: 2 }, Bytes::new())).await.unwrap();
    assert!(node.progress()[&2].matched >= Some(last));
    assert_eq!(node.membership().borrow().voters, [1, 2].into());
    assert_eq!(cluster.data(2), ["add 2", "goes on", "with two"]);
    cluster.shutdown().await;
}

/// Regression: a new voter counts at once, so the promotion cost the cluster its quorum.
#[tokio::test(flavor = "multi_thread")]
async fn a_learner_that_is_not_running_is_not_promoted() {
    let mut cluster = Cluster::start(1).await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader);
    let member = cluster.site(2).await;
    soon("adding", node.change_membership(Change::AddLearner { id: 2, member }, Bytes::new())).await.unwrap();
    let promote = || soon("promoting", node.change_membership(Change::Promote { id: 2 }, Bytes::new()));
    assert!(matches!(promote().await, Err(ChangeError::Refused(_))));
    soon("a proposal", node.propose("alone".into())).await.unwrap();
    cluster.open(2).await;
    soon("catching up", async { while promote().await.is_err() {} }).await;
    soon("a proposal", node.propose("with two".into())).await.unwrap();
    assert_eq!(node.membership().borrow().voters, [1, 2].into());
    cluster.shutdown().await;
}

/// openraft would let it lead forever.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_cannot_be_demoted() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader);
    let refused = node.change_membership(Change::Demote { id: leader }, Bytes::new()).await;
    assert!(matches!(refused, Err(ChangeError::Refused(_))), "{refused:?}");
    assert_eq!(node.membership().borrow().voters.len(), 3);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_can_be_demoted_and_removed() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let victim = leader % 3 + 1;
    let node = cluster.node(leader);
    let demoted = soon("demoting", node.change_membership(Change::Demote { id: victim }, "bye".into())).await;
    // As a learner the member still receives this entry.
    applied(&cluster.node(victim), demoted.unwrap().index).await;
    assert_eq!(cluster.data(victim), ["bye"]);
    soon("removing", node.change_membership(Change::Remove { id: victim }, Bytes::new())).await.unwrap();
    let told = soon("a stop", cluster.node(victim).failed()).await;
    assert!(matches!(told, raftlog::Error::Removed { .. }), "{told}");
    cluster.stop(victim).await;
    soon("a proposal", node.propose("two are left".into())).await.unwrap();
    assert_eq!(node.membership().borrow().members.len(), 2);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_removes_itself_transfers_its_leadership() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader);
    soon("removing", node.change_membership(Change::Remove { id: leader }, "me".into())).await.unwrap();
    assert_eq!(cluster.data(leader), ["me"]);
    let others: Vec<u64> = (1..=3).filter(|&id| id != leader).collect();
    let new = cluster.leader_of(&others).await;
    soon("a proposal", cluster.node(new).propose("without it".into())).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_is_reached_at_its_updated_url() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let moving = leader % 3 + 1;
    let node = cluster.node(leader);
    cluster.stop(moving).await;
    let listener = Listener::bind().await;
    let member = listener.member();
    cluster.listeners.lock().unwrap().insert(listener.url.clone(), moving);
    cluster.at(moving).listener = listener;
    soon("an update", node.change_membership(Change::Update { id: moving, member }, "moved".into()))
        .await
        .unwrap();
    cluster.open(moving).await;
    let last = soon("a proposal", node.propose("found".into())).await.unwrap();
    applied(&cluster.node(moving), last.index).await;
    assert_eq!(cluster.data(moving), ["moved", "found"]);
    cluster.shutdown().await;
}

/// The old connection still works when the URLs change. Its stream must not delay the new one or take entries
/// from it; otherwise a write would only be committed together with later ones.
#[tokio::test(flavor = "multi_thread")]
async fn a_running_member_receives_writes_after_its_url_changed() {
    let mut cluster = Cluster::start(2).await;
    let leader = cluster.leader().await;
    let moving = 3 - leader;
    let node = cluster.node(leader);
    let mut second = Listener::bind().await;
    cluster.listeners.lock().unwrap().insert(second.url.clone(), moving);
    second.serve(cluster.node(moving).peer_service()).await;
    let first = cluster.at(moving).listener.member();
    for member in [second.member(), first] {
        let update = node.change_membership(Change::Update { id: moving, member }, Bytes::new());
        soon("an update", update).await.unwrap();
        soon("a proposal", node.propose("alone".into())).await.unwrap();
    }
    cluster.shutdown().await;
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_new_cluster_accepts_new_members() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let last = soon("a proposal", cluster.node(leader).propose("before".into())).await.unwrap();
    let survivor = leader % 3 + 1;
    applied(&cluster.node(survivor), last.index).await;
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    let force = |config: &mut Config| config.force_new_cluster = Some("alone".into());
    for times in 1..=2 {
        cluster.open_with(survivor, force).await;
        let node = cluster.node(survivor);
        assert_eq!(cluster.leader().await, survivor);
        soon("a proposal", node.propose("goes on".into())).await.unwrap();
        assert_eq!(cluster.data(survivor).len(), 1 + 2 * times, "{:?}", cluster.data(survivor));
        assert_eq!(node.membership().borrow().members.len(), 1);
        cluster.stop(survivor).await;
    }
    cluster.open(survivor).await;
    let node = cluster.node(survivor);
    cluster.leader().await;
    let member = cluster.site(4).await;
    soon("adding", node.change_membership(Change::AddLearner { id: 4, member }, "4".into())).await.unwrap();
    cluster.open(4).await;
    let last = soon("a proposal", node.propose("to both".into())).await.unwrap();
    applied(&cluster.node(4), last.index).await;
    assert_eq!(cluster.data(4), cluster.data(survivor));
    cluster.shutdown().await;
}

/// Regression: an emptied member and a lagging one elected a leader without the acknowledged entries.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_new_log_stops_and_elects_nobody() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let emptied = leader % 3 + 1;
    let behind = (leader + 1) % 3 + 1;
    for id in [emptied, behind] {
        soon("a proposal", cluster.node(id).propose("before".into())).await.unwrap();
    }
    soon("a call", cluster.node(leader).call(behind, "hello".into(), crate::cluster::TIMEOUT)).await.unwrap();
    cluster.stop(behind).await;
    let last = soon("a proposal", cluster.node(leader).propose("acknowledged".into())).await.unwrap();
    cluster.stop(emptied).await;
    cluster.stop(leader).await;
    let site = cluster.at(emptied);
    site.dir = tempfile::tempdir().unwrap();
    site.journal = Default::default();
    cluster.open(behind).await;
    for _ in 0..2 {
        cluster.open(emptied).await;
        let failed = soon("a stop", cluster.node(emptied).failed()).await;
        assert!(matches!(failed, raftlog::Error::LogReplaced { .. }), "{failed}");
        cluster.stop(emptied).await;
    }
    cluster.open(leader).await;
    applied(&cluster.node(behind), last.index).await;
    assert_eq!(cluster.data(behind), ["before", "before", "acknowledged"]);
    cluster.shutdown().await;
}
