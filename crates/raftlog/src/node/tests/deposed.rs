//! A leader that was replaced without knowing it, and receives old responses late.

use std::time::Duration;

use openraft::raft::TransferLeaderRequest;
use tokio::time::{sleep, timeout};

use super::members::{Cuts, ELECTION, Members};
use crate::types::{TypeConfig, Vote};

/// Regression: the heartbeats of a leader without a quorum returned so soon that the member beside it never ended the
/// watches that require a leader. That takes two election timeouts without one.
#[tokio::test(start_paused = true)]
async fn a_member_that_is_cut_off_with_its_leader_stays_without_one_again_and_again() {
    let members = Members::open_of(5, |_| {}).await;
    let (old, _) = members.settled().await;
    let minority = [old, old % 5 + 1];
    for inside in minority {
        for outside in (1..=5).filter(|id| !minority.contains(id)) {
            members.pipes.hold(inside, outside, true);
            members.pipes.hold(outside, inside, true);
        }
    }
    let mut leadership = members.nodes[&minority[1]].leadership();
    for _ in 0..3 {
        leadership.wait_for(|now| now.leader.is_some()).await.unwrap();
        leadership.wait_for(|now| now.leader.is_none()).await.unwrap();
        let led = timeout(ELECTION * 9 / 4, leadership.wait_for(|now| now.leader.is_some())).await;
        assert!(led.is_err(), "the old leader counts again");
    }
    members.close().await;
}

/// Regression: the late acknowledgement of an entry counted for a request that was sent after a read had begun. So
/// the old leader answered the read without the writes of the new one.
#[tokio::test(start_paused = true)]
async fn late_acknowledgements_confirm_no_read() {
    for (entries, gap, is_reversed) in sweep() {
        let members = Members::open(|_| {}).await;
        let (old, term) = members.settled().await;
        let leader = members.nodes[&old].clone();
        let mut others = [old % 3 + 1, (old + 1) % 3 + 1];
        leader.propose("old".into()).await.unwrap();
        for other in others {
            members.pipes.hold(other, old, true);
        }
        for _ in 0..entries {
            drop(leader.propose("acknowledged late".into()));
            sleep(ELECTION / 50).await;
        }
        for other in others {
            members.pipes.hold(old, other, true);
        }
        members.pipes.cut(Cuts { deaf: Some(old), ..Cuts::default() });
        // The election begins at once, as it does after the port of a leader has refused connections.
        let next = &members.nodes[&others[0]];
        let request =
            TransferLeaderRequest::<TypeConfig>::new(Vote::new_committed(term, old), others[0], None);
        next.inner.raft.handle_transfer_leader(request).await.unwrap().unwrap();
        members.leader_but(old).await;
        next.propose("new".into()).await.unwrap();
        assert!(leader.status().is_leader, "the old leader has not noticed");

        let reads = async {
            let any = async { leader.read_index().await.ok() };
            tokio::join!(timeout(2 * ELECTION, any), timeout(2 * ELECTION, leader.read_index_as_leader()))
        };
        if is_reversed {
            others.reverse();
        }
        let deliver = async {
            for other in others {
                sleep(gap).await;
                members.pipes.hold(other, old, false);
            }
        };
        let ((read, as_leader), ()) = tokio::join!(reads, deliver);
        let case = format!("{entries} entries, delivered {gap:?} apart");
        assert_eq!((read.ok(), as_leader), (None, Ok(None)), "{case}");
        assert!(!leader.leads(), "{case}");
        members.close().await;
    }
}

/// The service of a node may outlive it, while another node on the same disk votes for a new leader.
#[tokio::test(start_paused = true)]
async fn stopped_members_confirm_no_read() {
    let mut members = Members::open(|_| {}).await;
    let (leader, _) = members.settled().await;
    members.nodes[&leader].read_index().await.unwrap();
    for follower in (1..=3).filter(|id| *id != leader) {
        members.stop(follower).await;
    }
    assert_eq!(members.nodes[&leader].read_index_as_leader().await, None);
    members.close().await;
}

fn sweep() -> impl Iterator<Item = (usize, Duration, bool)> {
    let gaps = |entries| [0, 10, 100].map(|millis| (entries, Duration::from_millis(millis)));
    (0..3).flat_map(gaps).flat_map(|(entries, gap)| [(entries, gap, false), (entries, gap, true)])
}
