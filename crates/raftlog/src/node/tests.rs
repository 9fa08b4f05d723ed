use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::members::{Cuts, ELECTION, Members, until};
use crate::network::reachability::Report;
use crate::reads::read_index::confirmed;
use crate::types::Vote;
use crate::{Awaited, Change, Node, ProposeError, Submission};

mod abandoned_change;
mod busy_hosts;
mod deposed;
mod guards;
mod late_entries;
mod lost_quorum;
pub(crate) mod members;
mod pauses;
mod restarts;
mod rolled_back;
mod slow_disks;
mod ticks;

/// If two members request votes in the same millisecond, the votes are split and none is elected. This costs
/// at most one more election timeout. It is rare, because election timeouts are random.
#[tokio::test(start_paused = true)]
async fn a_silent_leader_is_replaced_after_two_election_timeouts_at_most() {
    let members = Members::open(|_| {}).await;
    let mut in_vain = 0;
    for _ in 0..40 {
        let (old, term) = members.settled().await;
        members.pipes.cut(Cuts::isolate(old));
        let died = Instant::now();
        let (_, next) = members.leader_but(old).await;
        let took = died.elapsed();
        let shared = u32::try_from(next - term - 1).unwrap();
        // The votes take some milliseconds.
        assert!(took <= ELECTION * (2 + shared) + ELECTION / 20, "{took:?}, with {shared} failed elections");
        in_vain += shared;
        members.pipes.cut(Cuts::default());
    }
    assert!(in_vain <= 5, "{in_vain} failed elections");
    members.close().await;
}

/// Regression: each pre-vote of a shorter log made two members stand at the same moment, and they split the votes again.
#[tokio::test(start_paused = true)]
async fn after_a_failed_election_a_shorter_log_makes_no_member_stand() {
    let members = Members::open(|_| {}).await;
    let (old, term) = members.settled().await;
    let short = old % 3 + 1;
    let long = (old + 1) % 3 + 1;
    members.pipes.cut(Cuts::isolate(short));
    members.nodes[&old].propose("more".into()).await.unwrap();
    members.pipes.cut(Cuts::isolate(old));
    let raft = &members.nodes[&long].inner.raft;
    raft.runtime_config().elect(false);
    let last = members.nodes[&long].inner.log.positions().last.map(crate::types::to_raft);
    let mut request = openraft::raft::VoteRequest::new(Vote::new(term + 1, old), last);
    request.leadership_transfer_from = Some(Vote::new_committed(term, old));
    assert!(raft.vote(request).await.unwrap().vote_granted);
    tokio::time::sleep(10 * ELECTION).await;
    assert_eq!(members.nodes[&long].leadership().borrow().term, term + 1);
    raft.runtime_config().elect(true);
    assert_eq!(members.leader_but(old).await.0, long);
    members.close().await;
}

/// An abandoned entry whose `failed` submitted the next one did so on the same stack, which overflowed after a
/// few thousand entries and stopped the process.
#[tokio::test(start_paused = true)]
async fn any_number_of_abandoned_entries_can_fail_one_after_the_other() {
    struct Abandoned {
        node: Node,
        left: u32,
        end: oneshot::Sender<()>,
    }

    impl Submission for Abandoned {
        fn awaited(&mut self) -> Option<Awaited> {
            None
        }

        fn failed(self, error: ProposeError) {
            assert!(matches!(error, ProposeError::Abandoned), "{error}");
            match self.left.checked_sub(1) {
                Some(left) => self.node.clone().submit_awaited(Self { left, ..self }).unwrap(),
                None => self.end.send(()).unwrap(),
            }
        }
    }

    let members = Members::open(|_| {}).await;
    let (leader, _) = members.settled().await;
    let (end, ended) = oneshot::channel();
    let node = members.nodes[&leader].clone();
    node.clone().submit_awaited(Abandoned { node, left: 100_000, end }).unwrap();
    ended.await.unwrap();
    members.close().await;
}

/// Such a leader sends heartbeats and gets their answers, and led on while no proposal and no read of the
/// others arrived.
#[tokio::test(start_paused = true)]
async fn a_leader_that_the_others_cannot_call_hands_over_within_two_election_timeouts() {
    let members = Members::open(|_| {}).await;
    let (old, term) = members.settled().await;
    members.pipes.cut(Cuts { deaf: Some(old), ..Cuts::default() });
    let cut = Instant::now();
    let (new, next) = members.leader_but(old).await;
    assert!(cut.elapsed() <= 2 * ELECTION, "{:?}", cut.elapsed());
    assert_eq!(next, term + 1, "the leader hands over, so no election timeout passes");
    members.nodes[&new].propose("goes on".into()).await.unwrap();
    members.close().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_one_follower_cannot_call_leads_on() {
    let members = Members::open(|_| {}).await;
    let (leader, term) = members.settled().await;
    members.pipes.cut(Cuts { way: Some((leader % 3 + 1, leader)), ..Cuts::default() });
    tokio::time::sleep(10 * ELECTION).await;
    assert_eq!(members.settled().await, (leader, term));
    members.close().await;
}

/// One follower cannot call the other either. A leadership transfer would not help.
#[tokio::test(start_paused = true)]
async fn a_leader_leads_on_if_no_majority_can_call_another_one() {
    let members = Members::open(|_| {}).await;
    let (leader, term) = members.settled().await;
    let follower = leader % 3 + 1;
    let way = Some((follower, (leader + 1) % 3 + 1));
    members.pipes.cut(Cuts { deaf: Some(leader), way, ..Cuts::default() });
    tokio::time::sleep(10 * ELECTION).await;
    assert_eq!(members.settled().await, (leader, term));
    members.close().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_the_others_can_call_again_leads_on_after_its_return() {
    let members = Members::open(|_| {}).await;
    let (old, _) = members.settled().await;
    for _ in 0..3 {
        members.pipes.cut(Cuts { deaf: Some(old), ..Cuts::default() });
        let (new, term) = members.leader_but(old).await;
        members.pipes.cut(Cuts::default());
        while members.nodes[&new].transfer_leadership(old).await.is_err() {
            tokio::time::sleep(ELECTION / 100).await;
        }
        tokio::time::sleep(ELECTION).await;
        assert_eq!(members.settled().await, (old, term + 1));
    }
    members.close().await;
}

/// A member that was elected again soon after its port had been opened could hand over once more, because of
/// reports from its earlier term.
#[tokio::test(start_paused = true)]
async fn reports_of_an_unreachable_leader_are_forgotten_if_others_replace_it() {
    let members = Members::open(|_| {}).await;
    let (leader, _) = members.settled().await;
    let follower = leader % 3 + 1;
    let other = (leader + 1) % 3 + 1;
    let reach = &members.nodes[&follower].inner.transfer.reach;
    reach.told(other, Report { is_cut_off: true, ..Report::default() });
    until("forgetting", || reach.report_of(other).is_none().then_some(())).await;
    members.close().await;
}

/// The terms before a follower is disconnected, and after it has rejoined a log that has grown meanwhile.
async fn terms_around_a_disconnection(pre_vote: bool) -> (u64, u64) {
    let members = Members::open(|config| config.pre_vote = pre_vote).await;
    let (leader, before) = members.settled().await;
    let away = leader % 3 + 1;
    members.pipes.cut(Cuts::isolate(away));
    drop(members.nodes[&leader].propose("meanwhile".into()));
    tokio::time::sleep(5 * ELECTION).await;
    // Its calls reach the others before theirs reach it, so it does request votes.
    members.pipes.cut(Cuts { deaf: Some(away), ..Cuts::default() });
    tokio::time::sleep(5 * ELECTION).await;
    members.pipes.cut(Cuts::default());
    let (_, after) = members.settled().await;
    members.close().await;
    (before, after)
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_rejoins_does_not_change_the_term() {
    let (before, after) = terms_around_a_disconnection(true).await;
    assert_eq!(after, before);
}

/// Shows that the pre-vote preserves the term.
#[tokio::test(start_paused = true)]
async fn without_pre_votes_a_follower_that_rejoins_causes_a_new_term() {
    let (before, after) = terms_around_a_disconnection(false).await;
    assert!(after > before, "{after} after {before}");
}

#[tokio::test(start_paused = true)]
async fn only_the_vote_of_a_quorum_for_this_leader_confirms_it() {
    let members = Members::open(|_| {}).await;
    let (leader, _) = members.settled().await;
    let follower = leader % 3 + 1;
    let index = members.nodes[&leader].read_index().await.unwrap();
    let raft = |member| &members.nodes[member].inner.raft;
    let vote = members.nodes[&follower].inner.log.vote().unwrap();
    assert_eq!(confirmed(raft(&leader), follower, vote).await, Some(index));
    let newer = Vote::new(vote.leader_id.term + 1, follower);
    assert_eq!(confirmed(raft(&leader), follower, newer).await, None);
    assert_eq!(confirmed(raft(&follower), leader, vote).await, None, "it does not lead");
    for no_voter in [leader, 9] {
        assert_eq!(confirmed(raft(&leader), no_voter, vote).await, None);
    }
    members.close().await;
}

/// Its vote still names it, but another leader may have been elected, or it may have lost its commit position.
#[tokio::test(start_paused = true)]
async fn a_removed_leader_confirms_no_read_after_a_restart() {
    let members = Members::open(|_| {}).await;
    let (leader, _) = members.settled().await;
    let last = leader % 3 + 1;
    let other = (leader + 1) % 3 + 1;
    let vote = members.nodes[&last].inner.log.vote().unwrap();
    assert_eq!(vote.leader_id.voted_for, leader);
    for id in [other, leader] {
        members.nodes[&leader].change_membership(Change::Remove { id }, Bytes::new()).await.unwrap();
    }
    members.leader_but(leader).await;
    let restarted = members.restart(leader, &vote).await;
    assert_eq!(confirmed(&restarted.inner.raft, last, vote).await, None);
    restarted.shutdown().await.unwrap();
    members.close().await;
}
