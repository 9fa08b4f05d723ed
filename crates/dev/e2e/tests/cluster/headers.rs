//! The leader in response headers, which etcd has since 3.8.

use api::etcdserverpb as pb;
use api::etcdserverpb::watch_request::RequestUnion;
use api::v3electionpb::LeaderRequest;
use bytes::Bytes;
use prost::Message;

use crate::e2e::{self, Member, get};
use crate::{Shape, faults};

/// A message with another one as its field 1.
#[derive(Clone, PartialEq, Message)]
struct Wrapper {
    #[prost(bytes = "bytes", tag = "1")]
    first: Bytes,
}

/// The leaders that a member names in the responses that have an encoding of their own.
async fn named_leaders(member: &Member) -> Vec<u64> {
    let sorted = pb::RangeRequest { sort_target: pb::range_request::SortTarget::Value.into(), ..get("e/a") };
    let create = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
    let watch = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut leaders = Vec::new();
    for (path, request, depth) in [
        ("/etcdserverpb.KV/Range", get("e/a").encode_to_vec(), 1),
        ("/etcdserverpb.KV/Range", get("large").encode_to_vec(), 1),
        ("/etcdserverpb.KV/RangeStream", get("e/a").encode_to_vec(), 2),
        ("/etcdserverpb.KV/RangeStream", sorted.encode_to_vec(), 2),
        ("/etcdserverpb.Watch/Watch", watch.encode_to_vec(), 1),
        ("/v3electionpb.Election/Observe", LeaderRequest { name: "e".into() }.encode_to_vec(), 1),
    ] {
        let Ok(mut message) = e2e::call_first(member, path, request.into()).await else { return Vec::new() };
        for _ in 0..depth {
            message = Wrapper::decode(message).unwrap().first;
        }
        leaders.push(pb::ResponseHeader::decode(message).unwrap().leader_id);
    }
    leaders
}

faults! {
    ours;

    /// All members name the leader, and after a change the new leader.
    async fn headers_name_the_current_leader(cluster, Shape::calm()) {
        let first = cluster.leader().await;
        cluster[first].put("e/a", "1").await;
        cluster[first].put("large", &"x".repeat(1_200_000)).await;
        for _ in 0..2 {
            for number in cluster.numbers() {
                e2e::eventually("headers that name the leader", async || {
                    let leader = cluster.id(cluster.leader().await).await;
                    (named_leaders(&cluster[number]).await == [leader; 6]).then_some(())
                })
                .await;
            }
            e2e::eventually("another leader", async || {
                let request = pb::MoveLeaderRequest { target_id: cluster.id(cluster.follower().await).await };
                cluster[cluster.leader().await].maintenance().move_leader(request).await.ok()
            })
            .await;
        }
    }
}
