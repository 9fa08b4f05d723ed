//! A change of the membership that is committed after its caller has stopped waiting.

use bytes::Bytes;
use tokio::time::timeout;

use super::members::{ELECTION, Members};
use crate::{Change, ChangeError, Member};

/// Regression: the next change was checked without the abandoned one, so two members got the same URL.
#[tokio::test(start_paused = true)]
async fn a_change_that_was_checked_without_an_abandoned_one_is_refused() {
    let members = Members::open(|_| {}).await;
    let (id, _) = members.settled().await;
    let leader = &members.nodes[&id];
    let followers = [id % 3 + 1, (id + 1) % 3 + 1];
    let add = |id| Change::AddLearner { id, member: Member { peer_urls: vec!["9".to_owned()] } };
    leader.propose("committed".into()).await.unwrap();
    let basis = leader.membership_position().unwrap();

    followers.iter().for_each(|follower| members.pipes.hold(*follower, id, true));
    timeout(ELECTION / 10, leader.change_membership_after(basis, add(8), Bytes::new())).await.unwrap_err();
    followers.iter().for_each(|follower| members.pipes.hold(*follower, id, false));
    assert_eq!(leader.change_membership_after(basis, add(9), Bytes::new()).await, Err(ChangeError::Outdated));

    let basis = leader.membership_position().unwrap();
    leader.change_membership_after(basis, add(9), Bytes::new()).await.unwrap();
    members.close().await;
}
