//! Authentication in a cluster: all members apply the same permissions and accept the same tokens.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use api::authpb::{Permission, permission::Type};
use api::etcdserverpb as pb;
use futures_util::future::join_all;
use tonic::Code;

use crate::e2e::{Cluster, Member, Session, Shape, delete, eventually, get, put, range};
use crate::faults;
use crate::processes::{catches_up_from_a_snapshot, keep_watches};

const INVALID: &str = "etcdserver: invalid auth token";

/// Adds Ann, who can write `ann/...`, and enables authentication. Status requests then use root's token.
async fn enable(cluster: &mut Cluster) -> Session {
    prepare(&Session::anonymous(&cluster[0])).await;
    let token = cluster[0].authenticate("root", "root's own").await.unwrap();
    cluster.show(&token);
    Session::with_token(&cluster[0], &token)
}

async fn prepare(anonymous: &Session) {
    anonymous.add_user("ann", "ann's own").await;
    anonymous.add_role("anns").await;
    anonymous.grant_role("ann", "anns").await;
    anonymous.permit("anns", anns(Type::Readwrite)).await;
    anonymous.enable("root's own").await;
}

fn anns(kind: Type) -> Permission {
    Permission { perm_type: kind.into(), key: "ann/".into(), range_end: "ann0".into() }
}

/// Waits until a member accepts the token, or rejects it with this error.
async fn told(member: &Member, token: &str, expected: Result<(), &str>) {
    let session = Session::with_token(member, token);
    eventually("the expected response to a token", async || {
        let answer = session.kv().range(get("ann/k")).await;
        let answer = answer.map(drop).map_err(|status| status.message().to_owned());
        (answer == expected.map_err(str::to_owned)).then_some(())
    })
    .await;
}

/// The whole state of a member: the hash of its history, its keys, users and roles.
async fn holds(member: &Member, token: &str, revision: i64) -> (u32, String, String) {
    let session = Session::with_token(member, token);
    let hash = session.maintenance().hash_kv(pb::HashKvRequest { revision }).await.unwrap().into_inner();
    let all = pb::RangeRequest { serializable: true, ..range("\0", "\0") };
    let all = session.kv().range(all).await.unwrap().into_inner();
    let users = session.auth().user_list(pb::AuthUserListRequest {}).await.unwrap().into_inner().users;
    let role = pb::AuthRoleGetRequest { role: "anns".to_owned() };
    let role = session.auth().role_get(role).await.unwrap().into_inner().perm;
    (hash.hash, format!("{:?}", all.kvs), format!("{users:?} {role:?}"))
}

/// Checks that all members have the same state at the revision of root's last write.
async fn alike(cluster: &Cluster, through: &Session) {
    let written = through.kv().put(put("root/last", "")).await.unwrap().into_inner();
    let revision = written.header.unwrap().revision;
    let token = cluster[0].authenticate("root", "root's own").await.unwrap();
    for number in cluster.numbers() {
        // This read is linearizable, so the member has applied everything before it, including the token.
        told(&cluster[number], &token, Ok(())).await;
    }
    let first = holds(&cluster[0], &token, revision).await;
    for number in 1..3 {
        assert_eq!(holds(&cluster[number], &token, revision).await, first, "member {number}");
    }
}

/// A client that puts continuously through one member, and logs in when necessary.
async fn puts(place: Place, done: Arc<AtomicBool>, accepted: Arc<AtomicU64>, refused: Arc<AtomicU64>) {
    let mut session = place.anonymous.clone();
    let key = format!("ann/{}", place.number);
    while !done.load(Ordering::Relaxed) {
        match session.kv().put(put(&key, "x")).await {
            Ok(_) => accepted.fetch_add(1, Ordering::Relaxed),
            Err(status) => {
                if ["etcdserver: user name is empty", INVALID].contains(&status.message()) {
                    let request =
                        pb::AuthenticateRequest { name: "ann".into(), password: "ann's own".into() };
                    if let Ok(answer) = place.anonymous.auth().authenticate(request).await {
                        session = place.anonymous.showing(&answer.into_inner().token);
                    } else {
                        session = place.anonymous.clone();
                    }
                }
                refused.fetch_add(1, Ordering::Relaxed)
            }
        };
    }
}

/// The member and key of such a client.
struct Place {
    number: usize,
    anonymous: Session,
}

faults! {
    both;

    /// etcd #14571: entries that were proposed before authentication was enabled and applied after it were
    /// checked with the old rules on some members. This test enables and disables authentication and changes
    /// permissions while a client writes through each member.
    async fn enabling_authentication_under_load_causes_no_divergence(cluster, Shape::calm()) {
        let anonymous = Session::anonymous(&cluster[0]);
        prepare(&anonymous).await;
        let root = Session::login(&cluster[0], "root", "root's own").await;
        let done = Arc::<AtomicBool>::default();
        let accepted = Arc::<AtomicU64>::default();
        let refused = Arc::<AtomicU64>::default();
        let clients: Vec<_> = (0..3).map(|number| {
            let place = Place { number, anonymous: Session::anonymous(&cluster[number]) };
            tokio::spawn(puts(place, Arc::clone(&done), Arc::clone(&accepted), Arc::clone(&refused)))
        }).collect();
        let goes_on = async |what: &str, count: &AtomicU64| {
            let until = count.load(Ordering::Relaxed) + 20;
            eventually(what, async || (count.load(Ordering::Relaxed) >= until).then_some(())).await;
        };
        let mut root = root;
        for _ in 0..3 {
            goes_on("puts with authentication", &accepted).await;
            root.permit("anns", anns(Type::Read)).await;
            goes_on("refused puts", &refused).await;
            root.permit("anns", anns(Type::Readwrite)).await;
            goes_on("puts with rights again", &accepted).await;
            root.auth().auth_disable(pb::AuthDisableRequest {}).await.unwrap();
            goes_on("puts without authentication", &accepted).await;
            anonymous.auth().auth_enable(pb::AuthEnableRequest {}).await.unwrap();
            root = Session::login(&cluster[0], "root", "root's own").await;
        }
        done.store(true, Ordering::Relaxed);
        for client in join_all(clients).await {
            client.unwrap();
        }
        alike(cluster, &root).await;
    }

    /// A simple token is replicated through the log, so every member accepts it, also after a leader change.
    async fn tokens_survive_a_leader_change(cluster, Shape::calm()) {
        enable(cluster).await;
        let follower = cluster.follower().await;
        let token = cluster[follower].authenticate("ann", "ann's own").await.unwrap();
        for number in cluster.numbers() {
            told(&cluster[number], &token, Ok(())).await;
        }
        let leader = cluster.leader().await;
        cluster[leader].kill();
        cluster.leader_other_than(leader).await;
        for number in cluster.running() {
            told(&cluster[number], &token, Ok(())).await;
        }
        cluster.launch(leader).await;
        let new = cluster[leader].authenticate("ann", "ann's own").await.unwrap();
        for number in cluster.numbers() {
            told(&cluster[number], &new, Ok(())).await;
        }
    }

    /// The token of a deleted user is rejected by every member.
    async fn the_token_of_a_deleted_user_is_rejected_by_all_members(cluster, Shape::calm()) {
        let root = enable(cluster).await;
        let token = cluster[1].authenticate("ann", "ann's own").await.unwrap();
        for number in cluster.numbers() {
            told(&cluster[number], &token, Ok(())).await;
        }
        root.auth().user_delete(pb::AuthUserDeleteRequest { name: "ann".to_owned() }).await.unwrap();
        for number in cluster.numbers() {
            told(&cluster[number], &token, Err(INVALID)).await;
            let status = cluster[number].authenticate("ann", "ann's own").await.unwrap_err();
            assert_eq!(status.code(), Code::InvalidArgument);
        }
    }
}

faults! {
    ours;

    /// A member that installs a snapshot has not seen the entries that invalidated tokens.
    async fn a_snapshot_invalidates_tokens(cluster, Shape { snapshot_count: Some(50), catchup_entries: Some(20), ..Shape::calm() }) {
        enable(cluster).await;
        let away = cluster.follower().await;
        let token = cluster[away].authenticate("ann", "ann's own").await.unwrap();
        told(&cluster[away], &token, Ok(())).await;
        cluster.network().part(3, &[away]);
        let leader = cluster.leader_other_than(away).await;
        let root = Session::login(&cluster[leader], "root", "root's own").await;
        let name = "ann".to_owned();
        let password = "another".to_owned();
        let change = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
        root.auth().user_change_password(change).await.unwrap();
        for number in 0..500 {
            root.kv().put(put("root/k", &number.to_string())).await.unwrap();
        }
        catches_up_from_a_snapshot(cluster, away).await;
        told(&cluster[away], &token, Err(INVALID)).await;
    }

    /// The leader returns the keys of a lease, and may have newer ones than the member that received the
    /// request. The request must still be rejected if the user cannot read one of them.
    async fn keys_of_a_lease_need_read_permission(cluster, Shape::calm()) {
        enable(cluster).await;
        let leader = cluster.leader().await;
        let follower = cluster.follower().await;
        let root = Session::login(&cluster[leader], "root", "root's own").await;
        let ann = Session::login(&cluster[follower], "ann", "ann's own").await;
        root.lease().lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();
        for _ in 0..200 {
            let leased = root.kv().put(pb::PutRequest { lease: 7, ..put("root/secret", "") }).await.map(drop);
            let asked = ann.lease().lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 7, keys: true }).await;
            leased.unwrap();
            let status = asked.expect_err("the user cannot read the key");
            assert_eq!(status.message(), "etcdserver: permission denied");
            root.kv().delete_range(delete("root/secret", "")).await.unwrap();
        }
    }

    /// A snapshot contains users and roles.
    async fn a_snapshot_contains_users_and_roles(cluster, Shape { snapshot_count: Some(50), catchup_entries: Some(20), ..Shape::calm() }) {
        let away = cluster.follower().await;
        cluster[away].kill();
        let other = cluster.running()[0];
        prepare(&Session::anonymous(&cluster[other])).await;
        let token = cluster[other].authenticate("root", "root's own").await.unwrap();
        cluster.show(&token);
        let root = Session::with_token(&cluster[other], &token);
        for number in 0..200 {
            root.kv().put(put("root/k", &number.to_string())).await.unwrap();
        }
        cluster.launch(away).await;
        let new = eventually("a member that knows root", async || {
            cluster[away].authenticate("root", "root's own").await.ok()
        })
        .await;
        told(&cluster[away], &new, Ok(())).await;
        let anonymous = Session::anonymous(&cluster[away]);
        let serializable = pb::RangeRequest { serializable: true, ..get("root/k") };
        let status = anonymous.kv().range(serializable).await.unwrap_err();
        assert_eq!(status.message(), "etcdserver: user name is empty");
        let session = Session::with_token(&cluster[other], &new);
        alike(cluster, &session).await;
    }
}

faults! {
    ours;

    /// Regression: a watch outlived its permission. Here the member gets the new rules and the later put in one snapshot.
    async fn a_snapshot_ends_only_the_watches_that_it_does_not_permit(cluster, Shape { snapshot_count: Some(50), catchup_entries: Some(20), ..Shape::calm() }) {
        let away = cluster.follower().await;
        keep_watches(cluster, away).await;
        enable(cluster).await;
        let watch = async |name: &str| {
            let session = Session::login(&cluster[away], name, &format!("{name}'s own")).await;
            let create = pb::WatchCreateRequest { key: "ann/k".into(), ..Default::default() };
            crate::e2e::Watcher::open_by(&session, create).await.0
        };
        let mut revoked = watch("ann").await;
        let mut kept = watch("root").await;
        cluster.network().part(3, &[away]);
        let leader = cluster.leader_other_than(away).await;
        let root = Session::login(&cluster[leader], "root", "root's own").await;
        root.delete_role("anns").await;
        root.kv().put(put("ann/k", "secret")).await.unwrap();
        for number in 0..300 {
            root.kv().put(put("root/k", &number.to_string())).await.unwrap();
        }
        catches_up_from_a_snapshot(cluster, away).await;
        let canceled = revoked.next().await;
        assert!(canceled.cancel_reason.ends_with("permission denied"), "{canceled:?}");
        kept.events(1).await;
    }
}
