//! A majority that returns with older copies of its logs.

use tokio::time::timeout;

use super::members::{Cuts, ELECTION, Members};

/// Regression: the member with the lost entries appended the new leader's entries after them, and served a mixed state.
#[tokio::test(start_paused = true)]
async fn a_member_stops_if_the_leader_lacks_its_committed_entries() {
    for (lost, written) in [(1, 0), (1, 20), (10, 0), (10, 5), (10, 9), (10, 20)] {
        let mut members = Members::open(|_| {}).await;
        let (intact, _) = members.settled().await;
        let others = [intact % 3 + 1, (intact + 1) % 3 + 1];
        let copies = others.map(|id| members.disks[&id].copy());
        for _ in 0..lost {
            members.nodes[&intact].propose("lost".into()).await.unwrap();
        }
        members.pipes.cut(Cuts::isolate(intact));
        for id in [intact, others[0], others[1]] {
            members.stop(id).await;
        }
        for (id, copy) in others.into_iter().zip(&copies) {
            members.start(id, copy).await;
        }
        let (leader, _) = members.leader_but(intact).await;
        for _ in 0..written {
            members.nodes[&leader].propose("new".into()).await.unwrap();
        }

        let disk = members.disks[&intact].clone();
        let last = disk.last();
        members.start(intact, &disk).await;
        members.pipes.cut(Cuts::default());
        let failed = timeout(10 * ELECTION, members.nodes[&intact].failed()).await;
        let failed = failed.unwrap_or_else(|_| panic!("{lost} lost and {written} new entries")).to_string();
        assert!(failed.contains("the leader lacks entry"), "{failed}");
        assert_eq!(disk.last(), last);
    }
}
