//! Tests of clusters with several members in the test process: membership, leadership and requests that
//! depend on other members.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod auto_join;
mod cluster;
#[path = "../common/mod.rs"]
mod common;
mod divergence;
mod forced;
mod founders;
mod options;
mod quotas;
mod readiness;
mod roles;
mod routes;

use api::etcdserverpb as pb;
use api::status;
use etcd_rs_server::{ClusterState, Config, Error, Server};

use crate::cluster::{
    Answer, Cluster, ELECTION_TIMEOUT, TEST_TIMEOUT, eventually, get, peer_url, retry_while_unhealthy,
};
use crate::common::{Client, own_address};

#[tokio::test(flavor = "multi_thread")]
async fn initial_members_have_the_same_member_list_and_data() {
    let cluster = Cluster::start(&["a", "b", "c"]).await;
    for name in ["a", "b", "c"] {
        cluster.put(name, name).await.unwrap();
    }
    let members = cluster.members("a").await;
    let named: Vec<(&str, usize)> = members.iter().map(|m| (m.name.as_str(), m.client_ur_ls.len())).collect();
    let mut sorted = named.clone();
    sorted.sort_unstable();
    assert_eq!(sorted, [("a", 1), ("b", 1), ("c", 1)]);
    assert!(members.is_sorted_by_key(|member| member.id));
    for name in ["a", "b", "c"] {
        assert_eq!(cluster.members(name).await, members);
        for key in ["a", "b", "c"] {
            assert_eq!(cluster.count(name, key, false).await, Ok(1));
        }
        eventually(async || cluster.status(name).await.storage_version == "3.7.0").await;
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_added_voter_does_not_block_writes_before_it_starts_and_cannot_return_once_removed() {
    let mut cluster = Cluster::start(&["a"]).await;
    cluster.put("a", "before").await.unwrap();
    let added = cluster.add("a", "b", false).await.unwrap();
    assert_eq!((added.name.as_str(), added.is_learner), ("", false));
    // The quorum is two of two, but a voter that has never started does not count yet.
    cluster.put("a", "between").await.unwrap();
    let refused = cluster.add("a", "x", false).await.unwrap_err();
    assert!(refused.is(status::MEMBER_NOT_ENOUGH_STARTED), "{refused:?}");
    let a = cluster.id("a").await;

    cluster.join("b").await;
    assert_eq!(cluster.count("b", "between", false).await, Ok(1));
    assert_eq!(cluster.id("b").await, added.id);
    assert_eq!(cluster.members("b").await.iter().filter(|member| member.name == "b").count(), 1);
    // Only a voter can become leader, so this proves that b is one.
    cluster.move_leader("a", added.id).await.unwrap();
    assert_eq!(cluster.leader().await, "b");
    cluster.move_leader("b", a).await.unwrap();

    retry_while_unhealthy(async || cluster.remove("a", added.id).await).await.unwrap();
    let gone = cluster.config("b", ClusterState::Existing);
    cluster.is_removed("b").await;
    assert!(matches!(Box::pin(Server::start(gone)).await, Err(Error::Removed)));
    assert_eq!(cluster.members("a").await.len(), 1);
    let refused = cluster.remove("a", added.id).await.unwrap_err();
    assert!(refused.is(status::MEMBER_NOT_FOUND), "{refused:?}");
    let refused = cluster.remove("a", a).await.unwrap_err();
    assert!(refused.is(status::MEMBER_NOT_ENOUGH_STARTED), "{refused:?}");
    cluster.put("a", "after").await.unwrap();
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_can_be_removed_through_any_member() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let id = cluster.id(&leader).await;
    let left = retry_while_unhealthy(async || cluster.remove(&follower, id).await).await.unwrap().members;
    assert_eq!(left.len(), 2);
    cluster.is_removed(&leader).await;
    let next = cluster.leader().await;
    assert_ne!(next, leader);
    cluster.put(&follower, "after").await.unwrap();
    // Now a follower is removed, with a request to itself.
    let follower = cluster.follower().await;
    let id = cluster.id(&follower).await;
    retry_while_unhealthy(async || cluster.remove(&follower, id).await).await.unwrap();
    cluster.is_removed(&follower).await;
    cluster.put(&next, "alone").await.unwrap();
    cluster.end().await;
}

/// The other members no longer connect to a removed member. It must learn of its removal when it connects to
/// them.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_removed_while_it_was_down_does_not_start_again() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let id = cluster.id(&follower).await;
    cluster.stop(&follower).await;
    retry_while_unhealthy(async || cluster.remove(&leader, id).await).await.unwrap();
    // The leader keeps trying to notify the removed member for some seconds.
    let known = format!("Remote=\"{id:x}\"");
    eventually(async || !cluster.metrics(&leader).await.contains(&known)).await;
    let start = Box::pin(Server::start(cluster.config(&follower, ClusterState::Existing)));
    let refused = tokio::time::timeout(TEST_TIMEOUT, start).await.unwrap().unwrap_err();
    assert!(matches!(refused, Error::Removed), "{refused}");
    assert_eq!(refused.to_string(), "the member has been permanently removed from the cluster");
    cluster.end().await;
}

/// All methods of all services.
const CALLS: &[(&str, &str)] = &[
    ("etcdserverpb.KV", "Range RangeStream Put DeleteRange Txn Compact"),
    ("etcdserverpb.Watch", "Watch"),
    ("etcdserverpb.Lease", "LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases"),
    ("etcdserverpb.Cluster", "MemberAdd MemberRemove MemberUpdate MemberList MemberPromote"),
    ("etcdserverpb.Maintenance", "Alarm Status Defragment Hash HashKV Snapshot MoveLeader Downgrade"),
    (
        "etcdserverpb.Auth",
        "AuthEnable AuthDisable AuthStatus Authenticate UserAdd UserGet UserList UserDelete \
         UserChangePassword UserGrantRole UserRevokeRole RoleAdd RoleGet RoleList RoleDelete \
         RoleGrantPermission RoleRevokePermission",
    ),
    ("v3electionpb.Election", "Campaign Proclaim Leader Observe Resign"),
    ("v3lockpb.Lock", "Lock Unlock"),
    ("grpc.health.v1.Health", "Check List Watch"),
];

/// Calls all methods. A learner supports only four of them, and serializable ranges.
async fn rejects_requests_to_a_learner(learner: &Client) {
    let mut served = Vec::new();
    for (service, methods) in CALLS {
        for method in methods.split_whitespace() {
            let (status, _) = learner.raw(&format!("/{service}/{method}"), common::frame(&[])).await;
            if !status.is(status::NOT_SUPPORTED_FOR_LEARNER) {
                served.push(method);
            }
        }
    }
    assert_eq!(served, ["Status", "Defragment", "Snapshot", "Authenticate"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_rejects_most_requests_until_it_is_promoted() {
    let mut cluster = Cluster::start(&["a"]).await;
    cluster.put("a", "k").await.unwrap();
    let learner = cluster.add("a", "l", true).await.unwrap().id;
    let refused = cluster.add("a", "m", true).await.unwrap_err();
    assert!(refused.is(status::TOO_MANY_LEARNERS), "{refused:?}");
    let refused = cluster.promote("a", learner).await.unwrap_err();
    assert!(refused.is(status::LEARNER_NOT_READY), "{refused:?}");
    cluster.join("l").await;

    assert!(cluster.status("l").await.is_learner);
    assert_eq!(cluster.count("l", "k", true).await, Ok(1));
    let refused = [
        cluster.count("l", "k", false).await.unwrap_err(),
        cluster.put("l", "k").await.unwrap_err(),
        cluster.move_leader("a", learner).await.unwrap_err(),
        cluster.promote("a", 7).await.unwrap_err(),
    ];
    let expected = [
        status::NOT_SUPPORTED_FOR_LEARNER,
        status::NOT_SUPPORTED_FOR_LEARNER,
        status::BAD_LEADER_TRANSFEREE,
        status::MEMBER_NOT_FOUND,
    ];
    for (refused, expected) in refused.iter().zip(expected) {
        assert!(refused.is(expected), "{refused:?}");
    }

    rejects_requests_to_a_learner(cluster.client("l")).await;

    let mut promoted = None;
    eventually(async || {
        promoted = cluster.promote("a", learner).await.ok();
        promoted.is_some()
    })
    .await;
    assert!(promoted.unwrap().members.iter().all(|member| !member.is_learner));
    let metrics = cluster.metrics("a").await;
    let not_found = status::MEMBER_NOT_FOUND.text();
    for line in [
        "etcd_server_learner_promote_successes 1".to_owned(),
        format!("etcd_server_learner_promote_failures{{Reason=\"{not_found}\"}} 1"),
    ] {
        assert!(metrics.lines().any(|found| found == line), "no {line} in {metrics}");
    }
    cluster.put("l", "voter").await.unwrap();
    let refused = cluster.promote("l", learner).await.unwrap_err();
    assert!(refused.is(status::MEMBER_NOT_LEARNER), "{refused:?}");
    cluster.end().await;
}

/// Kubernetes restarts a member whose liveness probe fails. A member that waited for a quorum failed the
/// probe, so it was restarted before the others were up.
#[tokio::test(flavor = "multi_thread")]
async fn livez_succeeds_while_a_member_waits_for_a_quorum() {
    let mut cluster = Cluster::start(&["a", "b"]).await;
    cluster.stop("a").await;
    cluster.stop("b").await;
    let address = own_address();
    let listen_metrics_urls = vec![format!("http://{address}")];
    let config = Config { listen_metrics_urls, ..cluster.config("a", ClusterState::Existing) };
    let mut starting = Box::pin(Server::start(config));
    let lives = tokio::select! {
        biased;
        _ = &mut starting => panic!("started without a quorum"),
        lives = tokio::time::timeout(TEST_TIMEOUT, get(address, "/livez")) => lives.expect("the member responds"),
    };
    assert!(lives.starts_with("HTTP/1.1 200"), "{lives}");
    let (started, ()) = tokio::join!(starting, cluster.join("b"));
    cluster.runs("a", started.unwrap()).await;
    cluster.end().await;
}

/// etcd #21736: updating the peer URLs of a learner made it a voter.
#[tokio::test(flavor = "multi_thread")]
async fn a_learner_whose_urls_are_updated_stays_a_learner() {
    let mut cluster = Cluster::start(&["a"]).await;
    let learner = cluster.add("a", "l", true).await.unwrap().id;
    cluster.join("l").await;
    let request = pb::MemberUpdateRequest { id: learner, peer_ur_ls: vec![cluster.urls["l"].clone()] };
    let updated: Answer<pb::MemberUpdateResponse> =
        cluster.client("a").call("/etcdserverpb.Cluster/MemberUpdate", &request).await;
    assert!(updated.unwrap().members.iter().any(|member| member.id == learner && member.is_learner));
    cluster.put("a", "after").await.unwrap();
    eventually(async || cluster.count("l", "after", true).await == Ok(1)).await;
    assert!(cluster.status("l").await.is_learner);
    // If it were a voter, the put would have no quorum.
    cluster.stop("l").await;
    cluster.put("a", "without it").await.unwrap();
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_updated_peer_urls_rejoins() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    let follower = cluster.follower().await;
    let id = cluster.id(&follower).await;
    let taken = cluster.urls.iter().find(|(name, _)| **name != follower).unwrap().1.clone();
    let update = async |cluster: &Cluster, id, url: &str| -> Answer<pb::MemberUpdateResponse> {
        let request = pb::MemberUpdateRequest { id, peer_ur_ls: vec![url.to_owned()] };
        cluster.client(&follower).call("/etcdserverpb.Cluster/MemberUpdate", &request).await
    };
    let refused = update(&cluster, id, &taken).await.unwrap_err();
    assert!(refused.is(status::PEER_URL_EXIST), "{refused:?}");
    let refused = update(&cluster, 7, "http://127.0.0.1:1").await.unwrap_err();
    assert!(refused.is(status::MEMBER_NOT_FOUND), "{refused:?}");

    let url = peer_url();
    let members = update(&cluster, id, &url).await.unwrap().members;
    assert_eq!(members.iter().find(|member| member.id == id).unwrap().peer_ur_ls, std::slice::from_ref(&url));
    cluster.stop(&follower).await;
    cluster.urls.insert(follower.clone(), url);
    cluster.put(&cluster.leader().await, "meanwhile").await.unwrap();
    cluster.join(&follower).await;
    assert_eq!(cluster.count(&follower, "meanwhile", false).await, Ok(1));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_leader_transfers_leadership_and_only_to_a_running_voter() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let leader_id = cluster.id(&leader).await;
    let follower_id = cluster.id(&follower).await;
    let refused = cluster.move_leader(&follower, follower_id).await.unwrap_err();
    assert!(refused.is(status::NOT_LEADER), "{refused:?}");
    let refused = cluster.move_leader(&leader, 7).await.unwrap_err();
    assert!(refused.is(status::BAD_LEADER_TRANSFEREE), "{refused:?}");
    cluster.move_leader(&leader, leader_id).await.unwrap();
    cluster.move_leader(&leader, follower_id).await.unwrap();
    assert_eq!(cluster.leader().await, follower);
    cluster.stop(&leader).await;
    let refused = cluster.move_leader(&follower, leader_id).await.unwrap_err();
    assert!(refused.is(status::LEADER_TRANSFER_TIMEOUT), "{refused:?}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_that_meets_the_removal_of_its_target_succeeds_or_is_refused() {
    for round_trips in 0..3 {
        let mut cluster = Cluster::start(&["a", "b", "c"]).await;
        let leader = cluster.leader().await;
        let follower = cluster.follower().await;
        let id = cluster.id(&follower).await;
        let transfer = async {
            for _ in 0..round_trips {
                cluster.status(&leader).await;
            }
            cluster.move_leader(&leader, id).await
        };
        let removal = eventually(async || {
            cluster.remove(&leader, id).await.err().is_none_or(|error| error.is(status::MEMBER_NOT_FOUND))
        });
        if let ((), Err(refused)) = tokio::join!(removal, transfer) {
            assert!(refused.is(status::BAD_LEADER_TRANSFEREE), "{refused:?}");
        }
        cluster.is_removed(&follower).await;
        cluster.end().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_are_renewed_through_any_member() {
    let cluster = Cluster::start(&["a", "b", "c"]).await;
    let follower = cluster.follower().await;
    let client = cluster.client(&follower);
    let request = pb::LeaseGrantRequest { ttl: 600, id: 5 };
    let granted: pb::LeaseGrantResponse =
        client.call("/etcdserverpb.Lease/LeaseGrant", &request).await.unwrap();
    assert_eq!(granted.ttl, 600);
    let request = pb::PutRequest { key: "k".into(), lease: 5, ..Default::default() };
    client.call::<pb::PutResponse>("/etcdserverpb.KV/Put", &request).await.unwrap();
    let mut stream =
        client.stream("/etcdserverpb.Lease/LeaseKeepAlive", &pb::LeaseKeepAliveRequest { id: 5 }).await;
    let own = cluster.id(&follower).await;
    for (id, ttl) in [(5, 600), (6, 0), (5, 600)] {
        let renewed: pb::LeaseKeepAliveResponse = stream.next().await.unwrap();
        assert_eq!((renewed.header.unwrap().member_id, renewed.ttl), (own, ttl));
        stream.say(&pb::LeaseKeepAliveRequest { id: if id == 5 { 6 } else { 5 } });
    }
    let request = pb::LeaseTimeToLiveRequest { id: 5, keys: true };
    let left: pb::LeaseTimeToLiveResponse =
        client.call("/etcdserverpb.Lease/LeaseTimeToLive", &request).await.unwrap();
    assert_eq!((left.granted_ttl, left.keys), (600, vec!["k".into()]));
    assert!(left.ttl > 300 && left.header.unwrap().member_id == own);
    drop(stream);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_leader_only_requests_that_need_none_succeed() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    cluster.put("a", "k").await.unwrap();
    let requiring = |path: &str| {
        let mut request = common::post(path);
        request.headers_mut().insert("hasleader", "true".parse().unwrap());
        request
    };
    let watch = "/etcdserverpb.Watch/Watch";
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let create =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let client = Client::connect(&cluster.running["a"].0).await;
    let mut open = client.stream_of(requiring(watch), &create).await;
    let mut patient = client.stream(watch, &create).await;
    assert!(open.next::<pb::WatchResponse>().await.unwrap().created);
    assert!(patient.next::<pb::WatchResponse>().await.unwrap().created);

    for name in ["b", "c"] {
        cluster.stop(name).await;
    }
    let ended = open.next::<pb::WatchResponse>().await.unwrap_err();
    assert!(ended.is(status::NO_LEADER), "{ended:?}");
    let mut refused = client.stream_of(requiring(watch), &create).await;
    assert!(refused.next::<pb::WatchResponse>().await.unwrap_err().is(status::NO_LEADER));
    let range = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    let mut ranged = client.stream_of(requiring("/etcdserverpb.KV/Range"), &range).await;
    assert!(ranged.next::<pb::RangeResponse>().await.unwrap_err().is(status::NO_LEADER));
    let renewal = pb::LeaseKeepAliveRequest { id: 1 };
    let mut renewed = client.stream_of(requiring("/etcdserverpb.Lease/LeaseKeepAlive"), &renewal).await;
    assert!(renewed.next::<pb::LeaseKeepAliveResponse>().await.unwrap_err().is(status::NO_LEADER));
    assert_eq!(cluster.status("a").await.leader, 0);
    assert_eq!(cluster.count("a", "k", true).await, Ok(1), "serializable reads need no leader");
    let put = pb::PutRequest { key: "k".into(), ..Default::default() };
    let ask = pb::LeaseTimeToLiveRequest::default();
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()], is_learner: true };
    // etcd reads users and the authentication status through a proposal, but keys with a read index.
    let auth_status = pb::AuthStatusRequest {};
    let users = pb::AuthUserListRequest {};
    let promote = pb::MemberPromoteRequest { id: 1 };
    let (put, asked, added, promoted, auth_status, users, read) = tokio::join!(
        client.call::<pb::PutResponse>("/etcdserverpb.KV/Put", &put),
        client.call::<pb::LeaseTimeToLiveResponse>("/etcdserverpb.Lease/LeaseTimeToLive", &ask),
        client.call::<pb::MemberAddResponse>("/etcdserverpb.Cluster/MemberAdd", &add),
        client.call::<pb::MemberPromoteResponse>("/etcdserverpb.Cluster/MemberPromote", &promote),
        client.call::<pb::AuthStatusResponse>("/etcdserverpb.Auth/AuthStatus", &auth_status),
        client.call::<pb::AuthUserListResponse>("/etcdserverpb.Auth/UserList", &users),
        cluster.count("a", "k", false),
    );
    for (refusal, expected) in [
        (put.unwrap_err(), status::CONTEXT_DEADLINE_EXCEEDED),
        (asked.unwrap_err(), status::NO_LEADER),
        (added.unwrap_err(), status::UNHEALTHY),
        (promoted.unwrap_err(), status::NO_LEADER),
        (auth_status.unwrap_err(), status::CONTEXT_DEADLINE_EXCEEDED),
        (users.unwrap_err(), status::CONTEXT_DEADLINE_EXCEEDED),
        (read.unwrap_err(), status::TIMEOUT),
    ] {
        assert!(refusal.is(expected), "{refusal:?} instead of {expected:?}");
    }
    // An update waits for a leader until the deadline of the client.
    let mut request = common::post("/etcdserverpb.Cluster/MemberUpdate");
    request.headers_mut().insert("grpc-timeout", "100m".parse().unwrap());
    let mut updated = client.stream_of(request, &pb::MemberUpdateRequest::default()).await;
    let refusal = updated.next::<pb::MemberUpdateResponse>().await.unwrap_err();
    assert!(refusal.is(status::CONTEXT_DEADLINE_EXCEEDED), "{refusal:?}");

    cluster.join("b").await;
    cluster.put("b", "k").await.unwrap();
    let mut anew = client.stream_of(requiring(watch), &create).await;
    assert!(anew.next::<pb::WatchResponse>().await.unwrap().created);
    let event: pb::WatchResponse = patient.next().await.unwrap();
    assert_eq!(event.events.len(), 1, "the watch without the header continues");
    cluster.put("b", "k").await.unwrap();
    let event: pb::WatchResponse = anew.next().await.expect("there is a leader again");
    assert_eq!(event.events.len(), 1);
    drop((open, patient, refused, ranged, renewed, updated, anew, client));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_transfers_leadership_when_it_stops() {
    let mut cluster = Cluster::start(&["a", "b", "c"]).await;
    // On a busy machine a transfer can take as long as an election timeout, but not every time.
    eventually(async || {
        let leader = cluster.leader().await;
        let term = cluster.status(&leader).await.raft_term;
        let stopping = std::time::Instant::now();
        cluster.stop(&leader).await;
        let next = cluster.leader().await;
        cluster.put(&next, "k").await.unwrap();
        let unnoticed = stopping.elapsed() < ELECTION_TIMEOUT;
        let terms = cluster.status(&next).await.raft_term - term;
        cluster.join(&leader).await;
        unnoticed && terms == 1
    })
    .await;
    cluster.end().await;
}

/// etcd #18667, #21432: members other than the one that received a transaction skipped its reads. A
/// transaction with a failing read was then applied by some members and not by others.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_fails_at_one_member_fails_at_all() {
    let cluster = Cluster::start(&["a", "b", "c"]).await;
    let compacted = cluster.put("a", "k").await.unwrap().header.unwrap().revision + 1;
    cluster.put("a", "k").await.unwrap();
    let request = pb::CompactionRequest { revision: compacted, physical: true };
    let answer: Answer<pb::CompactionResponse> =
        cluster.client("a").call("/etcdserverpb.KV/Compact", &request).await;
    answer.unwrap();
    let put = pb::PutRequest { key: "in txn".into(), value: "v".into(), ..Default::default() };
    let read = pb::RangeRequest { key: "k".into(), revision: compacted - 1, ..Default::default() };
    let op = |request| pb::RequestOp { request: Some(request) };
    let txn = pb::TxnRequest {
        success: vec![
            op(pb::request_op::Request::RequestPut(put)),
            op(pb::request_op::Request::RequestRange(read)),
        ],
        ..Default::default()
    };
    for name in ["a", "b", "c"] {
        let refused: Answer<pb::TxnResponse> = cluster.client(name).call("/etcdserverpb.KV/Txn", &txn).await;
        assert!(refused.unwrap_err().is(status::COMPACTED));
    }
    let last = cluster.put("a", "after").await.unwrap().header.unwrap().revision;
    assert_eq!(last, compacted + 1);
    for name in ["a", "b", "c"] {
        assert_eq!(cluster.count(name, "in txn", false).await, Ok(0));
        assert_eq!(cluster.status(name).await.header.unwrap().revision, last);
    }
    cluster.end().await;
}
