//! Calls every method in every role. A new method must be refused by a learner and behind a fence, or be listed here.

use api::Method::{self, *};
use api::etcdrs::v1 as rs;
use api::{etcdserverpb as pb, status, v3electionpb as election, v3lockpb as lock};
use bytes::Bytes;
use etcd_rs_server::{ClusterState, Config};
use prost::Message as _;

use crate::auto_join::flags;
use crate::cluster::{Cluster, TEST_TIMEOUT, eventually, peer_url};
use crate::common::{Client, finish, frame, post};

/// The methods that concern the member or its own cluster, and no data that another cluster takes over.
const OWN: &[Method] = &[
    MemberList,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberPromote,
    Status,
    Alarm,
    Defragment,
    MoveLeader,
    Downgrade,
    Authenticate,
    Top,
    Activity,
    Load,
    Builds,
    ClusterLoad,
    CheckCluster,
    StandbyStatus,
    StandbyPromote,
    StandbyFence,
    StandbyFollow,
    StandbyForget,
    StandbyDetails,
    HealthCheck,
    HealthList,
    HealthWatch,
    Reflection,
    ReflectionAlpha,
];
/// The reads that a standby needs behind its fence.
const COPIED: &[Method] = &[Watch, Snapshot, Hash, HashKv, LeaseLeases, LeaseTimeToLive, AuthStatus];
const ON_LEARNER: &[Method] =
    &[Status, Defragment, Snapshot, Top, Activity, Load, Builds, ClusterLoad, CheckCluster];
/// These would end the role that is tested.
const CHANGE_ROLE: &[Method] = &[StandbyPromote, StandbyFence, StandbyForget];

/// A request that passes the checks of its arguments, and never waits for another client.
fn request(method: Method) -> Vec<u8> {
    let key = Bytes::from("k");
    let name = Bytes::from("e");
    let lease = 1;
    let put = pb::PutRequest { key: key.clone(), ..Default::default() };
    let leader = Some(election::LeaderKey { name: name.clone(), key: key.clone(), rev: 1, lease });
    let quota = Some(rs::Quota { prefix: key.clone(), keys: 9, ..Default::default() });
    match method {
        // The first field of these is the key or the prefix.
        Range | RangeStream | Put | DeleteRange | Unlock | RemoveQuota => put.encode_to_vec(),
        Txn => {
            let success = vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }];
            pb::TxnRequest { success, ..Default::default() }.encode_to_vec()
        }
        Watch => {
            let create = pb::WatchCreateRequest { key, ..Default::default() };
            pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
                .encode_to_vec()
        }
        LeaseGrant => pb::LeaseGrantRequest { ttl: 600, id: lease }.encode_to_vec(),
        LeaseKeepAlive => pb::LeaseKeepAliveRequest { id: lease }.encode_to_vec(),
        UserAdd => {
            let options = Some(api::authpb::UserAddOptions { no_password: true });
            pb::AuthUserAddRequest { options, ..Default::default() }.encode_to_vec()
        }
        Campaign | Lock => lock::LockRequest { name, lease }.encode_to_vec(),
        Leader | Observe => election::LeaderRequest { name }.encode_to_vec(),
        Proclaim | Resign => election::ResignRequest { leader }.encode_to_vec(),
        SetQuota => rs::SetQuotaRequest { quota }.encode_to_vec(),
        SetLimits => {
            rs::SetLimitsRequest { limits: Some(rs::Limits { quota, ..Default::default() }) }.encode_to_vec()
        }
        _ => Vec::new(),
    }
}

/// Returns the error text of a call, or an empty text at its first response.
async fn call(client: &Client, method: Method) -> String {
    call_with(client, method, &[]).await
}

async fn call_with(client: &Client, method: Method, headers: &[(&'static str, &str)]) -> String {
    let mut head = post(method.path());
    for (name, value) in headers {
        head.headers_mut().insert(*name, value.parse().unwrap());
    }
    let (response, mut send) = client.open(head).await;
    drop(send.send_data(frame(&request(method)), true));
    let outcome = async {
        let mut response = response.await.unwrap();
        match response.body_mut().data().await {
            Some(Ok(_)) => String::new(),
            _ => finish(response).await.0.text,
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, outcome).await.unwrap_or_else(|_| panic!("{method:?} hangs"))
}

async fn walk(client: &Client) -> Vec<(Method, String)> {
    let mut outcomes = Vec::new();
    for &method in Method::ALL.iter().filter(|method| !CHANGE_ROLE.contains(method)) {
        outcomes.push((method, call(client, method).await));
    }
    outcomes
}

/// The outcomes at a primary voter. The first walk creates what later walks find.
async fn usual(client: &Client) -> Vec<(Method, String)> {
    walk(client).await;
    walk(client).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_serves_all_methods_and_a_learner_only_its_own() {
    let mut cluster = Cluster::start(&["a"]).await;
    cluster.urls.insert("o".to_owned(), peer_url());
    let learner = flags(&cluster, "o", &["a"]);
    cluster.start_all(vec![Config { observer: true, ..learner }]).await;
    for (usual, found) in usual(cluster.client("a")).await.into_iter().zip(walk(cluster.client("o")).await) {
        assert!(found == usual || found.0 == MoveLeader, "{found:?} instead of {usual:?}");
    }
    cluster.stop("o").await;
    cluster.join("o").await;
    for &method in Method::ALL {
        let expected = match method {
            Authenticate => status::AUTH_NOT_ENABLED.text(),
            _ if ON_LEARNER.contains(&method) => "",
            _ => status::NOT_SUPPORTED_FOR_LEARNER.text(),
        };
        assert_eq!(call(cluster.client("o"), method).await, expected, "{method:?}");
    }
    cluster.end().await;
}

/// Regression: a fenced cluster listed old quotas, users and roles.
#[tokio::test(flavor = "multi_thread")]
async fn a_standby_serves_as_its_source_does_and_the_fenced_source_refuses() {
    let source = Cluster::start(&["a"]).await;
    let mut standby = Cluster::start(&[]).await;
    let usual = usual(source.client("a")).await;
    standby.urls.insert("s".to_owned(), peer_url());
    let mut config = standby.config("s", ClusterState::New);
    config.standby.of = vec![format!("http://{}", source.running["a"].0.client_addresses()[0])];
    standby.start_all(vec![config]).await;
    for ((method, usual), (_, found)) in usual.iter().zip(walk(standby.client("s")).await) {
        let is_of_rules = [UserAdd, SetQuota].iter().any(|one| one.names().0 == method.names().0);
        let is_refused = method.is_write() && is_of_rules && !OWN.contains(method);
        assert_eq!(found, if is_refused { status::STANDBY.text() } else { usual }, "{method:?}");
    }

    eventually(async || call(standby.client("s"), StandbyPromote).await.is_empty()).await;
    assert_eq!(walk(standby.client("s")).await, usual);
    for ((method, usual), (_, found)) in usual.iter().zip(walk(source.client("a")).await) {
        if OWN.contains(method) || COPIED.contains(method) {
            assert_eq!(found, *usual, "{method:?}");
        } else {
            assert!(
                [status::FENCED.text(), status::CORRUPT.text()].contains(&&*found),
                "{method:?}: {found}"
            );
        }
    }
    let options = client::ConnectOptions::new([source.running["a"].0.client_addresses()[0].to_string()]);
    let client = client::Client::connect(options).await.unwrap();
    assert!(client.limits().await.unwrap_err().is(status::FENCED));
    assert_eq!(client.stored_limits().await.unwrap().limits.len(), 1);
    // A standby names itself. A standby of 0.2.0 has only its user agent.
    for header in [(api::STANDBY, "true"), ("user-agent", "tonic/0.14.2")] {
        assert_eq!(call_with(source.client("a"), ListLimits, &[header]).await, "", "{header:?}");
        assert_eq!(call_with(source.client("a"), ListQuotas, &[header]).await, status::FENCED.text());
    }
    standby.end().await;
    source.end().await;
}
