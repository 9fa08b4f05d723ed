//! Elections and locks: ownership, order, and cleanup after clients that give up.

use std::time::Duration;

use api::authpb::{Permission, permission};
use api::etcdserverpb as pb;
use api::etcdserverpb::auth_client::AuthClient;
use api::etcdserverpb::compare::{CompareResult, TargetUnion};
use api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ResignRequest,
};
use api::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use e2e::{
    CONDITION_TIMEOUT, IntoOp, Member, compare, each_target, eventually, keys, put, range, refused, revision,
};
use tokio::task::JoinHandle;
use tonic::{Code, Request, Response, Status, Streaming};

use etcd_rs_e2e as e2e;

type Answer<T> = Result<Response<T>, Status>;

const NO_LEASE: &str = "etcdserver: requested lease not found";

async fn lock(member: &Member, name: &'static str, lease: i64) -> Answer<LockResponse> {
    member.locks().lock(LockRequest { name: name.into(), lease }).await
}

async fn locked(member: &Member, name: &'static str, lease: i64) -> LockResponse {
    lock(member, name, lease).await.unwrap().into_inner()
}

async fn unlock(member: &Member, key: &str) -> Answer<api::v3lockpb::UnlockResponse> {
    member.locks().unlock(UnlockRequest { key: key.to_owned().into() }).await
}

/// Requests a lock that is held, and returns once the key of the waiting client exists. The lease must exist.
async fn in_line(member: &Member, name: &'static str, lease: i64) -> JoinHandle<Answer<LockResponse>> {
    let mut locks = member.locks();
    let waiter = tokio::spawn(async move { locks.lock(LockRequest { name: name.into(), lease }).await });
    stands(member, &format!("{name}/{lease:x}")).await;
    waiter
}

async fn campaign(
    member: &Member,
    name: &'static str,
    lease: i64,
    value: &'static str,
) -> Answer<CampaignResponse> {
    member.election().campaign(CampaignRequest { name: name.into(), lease, value: value.into() }).await
}

async fn elected(member: &Member, name: &'static str, lease: i64, value: &'static str) -> LeaderKey {
    campaign(member, name, lease, value).await.unwrap().into_inner().leader.unwrap()
}

async fn campaigning(
    member: &Member,
    name: &'static str,
    lease: i64,
    value: &'static str,
) -> JoinHandle<Answer<CampaignResponse>> {
    let mut election = member.election();
    let request = CampaignRequest { name: name.into(), lease, value: value.into() };
    let candidate = tokio::spawn(async move { election.campaign(request).await });
    stands(member, &format!("{name}/{lease:x}")).await;
    candidate
}

async fn proclaim(
    member: &Member,
    leader: &LeaderKey,
    value: &'static str,
) -> Answer<api::v3electionpb::ProclaimResponse> {
    let request = ProclaimRequest { leader: Some(leader.clone()), value: value.into() };
    member.election().proclaim(request).await
}

async fn resign(member: &Member, leader: &LeaderKey) -> pb::ResponseHeader {
    let request = ResignRequest { leader: Some(leader.clone()) };
    member.election().resign(request).await.unwrap().into_inner().header.unwrap()
}

async fn leader(member: &Member, name: &'static str) -> Answer<LeaderResponse> {
    member.election().leader(LeaderRequest { name: name.into() }).await
}

async fn observe(member: &Member, name: &'static str) -> Streaming<LeaderResponse> {
    member.election().observe(LeaderRequest { name: name.into() }).await.unwrap().into_inner()
}

/// The next response to an observer, as `key=value`.
async fn told(observer: &mut Streaming<LeaderResponse>) -> String {
    let next = tokio::time::timeout(CONDITION_TIMEOUT, observer.message()).await.expect("in time");
    let response = next.unwrap().expect("the stream goes on");
    assert!(response.header.unwrap().revision > 0);
    e2e::pairs(&[response.kv.unwrap()]).remove(0)
}

/// Waits until a key exists.
async fn stands(member: &Member, key: &str) {
    eventually("the key of a waiting client", async || member.get(key).await).await;
}

/// Waits until a key is deleted.
async fn gone(member: &Member, key: &str) {
    let absent = async || member.get(key).await.is_none().then_some(());
    eventually("the end of a key", absent).await;
}

async fn revoke(member: &Member, id: i64) {
    member.lease().lease_revoke(pb::LeaseRevokeRequest { id }).await.unwrap();
}

async fn in_time<T>(call: JoinHandle<Answer<T>>) -> Answer<T> {
    tokio::time::timeout(CONDITION_TIMEOUT, call).await.expect("in time").unwrap()
}

each_target! {
    everywhere + proxy;

    /// A free lock is acquired at once. The name of its key contains the lease, and the header has the
    /// revision of the key.
    async fn a_free_lock_is_acquired_at_once(member) {
        member.grant(0x1234_abcd, 100).await;
        let answer = locked(&member, "l", 0x1234_abcd).await;
        assert_eq!(answer.key, "l/1234abcd");
        let key = member.get("l/1234abcd").await.unwrap();
        assert_eq!((key.lease, &key.value[..]), (0x1234_abcd, &b""[..]));
        assert_eq!(revision(answer.header.as_ref()), key.create_revision);
        unlock(&member, "l/1234abcd").await.unwrap();
        assert!(member.get("l/1234abcd").await.is_none());
    }

    /// Requesting a held lock again with the same lease succeeds and changes nothing.
    async fn a_lock_can_be_requested_again_with_its_lease(member) {
        member.grant(1, 100).await;
        let first = locked(&member, "l", 1).await;
        member.put("elsewhere", "1").await;
        let again = locked(&member, "l", 1).await;
        assert_eq!(again.key, first.key);
        assert_eq!(revision(again.header.as_ref()), 3);
        assert_eq!(member.get("l/1").await.unwrap().version, 1);
    }

    /// Waiting clients acquire the lock in the order of their requests.
    async fn locks_are_acquired_in_the_order_of_requests(member) {
        for lease in 1..=5 {
            member.grant(lease, 100).await;
        }
        locked(&member, "l", 3).await;
        let mut waiters = Vec::new();
        for lease in [5, 1, 4, 2] {
            waiters.push((lease, in_line(&member, "l", lease).await));
        }
        let mut holder = 3;
        for (lease, waiter) in waiters {
            assert!(!waiter.is_finished());
            unlock(&member, &format!("l/{holder}")).await.unwrap();
            let answer = in_time(waiter).await.unwrap().into_inner();
            assert_eq!(answer.key, format!("l/{lease}"));
            holder = lease;
        }
        assert_eq!(keys(&member.range(range("l/", "l0")).await.kvs), ["l/2"]);
    }

    /// When the lease of the holder expires, the next client acquires the lock.
    async fn a_lock_ends_with_its_lease(member) {
        member.grant(2, 100).await;
        // On a busy machine a lease of two seconds may expire before the lock is requested.
        let holder = eventually("a lock before its lease expires", async || {
            let lease = member.grant(0, 2).await.id;
            lock(&member, "l", lease).await.ok().map(|_| format!("l/{lease:x}"))
        })
        .await;
        let waiter = in_line(&member, "l", 2).await;
        assert_eq!(in_time(waiter).await.unwrap().into_inner().key, "l/2");
        assert!(member.get(&holder).await.is_none());
    }

    /// A lease cannot stop a former holder that does not notice its expiry. Writes that compare the revision
    /// of its key are rejected.
    async fn a_former_holder_is_fenced_by_the_revision_of_its_key(member) {
        member.grant(1, 100).await;
        member.grant(2, 100).await;
        let write = async |lock: &LockResponse, value: &str| {
            let made = TargetUnion::CreateRevision(revision(lock.header.as_ref()));
            let holds = pb::Compare { key: lock.key.clone(), ..compare("", CompareResult::Equal, made) };
            member.txn(vec![holds], vec![put("guarded", value).op()], vec![]).await.succeeded
        };
        let lost = locked(&member, "l", 1).await;
        assert!(write(&lost, "first").await);
        revoke(&member, 1).await;
        let held = locked(&member, "l", 2).await;
        assert!(write(&held, "second").await);
        assert!(!write(&lost, "late").await);
        assert_eq!(member.get("guarded").await.unwrap().value, "second");
    }

    /// When a waiting client disconnects, its key is deleted, so that it does not block the others.
    async fn a_disconnected_client_leaves_the_queue_of_a_lock(member) {
        for lease in 1..=3 {
            member.grant(lease, 100).await;
        }
        locked(&member, "l", 1).await;
        let vanishing = in_line(&member, "l", 2).await;
        let waiter = in_line(&member, "l", 3).await;
        vanishing.abort();
        gone(&member, "l/2").await;
        assert!(!waiter.is_finished());
        unlock(&member, "l/1").await.unwrap();
        assert_eq!(in_time(waiter).await.unwrap().into_inner().key, "l/3");
    }

    /// Without a lease, the server grants one of a minute.
    async fn a_lock_without_a_lease_gets_one(member) {
        let key = String::from_utf8(locked(&member, "l", 0).await.key.to_vec()).unwrap();
        let id = i64::from_str_radix(key.strip_prefix("l/").unwrap(), 16).unwrap();
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let lease = member.lease().lease_time_to_live(request).await.unwrap().into_inner();
        assert_eq!(lease.granted_ttl, 60);
        assert_eq!(lease.keys, [key]);
    }

    /// Locks queue by key prefix, so a lock also waits for locks whose name begins with its own.
    async fn a_lock_waits_for_locks_below_its_name(member) {
        member.grant(1, 100).await;
        member.grant(2, 100).await;
        locked(&member, "l/m", 1).await;
        locked(&member, "lm", 1).await;
        let waiter = in_line(&member, "l", 2).await;
        unlock(&member, "l/m/1").await.unwrap();
        in_time(waiter).await.unwrap();
    }

    /// Invalid requests are rejected with the code Unknown. Unlocking a lock that is not held succeeds.
    async fn invalid_lock_requests_are_rejected(member) {
        refused(lock(&member, "l", 7).await, Code::Unknown, NO_LEASE);
        refused(unlock(&member, "").await, Code::Unknown, "etcdserver: key is not provided");
        let header = unlock(&member, "l/7").await.unwrap().into_inner().header;
        assert_eq!(revision(header.as_ref()), 1);
    }

    /// The first candidate becomes leader at once, with its proposal as the value of its key.
    async fn the_first_candidate_becomes_leader(member) {
        member.grant(0xab, 100).await;
        let answer = campaign(&member, "e", 0xab, "me").await.unwrap().into_inner();
        let expected = LeaderKey { name: "e".into(), key: "e/ab".into(), rev: 2, lease: 0xab };
        assert_eq!(answer.leader, Some(expected));
        assert_eq!(revision(answer.header.as_ref()), 2);
        member.put("elsewhere", "1").await;
        let found = leader(&member, "e").await.unwrap().into_inner();
        assert_eq!(revision(found.header.as_ref()), 3);
        let kv = found.kv.unwrap();
        assert_eq!((&kv.key[..], &kv.value[..], kv.lease), (&b"e/ab"[..], &b"me"[..], 0xab));
    }

    /// If the leader campaigns again with the same lease, it stays leader with the new proposal.
    async fn a_leader_that_campaigns_again_changes_its_proposal(member) {
        member.grant(1, 100).await;
        let first = elected(&member, "e", 1, "a").await;
        assert_eq!(elected(&member, "e", 1, "a").await, first);
        assert_eq!(member.get("e/1").await.unwrap().version, 1);
        assert_eq!(elected(&member, "e", 1, "b").await, first);
        let kv = member.get("e/1").await.unwrap();
        assert_eq!((kv.version, &kv.value[..]), (2, &b"b"[..]));
    }

    /// A leader can change its proposal until it resigns. Resigning again has no effect.
    async fn a_leader_proclaims_and_resigns(member) {
        member.grant(1, 100).await;
        let key = elected(&member, "e", 1, "a").await;
        let header = proclaim(&member, &key, "b").await.unwrap().into_inner().header;
        assert_eq!(revision(header.as_ref()), 3);
        assert_eq!(resign(&member, &key).await.revision, 4);
        assert!(member.get("e/1").await.is_none());
        assert_eq!(resign(&member, &key).await.revision, 4);
        refused(proclaim(&member, &key, "c").await, Code::Unknown, "election: not leader");
        refused(leader(&member, "e").await, Code::Unknown, "election: no leader");
    }

    /// A key with the same name but a newer revision belongs to another leadership.
    async fn a_former_leadership_cannot_be_used(member) {
        member.grant(1, 100).await;
        let before = elected(&member, "e", 1, "a").await;
        resign(&member, &before).await;
        let now = elected(&member, "e", 1, "b").await;
        refused(proclaim(&member, &before, "c").await, Code::Unknown, "election: not leader");
        resign(&member, &before).await;
        proclaim(&member, &now, "d").await.unwrap();
    }

    /// Candidates become leaders in the order of their campaigns.
    async fn candidates_become_leaders_in_order(member) {
        for lease in 1..=3 {
            member.grant(lease, 100).await;
        }
        let first = elected(&member, "e", 2, "two").await;
        let second = campaigning(&member, "e", 1, "one").await;
        let third = campaigning(&member, "e", 3, "three").await;
        resign(&member, &first).await;
        let second = in_time(second).await.unwrap().into_inner().leader.unwrap();
        assert_eq!(second.key, "e/1");
        assert!(!third.is_finished());
        revoke(&member, 1).await;
        assert_eq!(in_time(third).await.unwrap().into_inner().leader.unwrap().key, "e/3");
    }

    /// When a waiting candidate disconnects, its key is deleted.
    async fn a_disconnected_candidate_leaves_the_election(member) {
        for lease in 1..=3 {
            member.grant(lease, 100).await;
        }
        let first = elected(&member, "e", 1, "one").await;
        let vanishing = campaigning(&member, "e", 2, "two").await;
        let waiting = campaigning(&member, "e", 3, "three").await;
        vanishing.abort();
        gone(&member, "e/2").await;
        resign(&member, &first).await;
        assert_eq!(in_time(waiting).await.unwrap().into_inner().leader.unwrap().key, "e/3");
    }

    /// Requests without a leader key or with an unknown lease are rejected.
    async fn invalid_election_requests_are_rejected(member) {
        let missing = "\"leader\" field must be provided";
        let request = ProclaimRequest { leader: None, value: "v".into() };
        refused(member.election().proclaim(request).await, Code::Unknown, missing);
        refused(member.election().resign(ResignRequest { leader: None }).await, Code::Unknown, missing);
        refused(campaign(&member, "e", 7, "v").await, Code::Unknown, NO_LEASE);
    }

    /// Without a lease, the server grants one of a minute.
    async fn a_candidate_without_a_lease_gets_one(member) {
        let key = elected(&member, "e", 0, "v").await;
        assert_eq!(key.key, format!("e/{:x}", key.lease));
        let request = pb::LeaseTimeToLiveRequest { id: key.lease, keys: false };
        let lease = member.lease().lease_time_to_live(request).await.unwrap().into_inner();
        assert_eq!(lease.granted_ttl, 60);
    }

    /// An observer receives the current leader, its new proposals, and the next leader.
    async fn an_observer_follows_the_leaders(member) {
        member.grant(1, 100).await;
        member.grant(2, 100).await;
        let first = elected(&member, "e", 1, "a").await;
        let mut observer = observe(&member, "e").await;
        assert_eq!(told(&mut observer).await, "e/1=a");
        proclaim(&member, &first, "b").await.unwrap();
        assert_eq!(told(&mut observer).await, "e/1=b");
        let second = campaigning(&member, "e", 2, "c").await;
        proclaim(&member, &first, "d").await.unwrap();
        assert_eq!(told(&mut observer).await, "e/1=d");
        resign(&member, &first).await;
        assert_eq!(told(&mut observer).await, "e/2=c");
        let second = in_time(second).await.unwrap().into_inner().leader.unwrap();
        resign(&member, &second).await;
        gone(&member, "e/2").await;
        elected(&member, "e", 1, "again").await;
        assert_eq!(told(&mut observer).await, "e/1=again");
    }

    /// An observer of an election without candidates waits for the first leader.
    async fn an_observer_waits_for_the_first_leader(member) {
        member.grant(1, 100).await;
        let name = LeaderRequest { name: "e".into() };
        let mut election = member.election();
        // Before there is a leader, the server may not even send the response headers.
        let told = tokio::spawn(async move {
            let mut observer = election.observe(name).await.unwrap().into_inner();
            told(&mut observer).await
        });
        elected(&member, "e", 1, "a").await;
        assert_eq!(told.await.unwrap(), "e/1=a");
    }

    /// A member that stops ends all waiting requests.
    async fn a_stopping_member_ends_waiting_requests(member) {
        member.grant(1, 100).await;
        member.grant(2, 100).await;
        locked(&member, "l", 1).await;
        elected(&member, "e", 1, "a").await;
        let waiter = in_line(&member, "l", 2).await;
        let candidate = campaigning(&member, "e", 2, "b").await;
        let mut observer = observe(&member, "e").await;
        assert_eq!(told(&mut observer).await, "e/1=a");
        let mut member = member;
        member.stop("TERM").await;
        in_time(waiter).await.unwrap_err();
        in_time(candidate).await.unwrap_err();
        tokio::time::timeout(CONDITION_TIMEOUT, observer.message()).await.expect("in time").unwrap_err();
    }

    /// A health watch receives the current status at once. An unknown service has the status unknown.
    async fn health_is_watched(member) {
        use api::health::HealthCheckRequest;
        for (service, status) in [("", 1), ("nothing", 3)] {
            let request = HealthCheckRequest { service: service.into() };
            let mut stream = member.health().watch(request).await.unwrap().into_inner();
            assert_eq!(stream.message().await.unwrap().unwrap().status, status);
            // The status does not change, and the stream stays open.
            let more = tokio::time::timeout(Duration::from_millis(50), stream.message()).await;
            assert!(more.is_err(), "{more:?}");
        }
    }
}

/// A request with this token.
fn signed<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}

/// Enables authentication with the user `alice`, who has permissions for all keys below `mine/`. Returns her
/// token.
async fn secure(member: &Member) -> String {
    let mut auth = AuthClient::new(member.channel());
    for (name, role) in [("root", "root"), ("alice", "r")] {
        let add = pb::AuthUserAddRequest { name: name.into(), password: "pw".into(), ..Default::default() };
        auth.user_add(add).await.unwrap();
        auth.role_add(pb::AuthRoleAddRequest { name: role.into() }).await.unwrap();
        let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: role.into() };
        auth.user_grant_role(grant).await.unwrap();
    }
    let permission = Permission {
        perm_type: permission::Type::Readwrite.into(),
        key: "mine/".into(),
        range_end: e2e::prefix_end("mine/"),
    };
    let grant = pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm: Some(permission) };
    auth.role_grant_permission(grant).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    let log_in = pb::AuthenticateRequest { name: "alice".into(), password: "pw".into() };
    auth.authenticate(log_in).await.unwrap().into_inner().token
}

const DENIED: &str = "etcdserver: permission denied";
const NO_USER: &str = "etcdserver: user name is empty";

each_target! {
    everywhere + proxy;

    /// A lock requires permission to write its key and to read its prefix.
    async fn locks_require_permissions(member) {
        for lease in 1..=4 {
            member.grant(lease, 100).await;
        }
        let token = secure(&member).await;
        let lock = async |name: &'static str, lease: i64, token: Option<&str>| {
            let request = LockRequest { name: name.into(), lease };
            let request = token.map_or_else(|| Request::new(request.clone()), |token| signed(request.clone(), token));
            member.locks().lock(request).await
        };
        refused(lock("mine", 1, None).await, Code::Unknown, NO_USER);
        refused(lock("other", 2, Some(&token)).await, Code::Unknown, DENIED);
        assert_eq!(lock("mine", 3, Some(&token)).await.unwrap().into_inner().key, "mine/3");
        let unlock = async |key: &'static str, token: &str| {
            member.locks().unlock(signed(UnlockRequest { key: key.into() }, token)).await
        };
        refused(unlock("other/2", &token).await, Code::Unknown, DENIED);
        unlock("mine/3", &token).await.unwrap();
    }

    /// An election requires the same permissions; observing it requires permission to read.
    async fn elections_require_permissions(member) {
        member.grant(1, 100).await;
        member.grant(2, 100).await;
        let token = secure(&member).await;
        let campaign = async |name: &'static str, lease: i64| {
            let request = CampaignRequest { name: name.into(), lease, value: "v".into() };
            member.election().campaign(signed(request, &token)).await
        };
        refused(campaign("other", 1).await, Code::Unknown, DENIED);
        let key = campaign("mine", 2).await.unwrap().into_inner().leader.unwrap();
        refused(proclaim(&member, &key, "w").await, Code::Unknown, NO_USER);
        let leader = async |name: &'static str| {
            member.election().leader(signed(LeaderRequest { name: name.into() }, &token)).await
        };
        refused(leader("other").await, Code::Unknown, DENIED);
        leader("mine").await.unwrap();
        let observe = async |name: &'static str| {
            let request = signed(LeaderRequest { name: name.into() }, &token);
            let mut observer = member.election().observe(request).await?.into_inner();
            tokio::time::timeout(CONDITION_TIMEOUT, observer.message()).await.expect("in time")
        };
        assert_eq!(observe("mine").await.unwrap().unwrap().kv.unwrap().value, "v");
        // 3.4 ends the stream without an error.
        match observe("other").await {
            Ok(told) => assert_eq!(told, None),
            Err(status) => assert_eq!((status.code(), status.message()), (Code::Unknown, DENIED)),
        }
    }
}

mod ours {
    use super::*;

    each_target! {
        ours + proxy;

        /// A waiting client whose lease has expired gets an error instead of the lock. (3.4 gives it the
        /// lock.)
        async fn a_waiting_client_without_a_lease_gets_no_lock(member) {
            member.grant(1, 100).await;
            member.grant(2, 100).await;
            locked(&member, "l", 1).await;
            let waiter = in_line(&member, "l", 2).await;
            revoke(&member, 2).await;
            unlock(&member, "l/1").await.unwrap();
            refused(in_time(waiter).await, Code::Unknown, "mutex: session is expired");
        }

        /// A candidate whose lease expired while it was waiting does not become leader, because its key is
        /// deleted. (etcd reports that it is leader.)
        async fn a_candidate_without_a_lease_does_not_become_leader(member) {
            for lease in 1..=2 {
                member.grant(lease, 100).await;
            }
            let first = elected(&member, "e", 1, "one").await;
            let waiting = campaigning(&member, "e", 2, "two").await;
            revoke(&member, 2).await;
            resign(&member, &first).await;
            refused(in_time(waiting).await, Code::Unknown, NO_LEASE);
        }

        /// A compaction does not affect waiting clients. (etcd returns errors to some of them.)
        async fn compaction_does_not_affect_waiting_clients(member) {
            for lease in 1..=2 {
                member.grant(lease, 100).await;
            }
            locked(&member, "l", 1).await;
            let leading = elected(&member, "e", 1, "one").await;
            let waiter = in_line(&member, "l", 2).await;
            let mut observer = observe(&member, "e").await;
            assert_eq!(told(&mut observer).await, "e/1=one");
            for _ in 0..10 {
                member.compact(member.put("k", "v").await.header.unwrap().revision).await;
            }
            unlock(&member, "l/1").await.unwrap();
            in_time(waiter).await.unwrap();
            proclaim(&member, &leading, "still").await.unwrap();
            assert_eq!(told(&mut observer).await, "e/1=still");
        }
    }
}
