//! Calls every RPC, and provokes each error that depends on its arguments or the state of the member.
//!
//! The calls run in a fixed order, each on the state that the previous ones left. At the end every method in
//! the protobuf descriptors must have been called. Permission errors are in `rights/`, errors without a
//! leader and on learners in the tests of clusters.

use std::collections::BTreeSet;
use std::time::Duration;

use api::authpb::Permission;
use api::etcdserverpb as pb;
use api::etcdserverpb::request_op::Request;
use api::status::{self, Status};
use api::{health, v3electionpb as election, v3lockpb as lock};
use bytes::Bytes;
use e2e::{Member, call_first, delete, each_target, get, put};
use etcd_rs_e2e as e2e;
use prost::Message;
use prost_types::FileDescriptorSet;

const FAR: i64 = 1 << 40;
const LEASE: i64 = 7;

/// A member and the methods that were called.
struct Walk<'a> {
    member: &'a Member,
    /// Whether the member has all RPCs and errors of etcd 3.7.
    newer: bool,
    answered: BTreeSet<&'static str>,
    differences: Vec<String>,
}

impl Walk<'_> {
    async fn ask(&self, path: &'static str, request: &impl Message) -> Result<Bytes, tonic::Status> {
        if path.starts_with("/etcdserverpb.Cluster/") {
            // etcd 3.4 may drop a change of the members, and never answer, if no other write lies between it
            // and the change before.
            self.member.put("between", "").await;
        }
        let asked = call_first(self.member, path, request.encode_to_vec().into());
        tokio::time::timeout(Duration::from_secs(60), asked).await.unwrap_or_else(|_| panic!("{path} hangs"))
    }

    /// Calls a method that must succeed.
    async fn ok<M: Message + Default>(&mut self, path: &'static str, request: &impl Message) -> M {
        let answer = self.ask(path, request).await.unwrap_or_else(|status| panic!("{path}: {status:?}"));
        self.answered.insert(path);
        M::decode(answer).unwrap()
    }

    async fn done(&mut self, path: &'static str, request: &impl Message) {
        self.ok::<()>(path, request).await;
    }

    /// Calls a method that older versions lack.
    async fn newly_done(&mut self, path: &'static str, request: &impl Message) {
        if self.newer {
            self.done(path, request).await;
        }
    }

    /// Calls a method that must fail with this error.
    async fn refused(&mut self, path: &'static str, request: &impl Message, expected: Status) {
        self.refused_so(path, request, expected.code() as i32, expected.text()).await;
    }

    /// Like [`refused`](Self::refused), for errors that differ in older versions.
    async fn newly_refused(&mut self, path: &'static str, request: &impl Message, expected: Status) {
        if self.newer {
            self.refused(path, request, expected).await;
        }
    }

    async fn refused_so(&mut self, path: &'static str, request: &impl Message, code: i32, text: &str) {
        let found = match self.ask(path, request).await {
            Ok(_) => (0, String::new()),
            Err(status) => (i32::from(status.code()), status.message().to_owned()),
        };
        if found != (code, text.to_owned()) {
            self.differences.push(format!("{path}: {found:?} instead of {:?}", (code, text)));
        }
    }
}

fn at(request: pb::RangeRequest, revision: i64) -> pb::RangeRequest {
    pb::RangeRequest { revision, ..request }
}

fn txn(ops: Vec<Request>) -> pb::TxnRequest {
    let success = ops.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

fn compact(revision: i64) -> pb::CompactionRequest {
    pb::CompactionRequest { revision, physical: true }
}

/// Before this, revision 2 was compacted and the current revision is 4.
async fn kv(walk: &mut Walk<'_>) {
    const RANGE: &str = "/etcdserverpb.KV/Range";
    const STREAM: &str = "/etcdserverpb.KV/RangeStream";
    const PUT: &str = "/etcdserverpb.KV/Put";
    const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
    const TXN: &str = "/etcdserverpb.KV/Txn";
    const COMPACT: &str = "/etcdserverpb.KV/Compact";
    for value in ["1", "2", "3"] {
        walk.done(PUT, &put("a", value)).await;
    }
    walk.done(COMPACT, &compact(3)).await;
    walk.refused(COMPACT, &compact(2), status::COMPACTED).await;
    walk.refused(COMPACT, &compact(FAR), status::FUTURE_REV).await;

    walk.done(RANGE, &get("a")).await;
    walk.refused(RANGE, &get(""), status::EMPTY_KEY).await;
    walk.refused(RANGE, &at(get("a"), 2), status::COMPACTED).await;
    walk.refused(RANGE, &at(get("a"), FAR), status::FUTURE_REV).await;
    let odd = pb::RangeRequest { sort_order: 9, ..get("a") };
    walk.newly_refused(RANGE, &odd, status::INVALID_SORT_OPTION).await;
    let odd = pb::RangeRequest { sort_target: 9, ..get("a") };
    walk.newly_refused(RANGE, &odd, status::INVALID_SORT_OPTION).await;

    walk.newly_done(STREAM, &get("a")).await;
    walk.newly_refused(STREAM, &get(""), status::EMPTY_KEY).await;
    walk.newly_refused(STREAM, &at(get("a"), 2), status::COMPACTED).await;
    walk.newly_refused(STREAM, &at(get("a"), FAR), status::FUTURE_REV).await;
    let sorted = pb::RangeRequest { sort_order: 2, ..get("a") };
    walk.newly_refused(STREAM, &sorted, status::RANGE_STREAM_SORT).await;
    let filtered = pb::RangeRequest { min_mod_revision: 1, ..get("a") };
    walk.newly_refused(STREAM, &filtered, status::RANGE_STREAM_FILTER).await;
    walk.newly_refused(STREAM, &odd, status::INVALID_SORT_OPTION).await;

    walk.refused(PUT, &put("", "v"), status::EMPTY_KEY).await;
    let both = pb::PutRequest { ignore_value: true, ..put("a", "v") };
    walk.refused(PUT, &both, status::VALUE_PROVIDED).await;
    let both = pb::PutRequest { ignore_lease: true, lease: LEASE, ..put("a", "v") };
    walk.refused(PUT, &both, status::LEASE_PROVIDED).await;
    let missing = pb::PutRequest { ignore_value: true, ..put("none", "") };
    walk.refused(PUT, &missing, status::KEY_NOT_FOUND).await;
    let missing = pb::PutRequest { ignore_lease: true, ..put("none", "v") };
    walk.refused(PUT, &missing, status::KEY_NOT_FOUND).await;
    let leased = pb::PutRequest { lease: 99, ..put("a", "v") };
    walk.refused(PUT, &leased, status::LEASE_NOT_FOUND).await;
    let large = put("a", &"v".repeat(1_572_864));
    walk.refused(PUT, &large, status::REQUEST_TOO_LARGE).await;

    walk.done(DELETE, &delete("none", "")).await;
    walk.refused(DELETE, &delete("", ""), status::EMPTY_KEY).await;

    walk.done(TXN, &txn(vec![])).await;
    let no_key = pb::TxnRequest { compare: vec![pb::Compare::default()], ..Default::default() };
    walk.refused(TXN, &no_key, status::EMPTY_KEY).await;
    let no_op = pb::TxnRequest { success: vec![pb::RequestOp::default()], ..Default::default() };
    walk.refused(TXN, &no_op, status::KEY_NOT_FOUND).await;
    for (ops, refusal) in [
        (vec![Request::RequestRange(get("a")); 129], status::TOO_MANY_OPS),
        (vec![Request::RequestPut(put("a", "v")); 2], status::DUPLICATE_KEY),
        (vec![Request::RequestRange(get(""))], status::EMPTY_KEY),
        (vec![Request::RequestPut(put("", "v"))], status::EMPTY_KEY),
        (vec![Request::RequestDeleteRange(delete("", ""))], status::EMPTY_KEY),
        (vec![Request::RequestRange(at(get("a"), 2))], status::COMPACTED),
        (vec![Request::RequestRange(at(get("a"), FAR))], status::FUTURE_REV),
        (vec![Request::RequestPut(leased)], status::LEASE_NOT_FOUND),
        (vec![Request::RequestPut(missing)], status::KEY_NOT_FOUND),
        (vec![Request::RequestPut(both)], status::LEASE_PROVIDED),
        (vec![Request::RequestPut(large)], status::REQUEST_TOO_LARGE),
    ] {
        walk.refused(TXN, &txn(ops), refusal).await;
    }
}

async fn watch_and_lease(walk: &mut Walk<'_>) {
    let create = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let created: pb::WatchResponse =
        walk.ok("/etcdserverpb.Watch/Watch", &pb::WatchRequest { request_union }).await;
    assert!(created.created && !created.canceled);

    const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
    let grant = |id, ttl| pb::LeaseGrantRequest { id, ttl };
    walk.done(GRANT, &grant(LEASE, 600)).await;
    walk.refused(GRANT, &grant(LEASE, 600), status::LEASE_EXIST).await;
    walk.refused(GRANT, &grant(8, 9_000_000_001), status::LEASE_TTL_TOO_LARGE).await;
    walk.done(GRANT, &grant(8, 9_000_000_000)).await;
    walk.done("/etcdserverpb.Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id: 8 }).await;
    let unknown = pb::LeaseRevokeRequest { id: 8 };
    walk.refused("/etcdserverpb.Lease/LeaseRevoke", &unknown, status::LEASE_NOT_FOUND).await;
    for (id, ttl) in [(LEASE, 600), (8, 0)] {
        let request = pb::LeaseKeepAliveRequest { id };
        let kept: pb::LeaseKeepAliveResponse = walk.ok("/etcdserverpb.Lease/LeaseKeepAlive", &request).await;
        assert_eq!(kept.ttl, ttl);
    }
    for (id, granted_ttl) in [(LEASE, 600), (8, 0)] {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let left: pb::LeaseTimeToLiveResponse =
            walk.ok("/etcdserverpb.Lease/LeaseTimeToLive", &request).await;
        assert_eq!(left.granted_ttl, granted_ttl);
        assert_eq!(left.ttl < 0, id == 8);
    }
    let all: pb::LeaseLeasesResponse =
        walk.ok("/etcdserverpb.Lease/LeaseLeases", &pb::LeaseLeasesRequest {}).await;
    assert_eq!(all.leases, [pb::LeaseStatus { id: LEASE }]);
}

async fn maintenance(walk: &mut Walk<'_>) {
    let status: pb::StatusResponse = walk.ok("/etcdserverpb.Maintenance/Status", &pb::StatusRequest {}).await;
    walk.done("/etcdserverpb.Maintenance/Hash", &pb::HashRequest {}).await;
    walk.done("/etcdserverpb.Maintenance/Defragment", &pb::DefragmentRequest {}).await;
    walk.done("/etcdserverpb.Maintenance/Snapshot", &pb::SnapshotRequest {}).await;

    const HASH: &str = "/etcdserverpb.Maintenance/HashKV";
    let hash = |revision| pb::HashKvRequest { revision };
    walk.done(HASH, &hash(0)).await;
    walk.refused(HASH, &hash(FAR), status::FUTURE_REV).await;
    walk.refused(HASH, &hash(2), status::COMPACTED).await;

    const MOVE: &str = "/etcdserverpb.Maintenance/MoveLeader";
    walk.done(MOVE, &pb::MoveLeaderRequest { target_id: status.leader }).await;
    walk.refused(MOVE, &pb::MoveLeaderRequest { target_id: 1 }, status::BAD_LEADER_TRANSFEREE).await;

    const DOWNGRADE: &str = "/etcdserverpb.Maintenance/Downgrade";
    let downgrade = |action, version: &str| pb::DowngradeRequest { action, version: version.to_owned() };
    for action in [0, 1] {
        let wrong = downgrade(action, "x");
        walk.newly_refused(DOWNGRADE, &wrong, status::WRONG_DOWNGRADE_VERSION_FORMAT).await;
        let wrong = downgrade(action, "3.4");
        walk.newly_refused(DOWNGRADE, &wrong, status::INVALID_DOWNGRADE_TARGET_VERSION).await;
    }
    walk.newly_done(DOWNGRADE, &downgrade(0, "3.6")).await;
    walk.newly_done(DOWNGRADE, &downgrade(1, "3.6")).await;
    walk.newly_done(DOWNGRADE, &downgrade(2, "")).await;
    walk.newly_refused(DOWNGRADE, &downgrade(9, ""), status::UNKNOWN_METHOD).await;
}

/// The requests that each alarm rejects and accepts.
async fn alarms(walk: &mut Walk<'_>) {
    const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";
    let alarm = |action, alarm: pb::AlarmType| pb::AlarmRequest { action, member_id: 1, alarm: alarm.into() };
    walk.done(ALARM, &alarm(0, pb::AlarmType::None)).await;
    let writing = txn(vec![Request::RequestPut(put("a", "v"))]);
    let deleting = txn(vec![Request::RequestDeleteRange(delete("none", ""))]);
    let grant = pb::LeaseGrantRequest { id: 8, ttl: 60 };

    walk.done(ALARM, &alarm(1, pb::AlarmType::Nospace)).await;
    walk.refused("/etcdserverpb.KV/Put", &put("a", "v"), status::NO_SPACE).await;
    walk.refused("/etcdserverpb.KV/Txn", &writing, status::NO_SPACE).await;
    walk.refused("/etcdserverpb.Lease/LeaseGrant", &grant, status::NO_SPACE).await;
    walk.done("/etcdserverpb.KV/Txn", &deleting).await;
    walk.done("/etcdserverpb.KV/DeleteRange", &delete("none", "")).await;
    walk.done(ALARM, &alarm(2, pb::AlarmType::Nospace)).await;

    walk.done(ALARM, &alarm(1, pb::AlarmType::Corrupt)).await;
    walk.refused("/etcdserverpb.KV/Put", &put("a", "v"), status::CORRUPT).await;
    walk.refused("/etcdserverpb.KV/DeleteRange", &delete("none", ""), status::CORRUPT).await;
    walk.refused("/etcdserverpb.KV/Txn", &deleting, status::CORRUPT).await;
    walk.refused("/etcdserverpb.KV/Compact", &compact(4), status::CORRUPT).await;
    walk.refused("/etcdserverpb.Lease/LeaseGrant", &grant, status::CORRUPT).await;
    let revoke = pb::LeaseRevokeRequest { id: LEASE };
    walk.refused("/etcdserverpb.Lease/LeaseRevoke", &revoke, status::CORRUPT).await;
    walk.done("/etcdserverpb.KV/Range", &get("a")).await;
    walk.done(ALARM, &alarm(2, pb::AlarmType::Corrupt)).await;
}

async fn cluster(walk: &mut Walk<'_>) {
    const ADD: &str = "/etcdserverpb.Cluster/MemberAdd";
    const REMOVE: &str = "/etcdserverpb.Cluster/MemberRemove";
    const UPDATE: &str = "/etcdserverpb.Cluster/MemberUpdate";
    const PROMOTE: &str = "/etcdserverpb.Cluster/MemberPromote";
    let add = |url: &str| pb::MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner: true };
    let urls = |id, url: &str| pb::MemberUpdateRequest { id, peer_ur_ls: vec![url.to_owned()] };
    let list = pb::MemberListRequest { linearizable: true };
    let all: pb::MemberListResponse = walk.ok("/etcdserverpb.Cluster/MemberList", &list).await;
    let own = all.members[0].clone();
    let url = "http://127.0.0.1:9";

    walk.refused(ADD, &pb::MemberAddRequest::default(), status::MEMBER_BAD_UR_LS).await;
    walk.refused(ADD, &add("http://127.0.0.1:9/"), status::MEMBER_BAD_UR_LS).await;
    walk.refused(ADD, &add(&own.peer_ur_ls[0]), status::PEER_URL_EXIST).await;
    let added: pb::MemberAddResponse = walk.ok(ADD, &add(url)).await;
    let learner = added.member.unwrap().id;
    walk.refused(ADD, &add("http://127.0.0.1:10"), status::TOO_MANY_LEARNERS).await;

    walk.refused(UPDATE, &urls(1, url), status::MEMBER_NOT_FOUND).await;
    walk.refused(UPDATE, &urls(own.id, url), status::PEER_URL_EXIST).await;
    walk.done(UPDATE, &urls(learner, "http://127.0.0.1:11")).await;

    walk.refused(PROMOTE, &pb::MemberPromoteRequest { id: 1 }, status::MEMBER_NOT_FOUND).await;
    let voter = pb::MemberPromoteRequest { id: own.id };
    walk.refused(PROMOTE, &voter, status::MEMBER_NOT_LEARNER).await;
    let absent = pb::MemberPromoteRequest { id: learner };
    walk.refused(PROMOTE, &absent, status::LEARNER_NOT_READY).await;

    // Promoting requires a running learner, see the server's tests of members.
    walk.answered.insert(PROMOTE);

    walk.newly_refused(REMOVE, &pb::MemberRemoveRequest { id: 1 }, status::MEMBER_NOT_FOUND).await;
    let last = pb::MemberRemoveRequest { id: own.id };
    walk.refused(REMOVE, &last, status::MEMBER_NOT_ENOUGH_STARTED).await;
    walk.done(REMOVE, &pb::MemberRemoveRequest { id: learner }).await;
    walk.refused(REMOVE, &pb::MemberRemoveRequest { id: learner }, status::MEMBER_NOT_FOUND).await;
}

/// All errors have the code Unknown.
async fn election_and_lock(walk: &mut Walk<'_>) {
    const UNKNOWN: i32 = 2;
    const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";
    const PROCLAIM: &str = "/v3electionpb.Election/Proclaim";
    const LEADER: &str = "/v3electionpb.Election/Leader";
    const RESIGN: &str = "/v3electionpb.Election/Resign";
    let no_leader = r#""leader" field must be provided"#;
    let no_lease = status::LEASE_NOT_FOUND.text();
    let name = Bytes::from_static(b"e");
    let campaign = |lease| election::CampaignRequest { name: name.clone(), lease, value: "v".into() };
    let leader = election::LeaderRequest { name: name.clone() };
    walk.refused_so(LEADER, &leader, UNKNOWN, "election: no leader").await;
    walk.refused_so(CAMPAIGN, &campaign(99), UNKNOWN, no_lease).await;
    let elected: election::CampaignResponse = walk.ok(CAMPAIGN, &campaign(LEASE)).await;
    let elected = elected.leader.unwrap();
    walk.done(LEADER, &leader).await;
    walk.done("/v3electionpb.Election/Observe", &leader).await;
    let proclaim = |leader| election::ProclaimRequest { leader, value: "w".into() };
    let former = election::LeaderKey { rev: 1, ..elected.clone() };
    walk.done(PROCLAIM, &proclaim(Some(elected.clone()))).await;
    walk.refused_so(PROCLAIM, &proclaim(None), UNKNOWN, no_leader).await;
    walk.refused_so(PROCLAIM, &proclaim(Some(former)), UNKNOWN, "election: not leader").await;
    walk.refused_so(RESIGN, &election::ResignRequest::default(), UNKNOWN, no_leader).await;
    walk.done(RESIGN, &election::ResignRequest { leader: Some(elected) }).await;

    const LOCK: &str = "/v3lockpb.Lock/Lock";
    const UNLOCK: &str = "/v3lockpb.Lock/Unlock";
    let lock = |lease| lock::LockRequest { name: "l".into(), lease };
    walk.refused_so(LOCK, &lock(99), UNKNOWN, no_lease).await;
    let locked: lock::LockResponse = walk.ok(LOCK, &lock(LEASE)).await;
    let unlock = |key| lock::UnlockRequest { key };
    walk.done(UNLOCK, &unlock(locked.key)).await;
    walk.refused_so(UNLOCK, &unlock(Bytes::new()), UNKNOWN, status::EMPTY_KEY.text()).await;
}

async fn grpc_health(walk: &mut Walk<'_>) {
    let service = |name: &str| health::HealthCheckRequest { service: name.to_owned() };
    walk.done("/grpc.health.v1.Health/Check", &service("")).await;
    walk.refused_so("/grpc.health.v1.Health/Check", &service("x"), 5, "unknown service").await;
    walk.done("/grpc.health.v1.Health/Watch", &service("")).await;
    walk.newly_done("/grpc.health.v1.Health/List", &health::HealthListRequest {}).await;
}

/// Runs with authentication disabled until the end.
async fn auth(walk: &mut Walk<'_>) {
    macro_rules! paths {
        ($($name:ident = $method:literal;)*) => {$(const $name: &str = concat!("/etcdserverpb.Auth/", $method);)*};
    }
    paths! {
        USER_ADD = "UserAdd"; USER_GET = "UserGet"; USER_DELETE = "UserDelete"; USER_GRANT = "UserGrantRole";
        USER_REVOKE = "UserRevokeRole"; PASSWORD = "UserChangePassword"; ROLE_ADD = "RoleAdd"; ROLE_GET = "RoleGet";
        ROLE_DELETE = "RoleDelete"; ROLE_GRANT = "RoleGrantPermission"; ROLE_REVOKE = "RoleRevokePermission";
        ENABLE = "AuthEnable"; STATUS = "AuthStatus"; LOGIN = "Authenticate";
    }
    let named = |name: &str| name.to_owned();
    let login =
        |name: &str, password: &str| pb::AuthenticateRequest { name: named(name), password: named(password) };
    walk.refused(LOGIN, &login("root", "r"), status::AUTH_NOT_ENABLED).await;
    walk.done("/etcdserverpb.Auth/AuthDisable", &pb::AuthDisableRequest {}).await;
    if walk.member.target().is_since("3.5", STATUS) {
        walk.done(STATUS, &pb::AuthStatusRequest {}).await;
    }
    walk.refused(ENABLE, &pb::AuthEnableRequest {}, status::ROOT_USER_NOT_EXIST).await;

    let add = |name: &str, password: &str| pb::AuthUserAddRequest {
        name: named(name),
        password: named(password),
        ..Default::default()
    };
    walk.refused(USER_ADD, &add("", "p"), status::USER_EMPTY).await;
    walk.done(USER_ADD, &add("root", "r")).await;
    walk.refused(USER_ADD, &add("root", "r"), status::USER_ALREADY_EXIST).await;
    walk.newly_refused(USER_ADD, &add("long", &"p".repeat(73)), status::AUTH_PASSWORD_TOO_LONG).await;
    walk.refused(ENABLE, &pb::AuthEnableRequest {}, status::ROOT_ROLE_NOT_EXIST).await;
    walk.done(USER_ADD, &add("ann", "a")).await;
    let without = pb::AuthUserAddRequest {
        name: named("bob"),
        options: Some(api::authpb::UserAddOptions { no_password: true }),
        ..Default::default()
    };
    walk.done(USER_ADD, &without).await;

    let role = |role: &str| pb::AuthRoleAddRequest { name: named(role) };
    walk.newly_refused(ROLE_ADD, &role(""), status::ROLE_EMPTY).await;
    walk.done(ROLE_ADD, &role("root")).await;
    walk.done(ROLE_ADD, &role("r")).await;
    walk.refused(ROLE_ADD, &role("r"), status::ROLE_ALREADY_EXIST).await;
    let grant = |name: &str, key: &str, range_end: &str| pb::AuthRoleGrantPermissionRequest {
        name: named(name),
        perm: Some(Permission { perm_type: 2, key: named(key).into(), range_end: named(range_end).into() }),
    };
    walk.done(ROLE_GRANT, &grant("r", "a", "c")).await;
    walk.refused(ROLE_GRANT, &grant("none", "a", "c"), status::ROLE_NOT_FOUND).await;
    let nothing = pb::AuthRoleGrantPermissionRequest { name: named("r"), perm: None };
    walk.newly_refused(ROLE_GRANT, &nothing, status::PERMISSION_NOT_GIVEN).await;
    walk.newly_refused(ROLE_GRANT, &grant("r", "b", "a"), status::INVALID_AUTH_MGMT).await;
    walk.newly_refused(ROLE_GRANT, &grant("r", "", ""), status::INVALID_AUTH_MGMT).await;
    let revoke = |role: &str, range_end: &str| pb::AuthRoleRevokePermissionRequest {
        role: named(role),
        key: "a".into(),
        range_end: named(range_end).into(),
    };
    walk.refused(ROLE_REVOKE, &revoke("none", "c"), status::ROLE_NOT_FOUND).await;
    walk.refused(ROLE_REVOKE, &revoke("r", "d"), status::PERMISSION_NOT_GRANTED).await;
    walk.done(ROLE_REVOKE, &revoke("r", "c")).await;
    walk.done(ROLE_GET, &pb::AuthRoleGetRequest { role: named("r") }).await;
    walk.refused(ROLE_GET, &pb::AuthRoleGetRequest { role: named("none") }, status::ROLE_NOT_FOUND).await;
    walk.done("/etcdserverpb.Auth/RoleList", &pb::AuthRoleListRequest {}).await;

    let give = |user: &str, role: &str| pb::AuthUserGrantRoleRequest { user: named(user), role: named(role) };
    walk.done(USER_GRANT, &give("root", "root")).await;
    walk.done(USER_GRANT, &give("ann", "r")).await;
    walk.refused(USER_GRANT, &give("none", "r"), status::USER_NOT_FOUND).await;
    walk.refused(USER_GRANT, &give("ann", "none"), status::ROLE_NOT_FOUND).await;
    let take =
        |name: &str, role: &str| pb::AuthUserRevokeRoleRequest { name: named(name), role: named(role) };
    walk.refused(USER_REVOKE, &take("none", "r"), status::USER_NOT_FOUND).await;
    walk.refused(USER_REVOKE, &take("ann", "root"), status::ROLE_NOT_GRANTED).await;
    walk.done(USER_REVOKE, &take("ann", "r")).await;
    walk.done(USER_GET, &pb::AuthUserGetRequest { name: named("ann") }).await;
    walk.refused(USER_GET, &pb::AuthUserGetRequest { name: named("none") }, status::USER_NOT_FOUND).await;
    walk.done("/etcdserverpb.Auth/UserList", &pb::AuthUserListRequest {}).await;
    let password = |name: &str| pb::AuthUserChangePasswordRequest {
        name: named(name),
        password: named("b"),
        ..Default::default()
    };
    walk.done(PASSWORD, &password("ann")).await;
    walk.refused(PASSWORD, &password("none"), status::USER_NOT_FOUND).await;
    walk.done(USER_DELETE, &pb::AuthUserDeleteRequest { name: named("ann") }).await;
    let gone = pb::AuthUserDeleteRequest { name: named("ann") };
    walk.refused(USER_DELETE, &gone, status::USER_NOT_FOUND).await;
    walk.done(ROLE_DELETE, &pb::AuthRoleDeleteRequest { role: named("r") }).await;
    let gone = pb::AuthRoleDeleteRequest { role: named("r") };
    walk.refused(ROLE_DELETE, &gone, status::ROLE_NOT_FOUND).await;

    walk.done(ENABLE, &pb::AuthEnableRequest {}).await;
    walk.refused(LOGIN, &login("root", "x"), status::AUTH_FAILED).await;
    walk.refused(LOGIN, &login("ann", "b"), status::AUTH_FAILED).await;
    walk.newly_refused(LOGIN, &login("bob", "b"), status::AUTH_NO_PASSWORD_USER).await;
    walk.done(LOGIN, &login("root", "r")).await;
    walk.refused(ENABLE, &pb::AuthEnableRequest {}, status::USER_EMPTY).await;
}

/// The paths of all methods of etcd, except reflection, which must be enabled by a flag.
fn all() -> BTreeSet<String> {
    let files = FileDescriptorSet::decode(api::DESCRIPTORS).unwrap().file;
    let mut paths = BTreeSet::new();
    for file in files.iter().filter(|file| !["grpc.reflection.v1", "etcdrs.v1"].contains(&file.package())) {
        for service in &file.service {
            let path = |name: &str| format!("/{}.{}/{name}", file.package(), service.name());
            paths.extend(service.method.iter().map(|method| path(method.name())));
        }
    }
    paths
}

each_target! {
    everywhere + proxy;

    /// Calls all services.
    async fn every_rpc_is_served_with_its_errors(member) {
        let newer = member.target().is_since("3.7", "some errors, and the calls RangeStream, Downgrade and Health/List");
        let mut walk = Walk { member: &member, newer, answered: BTreeSet::new(), differences: Vec::new() };
        kv(&mut walk).await;
        watch_and_lease(&mut walk).await;
        maintenance(&mut walk).await;
        alarms(&mut walk).await;
        cluster(&mut walk).await;
        election_and_lock(&mut walk).await;
        grpc_health(&mut walk).await;
        auth(&mut walk).await;
        assert!(walk.differences.is_empty(), "{:#?}", walk.differences);
        if newer {
            let all = all();
            let missing: Vec<_> = all.iter().filter(|path| !walk.answered.contains(path.as_str())).collect();
            assert!(missing.is_empty(), "never asked: {missing:?}");
            assert!(all.len() > 50, "{all:?}");
        }
    }
}
