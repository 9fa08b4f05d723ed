//! Leases: grants, renewals, revocation, expiry and attached keys.

use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use e2e::{Member, Sorted, Watcher, each_target, eventually, put, refused, revision};
use tonic::Code;

use etcd_rs_e2e as e2e;

/// The minimum time to live of a lease.
const TTL: Duration = Duration::from_secs(2);

const NOT_FOUND: &str = "etcdserver: requested lease not found";

fn leased(key: &str, lease: i64) -> pb::PutRequest {
    pb::PutRequest { lease, ..put(key, "v") }
}

async fn time_to_live(member: &Member, id: i64) -> pb::LeaseTimeToLiveResponse {
    let request = pb::LeaseTimeToLiveRequest { id, keys: true };
    member.lease().lease_time_to_live(request).await.unwrap().into_inner()
}

async fn revoke(member: &Member, id: i64) -> Result<tonic::Response<pb::LeaseRevokeResponse>, tonic::Status> {
    member.lease().lease_revoke(pb::LeaseRevokeRequest { id }).await
}

/// Sends keep-alives for these leases on one stream, and returns the responses.
async fn keep_alive(member: &Member, ids: Vec<i64>) -> Vec<pb::LeaseKeepAliveResponse> {
    let requests: Vec<_> = ids.into_iter().map(|id| pb::LeaseKeepAliveRequest { id }).collect();
    let stream = member.lease().lease_keep_alive(tokio_stream::iter(requests)).await;
    let mut stream = stream.unwrap().into_inner();
    let mut answers = Vec::new();
    while let Some(answer) = stream.message().await.unwrap() {
        answers.push(answer);
    }
    answers
}

/// Puts a key with a lease of the minimum time to live. On a busy machine the lease may expire before the
/// put; then it retries with another one. Returns the lease, the revision and the time of the grant.
async fn put_briefly(member: &Member, key: &str) -> (i64, i64, Instant) {
    eventually("a put before its lease expires", async || {
        let asked = Instant::now();
        let lease = member.grant(0, 2).await.id;
        let answer = member.kv().put(leased(key, lease)).await.ok()?.into_inner();
        Some((lease, revision(answer.header.as_ref()), asked))
    })
    .await
}

async fn keys_of(member: &Member, id: i64) -> Vec<String> {
    let keys = time_to_live(member, id).await.keys;
    keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect::<Vec<_>>().sorted()
}

each_target! {
    everywhere + proxy;

    /// A lease has the requested ID and time to live, and a grant creates no revision.
    async fn a_lease_has_the_requested_id_and_ttl(member) {
        let asked = Instant::now();
        let granted = member.grant(77, 100).await;
        assert_eq!((granted.id, granted.ttl, &*granted.error), (77, 100, ""));
        assert_eq!(revision(granted.header.as_ref()), 1);
        let found = time_to_live(&member, 77).await;
        assert_eq!((found.id, found.granted_ttl), (77, 100));
        let passed = i64::try_from(asked.elapsed().as_secs()).unwrap() + 1;
        assert!((100 - passed..=100).contains(&found.ttl), "{found:?} after {passed} seconds at most");
    }

    /// Without an ID the server chooses a unique positive one.
    async fn the_server_chooses_missing_ids(member) {
        let first = member.grant(0, 100).await.id;
        let second = member.grant(0, 100).await.id;
        assert!(first > 0 && second > 0 && first != second, "{first:x} {second:x}");
    }

    /// The minimum time to live is two seconds, whatever was requested. IDs may be negative.
    async fn the_minimum_ttl_is_two_seconds(member) {
        for (id, ttl) in [(1, 1), (2, 0), (-3, -5)] {
            let granted = member.grant(id, ttl).await;
            assert_eq!((granted.id, granted.ttl), (id, 2));
        }
        assert_eq!(member.grant(4, 3).await.ttl, 3);
    }

    /// A grant with an existing ID or an excessive time to live is rejected.
    async fn invalid_grants_are_rejected(member) {
        let grant = async |id, ttl| member.lease().lease_grant(pb::LeaseGrantRequest { id, ttl }).await;
        grant(1, 100).await.unwrap();
        refused(grant(1, 100).await, Code::FailedPrecondition, "etcdserver: lease already exists");
        refused(grant(2, 9_000_000_001).await, Code::OutOfRange, "etcdserver: too large lease TTL");
        assert_eq!(grant(3, 9_000_000_000).await.unwrap().into_inner().ttl, 9_000_000_000);
    }

    /// Revoking a lease deletes all its keys in one revision.
    async fn revoking_deletes_the_keys_in_one_revision(member) {
        member.grant(5, 100).await;
        for key in ["c", "a", "b"] {
            member.put_with(leased(key, 5)).await;
        }
        member.put("d", "stays").await;
        assert_eq!(keys_of(&member, 5).await, ["a", "b", "c"]);
        let answer = revoke(&member, 5).await.unwrap().into_inner();
        assert_eq!(revision(answer.header.as_ref()), 6);
        assert_eq!(e2e::keys(&member.range(e2e::range("a", "z")).await.kvs), ["d"]);
        assert_eq!(member.revision().await, 6);
    }

    /// Revoking a lease without keys creates no revision. Revoking an unknown lease is an error.
    async fn revoking_a_lease_without_keys_creates_no_revision(member) {
        member.grant(5, 100).await;
        let answer = revoke(&member, 5).await.unwrap().into_inner();
        assert_eq!(revision(answer.header.as_ref()), 1);
        refused(revoke(&member, 5).await, Code::NotFound, NOT_FOUND);
    }

    /// A key is attached to the lease of its last put, if that had one.
    async fn a_key_belongs_to_the_lease_of_its_last_put(member) {
        member.grant(1, 100).await;
        member.grant(2, 100).await;
        member.put_with(leased("a", 1)).await;
        assert_eq!(member.get("a").await.unwrap().lease, 1);
        member.put_with(leased("a", 2)).await;
        assert_eq!((keys_of(&member, 1).await, keys_of(&member, 2).await), (vec![], vec!["a".to_owned()]));
        revoke(&member, 1).await.unwrap();
        assert!(member.get("a").await.is_some());
        member.put("a", "free").await;
        revoke(&member, 2).await.unwrap();
        assert_eq!(&member.get("a").await.unwrap().value[..], b"free");
    }

    /// Deleting a key detaches it from its lease, also if it is created again.
    async fn a_deleted_key_leaves_its_lease(member) {
        member.grant(1, 100).await;
        member.put_with(leased("a", 1)).await;
        member.delete("a").await;
        assert_eq!(keys_of(&member, 1).await, [""; 0]);
        member.put("a", "again").await;
        revoke(&member, 1).await.unwrap();
        assert!(member.get("a").await.is_some());
    }

    /// An unknown lease has a time to live of -1, and a keep-alive returns 0; neither is an error.
    async fn an_unknown_lease_has_no_time_to_live(member) {
        let found = time_to_live(&member, 99).await;
        assert_eq!((found.id, found.ttl, found.granted_ttl, found.keys.len()), (99, -1, 0, 0));
        member.grant(1, 50).await;
        let answers = keep_alive(&member, vec![99, 1, 98]).await;
        let told: Vec<_> = answers.iter().map(|answer| (answer.id, answer.ttl)).collect();
        assert_eq!(told, [(99, 0), (1, 50), (98, 0)]);
    }

    /// Every keep-alive gets a response, in order, even if many are sent at once.
    async fn keep_alives_are_answered_in_order(member) {
        for id in 1..=20 {
            member.grant(id, 60).await;
        }
        let ids: Vec<i64> = (0..2000).map(|number| number % 20 + 1).collect();
        let answered: Vec<i64> = keep_alive(&member, ids.clone()).await.iter().map(|answer| answer.id).collect();
        assert_eq!(answered, ids);
        assert_eq!(member.revision().await, 1);
    }

    /// All leases are listed.
    async fn leases_are_listed(member) {
        assert_eq!(list(&member).await, [0; 0]);
        for id in [3, 1, 2] {
            member.grant(id, 100 * id).await;
        }
        assert_eq!(list(&member).await, [1, 2, 3], "sorted by remaining time");
        revoke(&member, 2).await.unwrap();
        assert_eq!(list(&member).await, [1, 3]);
    }

    /// A lease that is not renewed expires after its time to live, not earlier, and its keys are deleted.
    async fn a_lease_expires_after_its_ttl(member) {
        let (lease, put, asked) = put_briefly(&member, "a").await;
        let since = pb::WatchCreateRequest { key: "a".into(), start_revision: put + 1, ..Default::default() };
        let (mut watcher, _) = Watcher::open(&member, since).await;
        let event = watcher.events(1).await.remove(0);
        assert_eq!(event.r#type, 1);
        assert!(asked.elapsed() >= TTL, "after {:?}", asked.elapsed());
        assert_eq!(member.get("a").await, None);
        eventually("the lease to be gone", async || (list(&member).await.is_empty()).then_some(())).await;
        refused(revoke(&member, lease).await, Code::NotFound, NOT_FOUND);
    }

    /// A renewed lease does not expire before its time to live has passed since the last renewal.
    async fn a_renewed_lease_does_not_expire(member) {
        eventually("a lease that outlives another", async || {
            let (lease, _, mut renewed) = put_briefly(&member, "kept").await;
            put_briefly(&member, "left").await;
            eventually("the end of the other", async || {
                let asked = Instant::now();
                if keep_alive(&member, vec![lease]).await[0].ttl == 2 {
                    renewed = asked;
                }
                member.get("left").await.is_none().then_some(())
            })
            .await;
            let lives = member.get("kept").await.is_some();
            assert!(lives || renewed.elapsed() >= TTL, "it ended after {:?}", renewed.elapsed());
            // On a busy machine a renewal may be too late, but not every time.
            lives.then_some(())
        })
        .await;
    }

    /// A keep-alive of a revoked lease never succeeds (etcd #20615).
    async fn a_revoked_lease_cannot_be_kept_alive(member) {
        for id in 1..=50 {
            member.grant(id, 100).await;
            revoke(&member, id).await.unwrap();
            assert_eq!(keep_alive(&member, vec![id]).await[0].ttl, 0);
        }
    }

    /// Leases and their keys survive a restart.
    async fn leases_survive_a_restart(member) {
        let mut member = member;
        member.grant(1, 1000).await;
        member.put_with(leased("a", 1)).await;
        member.stop("TERM").await;
        member.launch().await;
        assert_eq!(keys_of(&member, 1).await, ["a"]);
        assert_eq!(time_to_live(&member, 1).await.granted_ttl, 1000);
        revoke(&member, 1).await.unwrap();
        assert_eq!(member.get("a").await, None);
    }
}

async fn list(member: &Member) -> Vec<i64> {
    let leases = member.lease().lease_leases(pb::LeaseLeasesRequest {}).await.unwrap().into_inner().leases;
    leases.iter().map(|lease| lease.id).collect()
}
