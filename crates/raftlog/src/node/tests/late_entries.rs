//! Entries that reach a follower while its snapshot is on the way.

use super::members::{Members, until};
use crate::service::install;
use crate::state_machine::SnapshotData;
use crate::types::{self, SnapshotMeta, Vote};

/// Regression: openraft installed a snapshot that ended before the log, and took its end for the end of the log.
#[tokio::test(start_paused = true)]
async fn a_snapshot_is_not_installed_if_the_log_has_its_last_entry() {
    for later in 0..3 {
        let members = Members::open(|_| {}).await;
        let (id, term) = members.settled().await;
        let leader = &members.nodes[&id];
        let others = [id % 3 + 1, (id + 1) % 3 + 1];
        let follower = &members.nodes[&others[0]];
        let before = leader.propose("committed".into()).await.unwrap();
        follower.wait_applied(before.index).await.unwrap();

        // The follower gets the entries, but does not learn that they are committed.
        others.iter().for_each(|other| members.pipes.hold(*other, id, true));
        (0..=later).for_each(|_| drop(leader.propose("late".into())));
        let last = crate::LogId { term, index: before.index + 1 };
        let end = before.index + 1 + later;
        until("the entries", || follower.status().last.filter(|found| found.index == end)).await;

        let meta = SnapshotMeta { last_log_id: Some(types::to_raft(last)), ..SnapshotMeta::default() };
        let vote = Vote::new_committed(term, id);
        let missing = SnapshotData::received("missing".into());
        assert_eq!(install(&follower.inner.raft, vote, meta, missing).await.unwrap(), vote);
        follower.wait_applied(last.index).await.unwrap();
        others.iter().for_each(|other| members.pipes.hold(*other, id, false));
        follower.wait_applied(end).await.unwrap();
        members.close().await;
    }
}
