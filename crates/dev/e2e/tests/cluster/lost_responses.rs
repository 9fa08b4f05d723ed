//! A follower reports a committed membership change as a success, even if the leader's response is lost.

use std::time::Duration;

use api::etcdserverpb as pb;
use tonic::Status;

use crate::e2e::network::Weather;
use crate::e2e::{self, Cluster, Member, Shape};
use crate::faults;

/// The leader, the follower that gets the request, and the other follower.
async fn roles(cluster: &Cluster) -> [usize; 3] {
    let leader = cluster.leader().await;
    [0, 1, 2].map(|offset| (leader + offset) % 3)
}

/// Asks a follower for a change, and cuts its connections to the leader when `witness` has applied the change.
async fn succeeds(
    cluster: &Cluster,
    [leader, asked, witness]: [usize; 3],
    change: impl AsyncFn(&Member) -> Result<Vec<pb::Member>, Status>,
) {
    let list = async |linearizable| {
        let list = cluster[witness].cluster().member_list(pb::MemberListRequest { linearizable }).await;
        list.unwrap().into_inner().members
    };
    let before = list(true).await;
    cluster.network().set(leader, asked, Weather { delay: Duration::from_millis(300), ..Weather::FINE });
    let changed = e2e::eventually("a cluster that allows the change", async || {
        let is_early =
            |status: &Status| ["unhealthy", "in sync"].iter().any(|text| status.message().contains(text));
        Some(change(&cluster[asked]).await)
            .filter(|result| !result.as_ref().is_err_and(is_early))
            .map(Result::unwrap)
    });
    let cut = async {
        let committed = async || Some(list(false).await).filter(|members| *members != before);
        let members = e2e::eventually("the commit of the change", committed).await;
        cluster.network().cut(leader, asked);
        cluster.network().heal();
        members
    };
    let (reported, committed) = tokio::join!(changed, cut);
    assert_eq!(reported, committed);
}

async fn removal_succeeds(cluster: &Cluster, roles: [usize; 3], removed: usize) {
    let request = pb::MemberRemoveRequest { id: cluster.id(removed).await };
    let remove =
        async |asked: &Member| Ok(asked.cluster().member_remove(request).await?.into_inner().members);
    succeeds(cluster, roles, remove).await;
}

faults! {
    both;

    /// The response has the new member.
    async fn a_member_is_added(cluster, Shape::calm()) {
        let new = cluster.prepare().await;
        let urls = vec![cluster[new].peer_url().to_owned()];
        succeeds(cluster, roles(cluster).await, async |asked| {
            let request = pb::MemberAddRequest { peer_ur_ls: urls.clone(), is_learner: true };
            let response = asked.cluster().member_add(request).await?.into_inner();
            assert_eq!(response.member.unwrap().peer_ur_ls, urls);
            Ok(response.members)
        })
        .await;
    }

    /// Only the leader and the follower that was asked remain.
    async fn a_follower_is_removed(cluster, Shape::calm()) {
        let [leader, asked, other] = roles(cluster).await;
        removal_succeeds(cluster, [leader, asked, leader], other).await;
    }

    /// Regression: the client got an error, and `member not found` when it tried again.
    async fn the_leader_is_removed(cluster, Shape::calm()) {
        let roles = roles(cluster).await;
        removal_succeeds(cluster, roles, roles[0]).await;
    }

    /// The new URL is another name of the same port.
    async fn a_member_is_updated(cluster, Shape::calm()) {
        let [leader, asked, other] = roles(cluster).await;
        let peer_ur_ls = vec![cluster[other].peer_url().replace("127.0.0.1", "localhost")];
        let request = pb::MemberUpdateRequest { id: cluster.id(other).await, peer_ur_ls };
        succeeds(cluster, [leader, asked, leader], async |asked| {
            Ok(asked.cluster().member_update(request.clone()).await?.into_inner().members)
        })
        .await;
    }
}

faults! {
    ours;

    /// A follower of etcd depends on the leader's response here.
    async fn a_learner_is_promoted(cluster, Shape::calm()) {
        let new = cluster.grow_learner().await;
        let request = pb::MemberPromoteRequest { id: cluster.id(new).await };
        succeeds(cluster, roles(cluster).await, async |asked| {
            Ok(asked.cluster().member_promote(request).await?.into_inner().members)
        })
        .await;
    }

    /// The follower may never receive the entry, and learn of its removal from a refusal.
    async fn a_follower_removes_itself(cluster, Shape::calm()) {
        let [leader, asked, _] = roles(cluster).await;
        removal_succeeds(cluster, [leader, asked, leader], asked).await;
    }
}
