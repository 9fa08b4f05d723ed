//! Random histories for migrations, and the state that clients see of them.

use api::authpb::permission::Type;
use api::authpb::{Permission, UserAddOptions};
use api::etcdserverpb as pb;
use api::etcdserverpb::alarm_request::AlarmAction;
use e2e::random::{Operation, Source};
use e2e::{Member, Session, put, range};

use crate::e2e;

/// The number of requests in a history.
const REQUESTS: usize = 150;

/// The member ID of the alarm. No such member exists, so no member disarms it.
const ALARMED: u64 = 7;

/// A session with all permissions, whether authentication is enabled or not.
pub(crate) async fn admin(member: &Member) -> Session {
    match member.authenticate("root", "root").await {
        Ok(token) => Session::with_token(member, &token),
        Err(_) => Session::anonymous(member),
    }
}

pub(crate) async fn revision(session: &Session) -> i64 {
    session.kv().range(range("x", "")).await.unwrap().into_inner().header.unwrap().revision
}

/// Changes keys and leases at random. Some requests fail, which is part of the test.
pub(crate) async fn write(session: &Session, source: &mut Source) {
    for _ in 0..REQUESTS {
        match source.operation(revision(session).await) {
            Operation::Put(request) => drop(session.kv().put(request).await),
            Operation::Delete(request) => drop(session.kv().delete_range(request).await),
            Operation::Txn(request) => drop(session.kv().txn(request).await),
            Operation::Grant(request) => drop(session.lease().lease_grant(request).await),
            Operation::Revoke(request) => drop(session.lease().lease_revoke(request).await),
            Operation::Range(_) | Operation::TimeToLive(_) | Operation::HashKv => {}
            Operation::Compact { .. } => {
                // etcd before 3.4.34 loses a delete exactly at the compacted revision, which changes its
                // hash. So compact at a put.
                session.kv().put(put("compacted here", "")).await.unwrap();
                let revision = revision(session).await;
                session.kv().put(put("after that", "")).await.unwrap();
                session.kv().compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
            }
        }
    }
    // A key that exists in every history.
    session.kv().put(put("the last", "one")).await.unwrap();
}

/// Like [`write`], with users, roles and an alarm, which is raised at the end.
pub(crate) async fn write_with_users(session: &Session, source: &mut Source) {
    alarm(session, AlarmAction::Deactivate).await;
    for _ in 0..8 {
        change_users(session, source).await;
        write_some(session, source).await;
    }
    write(session, source).await;
    alarm(session, AlarmAction::Activate).await;
}

async fn write_some(session: &Session, source: &mut Source) {
    for n in 0..source.below(4) {
        let request = put(&format!("k{n}"), "between");
        session.kv().put(request).await.unwrap();
    }
}

async fn alarm(session: &Session, action: AlarmAction) {
    let alarm = pb::AlarmType::Nospace.into();
    let request = pb::AlarmRequest { action: action.into(), member_id: ALARMED, alarm };
    session.maintenance().alarm(request).await.unwrap();
}

/// Some random changes of four users and four roles. Some requests fail, which is part of the test.
async fn change_users(session: &Session, source: &mut Source) {
    let mut auth = session.auth();
    for _ in 0..12 {
        let user = format!("u{}", source.below(4));
        let role = format!("r{}", source.below(4));
        let key = format!("k{}", source.below(5));
        let range_end = if source.below(2) == 0 { String::new() } else { "z".to_owned() };
        match source.below(12) {
            0..3 => {
                // Passwords are not tested here, and hashing them is slow.
                let options = Some(UserAddOptions { no_password: true });
                let request = pb::AuthUserAddRequest { name: user, options, ..Default::default() };
                drop(auth.user_add(request).await);
            }
            3 => drop(auth.user_delete(pb::AuthUserDeleteRequest { name: user }).await),
            4..6 => drop(auth.role_add(pb::AuthRoleAddRequest { name: role }).await),
            6 => drop(auth.role_delete(pb::AuthRoleDeleteRequest { role }).await),
            7..9 => drop(auth.user_grant_role(pb::AuthUserGrantRoleRequest { user, role }).await),
            9 => {
                let request = pb::AuthUserRevokeRoleRequest { name: user, role };
                drop(auth.user_revoke_role(request).await);
            }
            10 => {
                let types = [Type::Read, Type::Write, Type::Readwrite];
                let perm_type = types[usize::try_from(source.below(3)).unwrap()];
                let key = key.into();
                let range_end = range_end.into();
                let perm = Some(Permission { perm_type: perm_type.into(), key, range_end });
                drop(
                    auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: role, perm }).await,
                );
            }
            _ => {
                let key = key.into();
                let range_end = range_end.into();
                let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
                drop(auth.role_revoke_permission(request).await);
            }
        }
    }
}

/// Everything that clients can read: keys at some revisions, hashes, leases, users, roles and alarms.
pub(crate) async fn seen(session: &Session) -> Vec<String> {
    let revision = revision(session).await;
    let mut seen = vec![format!("revision {revision}")];
    for asked in (revision - 60).max(1)..=revision {
        let mut request = range("\0", "\0");
        request.revision = asked;
        let keys = session.kv().range(request).await.map(|answer| answer.into_inner().kvs);
        seen.push(format!("{asked}: {:?}", keys.map_err(|status| status.message().to_owned())));
    }
    let compacted = hash(session, 0).await.unwrap().1;
    seen.push(format!("compacted {compacted}"));
    // For the compacted revision itself, a member returns a cached hash from the compaction, which may
    // differ.
    for asked in ((revision - 20).max(compacted + 1)..=revision).chain([0]) {
        seen.push(format!("hash at {asked}: {:?}", hash(session, asked).await));
    }
    let leases = session.lease().lease_leases(pb::LeaseLeasesRequest {}).await.unwrap().into_inner().leases;
    let mut ids: Vec<i64> = leases.iter().map(|lease| lease.id).collect();
    ids.sort_unstable();
    for id in ids {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let mut lease = session.lease().lease_time_to_live(request).await.unwrap().into_inner();
        lease.keys.sort();
        seen.push(format!("lease {id}: {} s, {:?}", lease.granted_ttl, lease.keys));
    }
    seen.extend(seen_users(session).await);
    let alarms = session.maintenance().alarm(pb::AlarmRequest::default()).await.unwrap().into_inner().alarms;
    seen.push(format!("alarms {alarms:?}"));
    seen
}

async fn seen_users(session: &Session) -> Vec<String> {
    let mut auth = session.auth();
    let mut seen = Vec::new();
    for name in auth.user_list(pb::AuthUserListRequest {}).await.unwrap().into_inner().users {
        let request = pb::AuthUserGetRequest { name: name.clone() };
        let roles = auth.user_get(request).await.unwrap().into_inner().roles;
        seen.push(format!("user {name}: {roles:?}"));
    }
    // etcd 3.4 does not return the permissions of the role root.
    let roles = auth.role_list(pb::AuthRoleListRequest {}).await.unwrap().into_inner().roles;
    for role in roles.into_iter().filter(|role| role != "root") {
        let request = pb::AuthRoleGetRequest { role: role.clone() };
        let permissions = auth.role_get(request).await.unwrap().into_inner().perm;
        seen.push(format!("role {role}: {permissions:?}"));
    }
    seen
}

pub(crate) async fn hash(session: &Session, revision: i64) -> Result<(u32, i64), String> {
    let answer = session.maintenance().hash_kv(pb::HashKvRequest { revision }).await;
    let answer = answer.map_err(|status| status.message().to_owned())?.into_inner();
    Ok((answer.hash, answer.compact_revision))
}
