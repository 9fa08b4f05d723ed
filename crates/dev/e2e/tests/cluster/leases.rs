//! Leases in a cluster: renewals through a follower, and at a leader that was replaced.

use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use futures_util::StreamExt as _;
use futures_util::future::join_all;

use crate::e2e::{Cluster, Member, Shape, eventually};
use crate::faults;

/// h2 closes a connection with more than about 17,000 small unread messages.
const LEASES: i64 = 30_000;

async fn pause(cluster: &Cluster, time: Duration) {
    cluster.numbers().for_each(|number| cluster[number].signal("STOP"));
    tokio::time::sleep(time).await;
    cluster.numbers().for_each(|number| cluster[number].signal("CONT"));
}

/// The seconds that a lease has left, or -1.
async fn left(member: &Member, id: i64) -> i64 {
    let request = || pb::LeaseTimeToLiveRequest { id, keys: false };
    eventually("a leader", async || member.lease().lease_time_to_live(request()).await.ok())
        .await
        .into_inner()
        .ttl
}

faults! {
    ours;

    /// A follower forwarded renewals to the leader one at a time, and did not read further requests
    /// meanwhile. Clients with many leases lost their connection.
    async fn a_follower_renews_thirty_thousand_leases_of_a_client(cluster, Shape::calm()) {
        let follower = &cluster[cluster.follower().await];
        let mut leases: Vec<i64> = (1..=LEASES).collect();
        for some in leases.chunks(1000) {
            join_all(some.iter().map(|id| follower.grant(*id, 3600))).await;
        }
        // An unknown lease must not affect the others.
        leases.insert(7, LEASES + 1);
        // Without the yield, all messages would be sent in one frame.
        let requests = tokio_stream::iter(leases.clone()).then(async |id| {
            tokio::task::yield_now().await;
            pb::LeaseKeepAliveRequest { id }
        });
        let mut answers = follower.lease().lease_keep_alive(requests).await.unwrap().into_inner();
        for id in leases {
            let answer = answers.message().await.unwrap().expect("there is an answer for each");
            assert_eq!((answer.id, answer.ttl), (id, if id > LEASES { 0 } else { 3600 }));
        }
        assert_eq!(answers.message().await.unwrap(), None);
    }

    /// Regression: a pause of the machine ended all leases. A grant that waits during the pause gets only its TTL.
    async fn a_pause_of_a_sole_member_does_not_count(cluster, Shape { members: 1, ..Shape::default() }) {
        let member = &cluster[0];
        member.grant(1, 10).await;
        member.grant(2, 600).await;
        let before = left(member, 2).await;
        tokio::join!(biased; pause(cluster, Duration::from_secs(12)), member.grant(3, 300));
        let after = [left(member, 1).await, left(member, 2).await, left(member, 3).await];
        assert!(after[0] >= 0 && (before - 10..=before).contains(&after[1]), "{before} {after:?}");
        assert!((290..=300).contains(&after[2]), "{after:?}");
    }

    /// The member never runs for as long as the TTL.
    async fn a_lease_expires_during_repeated_pauses(cluster, Shape { members: 1, ..Shape::default() }) {
        cluster[0].grant(1, 3).await;
        eventually("the expiry", async || {
            pause(cluster, Duration::from_millis(1500)).await;
            (left(&cluster[0], 1).await < 0).then_some(())
        })
        .await;
    }

    /// Each pause is too short for an election, whose winner would refill the lease.
    async fn pauses_of_all_members_count_only_in_part(cluster, Shape { election: Duration::from_secs(6), ..Shape::calm() }) {
        let leader = &cluster[cluster.leader().await];
        leader.grant(1, 600).await;
        let began = Instant::now();
        let before = left(leader, 1).await;
        for _ in 0..2 {
            pause(cluster, Duration::from_secs(4)).await;
            leader.put("key", "the members run").await;
        }
        let lost = u64::try_from(before - left(leader, 1).await).expect("no lease gains by a pause");
        assert!(lost + 3 < began.elapsed().as_secs(), "{lost} s of {:?}", began.elapsed());
    }

    /// Regression: for an election timeout, a replaced leader answered from its own state. It declared a new lease
    /// ended, and renewed a revoked one.
    async fn a_replaced_leader_answers_no_request_about_a_lease(cluster, Shape::calm()) {
        let revoked = 1;
        let live = 2;
        let old = cluster.leader().await;
        cluster[old].grant(revoked, 60).await;
        cluster.network().feign_death(3, old);
        let new = &cluster[cluster.leader_other_than(old).await];
        new.grant(live, 60).await;
        new.lease().lease_revoke(pb::LeaseRevokeRequest { id: revoked }).await.unwrap();

        let renewed = async |id| {
            let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
            let mut answers = cluster[old].lease().lease_keep_alive(request).await.ok()?.into_inner();
            Some(answers.message().await.ok()??.ttl > 0)
        };
        let has_time = async |id| {
            let request = pb::LeaseTimeToLiveRequest { id, keys: false };
            Some(cluster[old].lease().lease_time_to_live(request).await.ok()?.into_inner().ttl > 0)
        };
        let heal = async {
            eventually("the old leader's doubt", async || {
                let status = cluster[old].maintenance().status(pb::StatusRequest {}).await.ok()?;
                (status.into_inner().leader == 0).then_some(())
            })
            .await;
            cluster.network().heal();
        };
        let answers = tokio::join!(renewed(live), has_time(live), renewed(revoked), has_time(revoked), heal);
        // A request may fail, or get the answer of the new leader once the network is healed.
        assert!(![answers.0, answers.1].contains(&Some(false)), "the live lease: {answers:?}");
        assert!(![answers.2, answers.3].contains(&Some(true)), "the revoked lease: {answers:?}");
    }
}
