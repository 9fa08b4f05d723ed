//! Members that cannot call each other in one direction.

use raftlog::Change;

use crate::cluster::addresses::{commit, copy, node, refusal};
use crate::cluster::network::Listener;
use crate::cluster::{Cluster, applied, soon};

async fn restart(cluster: &mut Cluster, id: u64) {
    cluster.stop(id).await;
    cluster.open(id).await;
}

/// A sole voter that skips the verification, and the learner 2, which does not run yet.
async fn voter_and_learner(snapshot_entries: u64) -> Cluster {
    let mut cluster = Cluster::start_with(1, snapshot_entries).await;
    commit(&cluster.node(1)).await;
    cluster.skip_url_verification = true;
    restart(&mut cluster, 1).await;
    commit(&cluster.node(1)).await;
    let change = Change::AddLearner { id: 2, member: cluster.site(2).await };
    soon("adding", cluster.node(1).change_membership(change, "2".into())).await.unwrap();
    cluster
}

/// Regression: the member refused each restarted process, so the second restart lost the quorum.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_cannot_call_takes_part_through_a_rolling_restart() {
    let mut cluster = Cluster::start(3).await;
    commit(&cluster.node(3)).await;
    cluster.cuts.cut(3, 1);
    cluster.cuts.cut(3, 2);
    for id in [1, 3, 2] {
        cluster.stop(id).await;
        for running in cluster.running() {
            commit(&cluster.node(running)).await;
        }
        cluster.open(id).await;
        commit(&cluster.node(id)).await;
    }
    cluster.shutdown().await;
}

/// Regression: greetings and reads passed on the open connection, so the member never asked for tunnels.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_only_some_open_connections_takes_writes() {
    let mut cluster = voter_and_learner(100_000).await;
    cluster.open(2).await;
    soon("a read", cluster.node(2).read_index()).await.unwrap();
    *cluster.cuts.cannot_connect.lock().unwrap() = Some(2);
    commit(&cluster.node(2)).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_voters_moves_once_the_other_skips_the_verification() {
    let mut cluster = Cluster::start(2).await;
    commit(&cluster.node(2)).await;
    cluster.stop(2).await;
    cluster.at(2).listener = Listener::bind().await;
    cluster.open(2).await;
    refusal(&cluster.node(2), 1).await;

    cluster.skip_url_verification = true;
    restart(&mut cluster, 1).await;
    commit(&cluster.node(2)).await;
    let leader = cluster.leader().await;
    let member = cluster.at(2).listener.member();
    let update = Change::Update { id: 2, member };
    soon("the update", cluster.node(leader).change_membership(update, "moved".into())).await.unwrap();

    cluster.skip_url_verification = false;
    restart(&mut cluster, 1).await;
    commit(&cluster.node(1)).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_cannot_be_called_joins_by_a_snapshot() {
    let mut cluster = voter_and_learner(10).await;
    let leader = cluster.node(1);
    while leader.status().purged.is_none_or(|purged| purged.index < 20) {
        leader.propose(vec![7; 100_000].into()).await.unwrap();
    }
    cluster.cuts.cut(1, 2);
    cluster.open(2).await;
    applied(&cluster.node(2), commit(&leader).await).await;
    assert!(cluster.data(1) == cluster.data(2));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_admitted_copy_yields_to_the_process_at_the_urls_and_is_then_too_old() {
    let mut cluster = voter_and_learner(100_000).await;
    cluster.open(2).await;
    commit(&cluster.node(2)).await;
    let copy = copy(&mut cluster, 2, true).await;
    cluster.stop(2).await;
    commit(node(&copy)).await;

    cluster.open(2).await;
    commit(&cluster.node(2)).await;
    assert!(refusal(node(&copy), 1).await.contains("another process runs member 2"));
    let index = commit(&cluster.node(2)).await;
    commit(&cluster.node(2)).await;
    cluster.stop(2).await;
    assert_refused_for_some_greetings(node(&copy)).await;
    assert!(node(&copy).status().last.unwrap().index < index);
    node(&copy).shutdown().await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_does_not_replace_one_that_responds_in_its_tunnels() {
    let mut cluster = voter_and_learner(100_000).await;
    cluster.cuts.cut(1, 2);
    cluster.open(2).await;
    commit(&cluster.node(2)).await;
    let copy = copy(&mut cluster, 2, true).await;
    let original = cluster.node(2);
    let (first, second) = tokio::select! {
        _ = original.read_index() => (&original, node(&copy)),
        _ = soon("a read", node(&copy).read_index()) => (node(&copy), &original),
    };
    assert_refused_for_some_greetings(second).await;
    commit(first).await;
    node(&copy).shutdown().await.unwrap();
    cluster.shutdown().await;
}

/// A learner without a leader sends only greetings.
async fn assert_refused_for_some_greetings(learner: &raftlog::Node) {
    soon("the loss of the leader", learner.leadership().wait_for(|now| now.leader.is_none())).await.unwrap();
    let failures = || learner.metrics().peers[&1].failures;
    let before = failures();
    let mut interval = tokio::time::interval(crate::cluster::HEARTBEAT);
    while failures() < before + 3 {
        refusal(learner, 1).await;
        interval.tick().await;
    }
}
