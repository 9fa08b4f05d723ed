//! Proposals and reads at any member.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use bytes::Bytes;
use raftlog::{Awaited, ProposeError, Submission};
use tokio::sync::oneshot;

use crate::cluster::{Cluster, applied, soon};

#[tokio::test(flavor = "multi_thread")]
async fn entries_proposed_at_any_member_are_applied_in_the_same_order() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    let mut last = 0;
    for round in 0..20u64 {
        for id in 1..=3 {
            let data = Bytes::from(format!("{round} from {id}"));
            let position = soon("a proposal", cluster.node(id).propose(data.clone())).await.unwrap();
            assert!(cluster.data(id).contains(&data), "the entry is not applied at its proposer");
            last = position.index;
        }
    }
    applied(&cluster.node(1), last).await;
    let expected = cluster.data(1);
    assert_eq!(expected.len(), 60);
    for id in 2..=3 {
        applied(&cluster.node(id), last).await;
        assert_eq!(cluster.data(id), expected);
    }
    cluster.shutdown().await;
}

/// An application may propose from within `apply`, on a thread outside the runtime.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_accepts_proposals_from_any_thread() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.node(leader % 3 + 1);
    let submitted = std::thread::spawn(move || {
        let submitted = follower.submit(Bytes::from_static(b"submitted"), |error| panic!("{error}"));
        (submitted, follower.propose(Bytes::from_static(b"proposed")))
    });
    let (submitted, proposed) = submitted.join().expect("the thread does not panic");
    submitted.unwrap();
    soon("the proposal", proposed).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_can_submit_at_any_member_from_its_own_thread() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    for id in 1..=3 {
        let node = cluster.node(id);
        let submitted = std::thread::spawn(move || {
            let data = format!("from {id}").into();
            node.submit(data, |error| panic!("{error}")).unwrap();
        });
        submitted.join().unwrap();
        let node = cluster.node(id);
        let data = Bytes::from(format!("from {id}"));
        let mut applied = node.applied();
        while !cluster.data(id).contains(&data) {
            soon("applying", applied.changed()).await.unwrap();
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_at_any_member_are_linearizable() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    for round in 0..10u64 {
        let writer = cluster.node(round % 3 + 1);
        let position = soon("a proposal", writer.propose(Bytes::from(round.to_string()))).await.unwrap();
        for id in 1..=3 {
            let index = soon("a read index", cluster.node(id).read_index()).await.unwrap();
            assert!(index >= position.index, "{index} at {id} does not cover {position}");
        }
    }
    cluster.shutdown().await;
}

/// A disconnected leader cannot confirm that it still leads.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_index_request_that_times_out_is_counted() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader);
    let reader = cluster.node(leader);
    // There is always a read in progress, also at the moment of the cut.
    let reading = tokio::spawn(async move { while reader.read_index().await.is_ok() {} });
    soon("a read", node.read_index()).await.unwrap();
    cluster.cuts.isolate(leader, 1..=3);
    let counted = async {
        while node.metrics().slow_read_indexes == 0 {
            tokio::task::yield_now().await;
        }
    };
    soon("counting it", counted).await;
    cluster.shutdown().await;
    soon("the end of the reads", reading).await.unwrap();
}

/// The old leader accepts the follower's proposal, but can neither commit it nor learn that it was replaced.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_does_not_wait_for_a_replaced_leader() {
    let mut cluster = Cluster::start(3).await;
    let old = cluster.leader().await;
    let follower = old % 3 + 1;
    let other = (old + 1) % 3 + 1;
    cluster.cuts.isolate(old, [other]);
    cluster.cuts.cut(old, follower);
    let left_behind = cluster.node(follower).propose("left behind".into());
    cluster.leader_of(&[follower, other]).await;
    // The result depends on which member notices the cut first. What matters is that the proposal ends.
    drop(soon("an end of the first proposal", left_behind).await);
    soon("a proposal", cluster.node(follower).propose("majority".into())).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proposal_survives_an_election_but_fails_without_a_quorum() {
    let mut cluster = Cluster::start(3).await;
    let old = cluster.leader().await;
    let follower = old % 3 + 1;
    cluster.stop(old).await;
    soon("a proposal across an election", cluster.node(follower).propose("patient".into())).await.unwrap();
    let leader = cluster.leader().await;
    cluster.stop(leader).await;
    let left = cluster.running()[0];
    let refused = soon("a refusal", cluster.node(left).propose("hopeless".into())).await;
    assert!(
        matches!(refused, Err(ProposeError::NotLeader { .. } | ProposeError::LeaderChanged)),
        "{refused:?}"
    );
    cluster.shutdown().await;
}

/// An entry whose caller may go.
struct Call {
    waits: Arc<AtomicBool>,
    failed: oneshot::Sender<ProposeError>,
}

impl Submission for Call {
    fn awaited(&mut self) -> Option<Awaited> {
        self.waits.load(SeqCst).then(|| Awaited { data: "too late".into(), patience: None })
    }

    fn failed(self, error: ProposeError) {
        self.failed.send(error).unwrap();
    }
}

/// A member that had lost its leader kept entries, and proposed them when it had one again, over what had
/// been written since.
#[tokio::test(flavor = "multi_thread")]
async fn an_entry_whose_caller_has_gone_before_there_is_a_leader_is_not_proposed() {
    let mut cluster = Cluster::start(3).await;
    let follower = cluster.leader().await % 3 + 1;
    let node = cluster.node(follower);
    cluster.cuts.isolate(follower, 1..=3);
    let mut leadership = node.leadership();
    soon("losing the leader", leadership.wait_for(|l| l.leader.is_none())).await.unwrap();
    let waits = Arc::new(AtomicBool::new(true));
    let (failed, failure) = oneshot::channel();
    node.submit_awaited(Call { waits: Arc::clone(&waits), failed }).unwrap();
    waits.store(false, SeqCst);
    cluster.cuts.heal();
    assert_eq!(soon("a failure", failure).await, Ok(ProposeError::Abandoned));
    soon("a proposal", node.propose("newer".into())).await.unwrap();
    assert_eq!(cluster.data(follower), ["newer"]);
    cluster.shutdown().await;
}
