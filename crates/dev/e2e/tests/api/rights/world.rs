//! A member on which root writes a history, and the user Ann makes attempts.

use api::authpb::Permission;
use api::etcdserverpb as pb;
use api::mvccpb::KeyValue;
use api::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest};
use api::v3lockpb::{LockRequest, UnlockRequest};
use bytes::Bytes;
use e2e::{Member, Session, Watcher, range};
use tokio_stream::StreamExt as _;
use tonic::{Code, Status};

use etcd_rs_e2e as e2e;

use super::attempts::Attempt;
use super::model::{KEYS, Rights};

/// All leases. Two of them have keys.
pub(crate) const LEASES: [i64; 3] = [101, 102, 103];

/// Everything that the user sees of an attempt, as text, or the error.
pub(crate) type Outcome = Result<String, (Code, String)>;

pub(crate) struct World {
    /// Keeps the member running.
    _member: Member,
    pub(crate) root: Session,
    pub(crate) ann: Session,
    /// Part of the values that Ann must not read, so that they differ between the worlds.
    name: &'static str,
}

impl World {
    /// Sets up a new member.
    pub(crate) async fn begin(member: Member, name: &'static str) -> Self {
        let anonymous = Session::anonymous(&member);
        anonymous.add_user("ann", "ann's own").await;
        anonymous.enable("root's own").await;
        let root = Session::login(&member, "root", "root's own").await;
        let ann = Session::login(&member, "ann", "ann's own").await;
        root.add_role("anns").await;
        root.grant_role("ann", "anns").await;
        Self { _member: member, root, ann, name }
    }

    /// Replaces Ann's permissions.
    pub(crate) async fn permit(&self, rights: &Rights) {
        self.root.delete_role("anns").await;
        self.root.add_role("anns").await;
        self.root.grant_role("ann", "anns").await;
        for permission in &rights.permissions {
            self.root.permit("anns", Permission::clone(permission)).await;
        }
    }

    /// Writes all keys again. Keys that Ann can neither read nor write exist in this world only if
    /// `strangers` says so. Values that she must not read always differ. Both worlds have the same number of
    /// revisions. All revisions from the returned one on belong to this round.
    pub(crate) async fn write_history(&self, rights: &Rights, strangers: impl Fn(usize) -> bool) -> i64 {
        for id in LEASES {
            // The lease may not exist.
            drop(self.root.lease().lease_revoke(pb::LeaseRevokeRequest { id }).await);
            self.root.lease().lease_grant(pb::LeaseGrantRequest { id, ttl: 3600 }).await.expect("grant");
        }
        // Delete all keys first, so that no differences from earlier permissions remain.
        self.put_all(rights, false).await;
        self.root.kv().delete_range(e2e::delete("\0", "\0")).await.expect("delete");
        // A key with a lease, for which Ann may or may not have permission.
        let held = pb::PutRequest { lease: LEASES[2], ..e2e::put("e2", "held") };
        self.root.kv().put(held).await.expect("put");
        let since = self.revision().await;
        self.put_all(rights, true).await;
        for (number, key) in KEYS.iter().enumerate() {
            let stranger = !rights.reads(key.as_bytes()) && !rights.writes(key.as_bytes());
            if stranger && strangers(number) {
                self.root.kv().delete_range(e2e::delete(key, "")).await.expect("delete");
            } else if stranger {
                self.root.kv().put(e2e::put(key, "one revision more")).await.expect("put");
            }
        }
        since
    }

    /// Puts each key once. Values that Ann can read are the same in both worlds.
    pub(crate) async fn put_all(&self, rights: &Rights, with_leases: bool) {
        for (number, key) in KEYS.iter().enumerate() {
            let reads = rights.reads(key.as_bytes());
            let value =
                if reads { format!("value {number}") } else { format!("{}: secret {number}", self.name) };
            let stranger = !reads && !rights.writes(key.as_bytes());
            let lease = match number {
                1 | 6 if with_leases && !stranger => LEASES[0],
                4 if with_leases && !stranger => LEASES[1],
                _ => 0,
            };
            let put = pb::PutRequest { lease, ..e2e::put(key, &value) };
            self.root.kv().put(put).await.expect("put");
        }
    }

    /// All keys.
    pub(crate) async fn all(&self) -> Vec<KeyValue> {
        self.root.kv().range(range("\0", "\0")).await.expect("range").into_inner().kvs
    }

    pub(crate) async fn revision(&self) -> i64 {
        let answer = self.root.kv().range(e2e::get("none")).await.expect("range").into_inner();
        e2e::revision(answer.header.as_ref())
    }

    /// Makes an attempt as Ann.
    pub(crate) async fn attempt(&self, attempt: &Attempt) -> Outcome {
        let who = &self.ann;
        match attempt.clone() {
            Attempt::Range(request) => told(who.kv().range(request).await),
            Attempt::Put(request) => told(who.kv().put(request).await),
            Attempt::Delete(request) => told(who.kv().delete_range(request).await),
            Attempt::Txn(request) => told(who.kv().txn(request).await),
            Attempt::Revoke(id) => told(who.lease().lease_revoke(pb::LeaseRevokeRequest { id }).await),
            Attempt::KeepAlive(id) => keep_alive(who, id).await,
            Attempt::TimeToLive { id, keys } => {
                let request = pb::LeaseTimeToLiveRequest { id, keys };
                let mut answer = who.lease().lease_time_to_live(request).await;
                if let Ok(answer) = &mut answer {
                    // etcd returns them in random order.
                    answer.get_mut().keys.sort();
                }
                told(answer)
            }
            Attempt::Leases => told(who.lease().lease_leases(pb::LeaseLeasesRequest {}).await),
            Attempt::Watch(create) => watch(who, create).await,
            Attempt::Stream(request) => stream(who, request).await,
            Attempt::Lock { name, lease } => {
                let request = LockRequest { name: name.into(), lease };
                let answer = who.locks().lock(request).await;
                self.take_away(answer.as_ref().ok().map(|locked| &locked.get_ref().key)).await;
                told(answer.map_err(plain))
            }
            Attempt::Campaign { name, lease } => {
                let request = CampaignRequest { name: name.into(), lease, value: "ann's".into() };
                let answer = who.election().campaign(request).await;
                let leader = answer.as_ref().ok().and_then(|elected| elected.get_ref().leader.as_ref());
                self.take_away(leader.map(|leader| &leader.key)).await;
                told(answer.map_err(plain))
            }
            Attempt::Leader(name) => {
                told(who.election().leader(LeaderRequest { name: name.into() }).await.map_err(plain))
            }
            Attempt::Unlock(key) => {
                told(who.locks().unlock(UnlockRequest { key: key.into() }).await.map_err(plain))
            }
            Attempt::Proclaim(key) => {
                let request = ProclaimRequest { leader: Some(former(key)), value: "ann's".into() };
                told(who.election().proclaim(request).await.map_err(plain))
            }
            Attempt::Resign(key) => {
                let request = ResignRequest { leader: Some(former(key)) };
                told(who.election().resign(request).await.map_err(plain))
            }
        }
    }

    async fn take_away(&self, key: Option<&Bytes>) {
        if let Some(key) = key {
            let request = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
            self.root.kv().delete_range(request).await.expect("delete");
        }
    }
}

/// The key of a former leader, so that the request has no effect. Without a lease, the server would grant
/// one.
fn former(key: &str) -> LeaderKey {
    LeaderKey { name: "".into(), key: key.to_owned().into(), rev: 1, lease: LEASES[0] }
}

/// The lock and election services return the same code for all errors.
fn plain(status: Status) -> Status {
    if status.message() == super::DENIED {
        assert_eq!(status.code(), Code::Unknown);
        return Status::permission_denied(super::DENIED);
    }
    status
}

/// The concatenated parts of a stream.
async fn stream(who: &Session, request: pb::RangeRequest) -> Outcome {
    let mut pieces = who.kv().range_stream(request).await.map_err(refusal)?.into_inner();
    let mut all = String::new();
    while let Some(piece) = pieces.next().await {
        all.push_str(&told(Ok(tonic::Response::new(piece.map_err(refusal)?)))?);
    }
    Ok(all)
}

async fn keep_alive(who: &Session, id: i64) -> Outcome {
    let requests = tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]);
    let answers = who.lease().lease_keep_alive(requests).await.map_err(refusal)?;
    let answer = answers.into_inner().next().await.expect("an answer or an error").map_err(refusal)?;
    told(Ok(tonic::Response::new(answer)))
}

/// Only checks whether the watch is created; its events are tested separately.
async fn watch(who: &Session, create: pb::WatchCreateRequest) -> Outcome {
    let (_watcher, created) = Watcher::open_by(who, create).await;
    assert!(created.created);
    let reason = "rpc error: code = PermissionDenied desc = ";
    match created.cancel_reason.strip_prefix(reason) {
        Some(text) if created.canceled => Err((Code::PermissionDenied, text.to_owned())),
        _ => {
            assert!(!created.canceled, "{created:?}");
            Ok("created".to_owned())
        }
    }
}

/// A response as text, without values that differ between members or change with time.
fn told<T: std::fmt::Debug>(answer: Result<tonic::Response<T>, Status>) -> Outcome {
    let text = format!("{:?}", answer.map_err(refusal)?.into_inner());
    let mut out = String::new();
    let mut rest = text.as_str();
    for field in ["cluster_id: ", "member_id: ", "raft_term: ", "leader_id: "] {
        if let Some((before, behind)) = rest.split_once(field) {
            out.push_str(before);
            rest = behind.trim_start_matches(|c: char| c.is_ascii_digit());
        }
    }
    out.push_str(rest);
    if let Some((before, behind)) = out.clone().split_once(" ttl: ") {
        out = format!("{before}{}", behind.trim_start_matches(|c: char| c.is_ascii_digit()));
    }
    Ok(out)
}

fn refusal(status: Status) -> (Code, String) {
    (status.code(), status.message().to_owned())
}
