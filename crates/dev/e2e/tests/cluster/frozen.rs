//! Calls through a follower while another member is frozen. Its host keeps the connections open.

use std::time::Duration;

use api::etcdserverpb as pb;
use api::status;
use futures_util::future::join_all;

use crate::e2e::{Shape, Shell};
use crate::faults;

/// In a calm cluster, an election takes 3 s, a request times out after 11 s, and a silent connection closes after 15 s.
const BEFORE_ANY_TIMEOUT: Duration = Duration::from_millis(10_500);

faults! {
    ours;

    /// Regression: these calls waited for the frozen leader although another one had been elected, so holders lost
    /// their locks.
    async fn calls_to_the_leader_end_when_it_is_replaced(cluster, Shape::calm()) {
        let leader = cluster.leader().await;
        let follower = &cluster[(leader + 1) % 3];
        join_all((1..=1000).map(|id| follower.grant(id, 600))).await;
        let peer_ur_ls = vec![follower.peer_url().to_owned()];
        let update = pb::MemberUpdateRequest { id: cluster.id((leader + 1) % 3).await, peer_ur_ls };
        cluster[leader].signal("STOP");

        let renew = async |leases: i64| {
            let requests = tokio_stream::iter((1..=leases).map(|id| pb::LeaseKeepAliveRequest { id }));
            let mut responses = follower.lease().lease_keep_alive(requests).await.unwrap().into_inner();
            for id in 1..=leases {
                let response = responses.message().await.unwrap().unwrap();
                assert_eq!((response.id, response.ttl), (id, 600));
            }
        };
        let mut lease = follower.lease();
        let mut members = follower.cluster();
        let time_to_live = lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 1, keys: true });
        let calls =
            async { tokio::join!(join_all([1, 2, 1000].map(renew)), time_to_live, members.member_update(update)) };
        let ended = tokio::time::timeout(BEFORE_ANY_TIMEOUT, Box::pin(calls)).await;
        cluster[leader].signal("CONT");
        let (_, time_to_live, updated) = ended.expect("no call waits for a timeout");
        assert_eq!(time_to_live.unwrap().into_inner().granted_ttl, 600);
        let unknown = updated.expect_err("a change of membership is never sent twice");
        assert_eq!(unknown.message(), status::TIMEOUT_DUE_TO_CONNECTION_LOST.text());
    }

    /// Regression: the command waited for the frozen member, and failed.
    async fn quota_set_works_beside_a_frozen_member(cluster, Shape::calm()) {
        let leader = cluster.leader().await;
        let asked = &cluster[(leader + 1) % 3];
        let frozen = &cluster[(leader + 2) % 3];
        let set = ["quota", "set", "tenant/", "1MiB"];
        frozen.signal("STOP");
        let said = Shell::ours(asked).run(&set);
        frozen.signal("CONT");
        assert_eq!(said.out, "Quota of tenant/ set\n", "{}", said.err);
    }
}
