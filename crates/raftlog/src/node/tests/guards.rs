//! Faults and mistakes that must end in an error.

use host::Host;
use tokio::time::timeout;

use super::members::{Cuts, ELECTION, Members};
use crate::{
    Application, ApplicationError, Applied, Change, ChangeError, Config, Entry, MemoryLog, Node, ProposeError,
};

/// Regression: a proposal waited forever after its leader had lost the quorum.
#[tokio::test(start_paused = true)]
async fn a_proposal_fails_on_a_member_that_is_cut_off() {
    for offset in 0..3 {
        let members = Members::open(|_| {}).await;
        let id = (members.settled().await.0 + offset) % 3 + 1;
        members.write(id).await;
        members.pipes.cut(Cuts::isolate(id));
        let failed = timeout(9 * ELECTION, members.nodes[&id].propose("alone".into())).await.unwrap();
        assert!(matches!(failed, Err(ProposeError::LeaderChanged | ProposeError::NotLeader { .. })));
        members.close().await;
    }
}

/// Regression: a removed leader made a further change, which broke an assertion of openraft after a restart.
#[tokio::test(start_paused = true)]
async fn a_leader_that_has_removed_itself_makes_no_further_change() {
    let members = Members::open(|_| {}).await;
    let (leader, _) = members.settled().await;
    let remove = |id| members.nodes[&leader].change_membership(Change::Remove { id }, "remove".into());
    remove(leader).await.unwrap();
    assert_eq!(remove(leader % 3 + 1).await, Err(ChangeError::NotLeader));
    members.close().await;
}

struct SkipsEmptyEntries(Applied);

impl Application for SkipsEmptyEntries {
    fn applied(&self) -> Applied {
        self.0.clone()
    }

    fn apply(&mut self, batch: &[Entry]) -> Result<(), ApplicationError> {
        batch.iter().filter(|entry| !entry.data.is_empty()).for_each(|entry| self.0.advance(entry));
        Ok(())
    }

    fn flush(&mut self) -> Result<Applied, ApplicationError> {
        Ok(self.applied())
    }
}

/// Regression: after a purge and a restart there were no voters and no error.
#[tokio::test]
async fn a_state_without_the_membership_is_refused_before_a_purge_and_at_the_start() {
    let config = Config { snapshot_entries: 5, keep_entries: 0, ..Config::single(1, 7, "unused") };
    let log = MemoryLog::default();
    let open =
        |applied| Node::open_in_memory(Host::REAL, log.clone(), config.clone(), SkipsEmptyEntries(applied));
    let node = open(Applied::default()).await.unwrap();
    while node.propose("entry".into()).await.is_ok() {
        assert_eq!(node.status().purged, None);
    }
    let stopped = node.shutdown().await.unwrap_err();
    let refused = open(Applied { last: node.status().applied, membership: None }).await.unwrap_err();
    assert!([stopped, refused].iter().all(|error| error.to_string().contains("lacks the membership")));
}
