//! Converts the entries of etcd's raft log to requests of this server.
//!
//! An entry contains an `InternalRaftRequest`, in which one field is set. Puts, deletes and transactions are
//! passed on as the client's bytes. Reads are ignored, and so are requests that only concern the old cluster,
//! such as its version and downgrades. Up to version 3.5, etcd also logs requests to the v2 store. They name
//! members, and [`StoreChange`] has the others.
//!
//! References: etcd, `api/etcdserverpb/raft_internal.proto` and `server/etcdserver/apply/apply.go`.

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;

use api::etcdserverpb as pb;
use api::internal::auth_change::Change;
use api::internal::request::Command;
use api::internal::{AuthChange, Batch, Request};
use auth::Passwords;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::Message;
use serde::Deserialize;
use wal::{Entry, EntryKind};

use crate::MemberRecord;
use crate::error::{Error, Result};

/// The effect of an entry.
#[derive(Debug)]
pub(crate) enum Meaning {
    /// The entry has no effect here.
    Nothing,
    /// The entry changes the state.
    Request(Box<Request>),
    /// The entry changes the membership.
    Members(MemberChange),
}

/// What an entry changes in the v2 store of etcd up to 3.5.
#[derive(Debug)]
pub(crate) enum StoreChange {
    /// An encoded `etcdserverpb.Request`.
    Request(Bytes),
    Member(MemberChange),
    /// The version of the cluster is set.
    Version,
    Nothing,
}

/// A change of the membership.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MemberChange {
    Add(MemberRecord),
    Promote(u64),
    Remove(u64),
    Update { id: u64, peer_urls: Vec<String> },
    Publish { id: u64, name: String, client_urls: Vec<String> },
}

/// `InternalRaftRequest`.
#[derive(Clone, PartialEq, Message)]
struct Raft {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, optional, tag = "2")]
    v2: Option<V2>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    range: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "4")]
    put: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "5")]
    delete_range: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    txn: Option<Bytes>,
    #[prost(message, optional, tag = "7")]
    compaction: Option<pb::CompactionRequest>,
    #[prost(message, optional, tag = "8")]
    lease_grant: Option<pb::LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    lease_revoke: Option<pb::LeaseRevokeRequest>,
    #[prost(message, optional, tag = "10")]
    alarm: Option<pb::AlarmRequest>,
    #[prost(message, optional, tag = "11")]
    lease_checkpoint: Option<pb::LeaseCheckpointRequest>,
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
    #[prost(message, optional, tag = "1000")]
    auth_enable: Option<pb::AuthEnableRequest>,
    #[prost(message, optional, tag = "1011")]
    auth_disable: Option<pb::AuthDisableRequest>,
    #[prost(bytes = "bytes", optional, tag = "1012")]
    authenticate: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "1013")]
    auth_status: Option<Bytes>,
    #[prost(message, optional, tag = "1100")]
    user_add: Option<pb::AuthUserAddRequest>,
    #[prost(message, optional, tag = "1101")]
    user_delete: Option<pb::AuthUserDeleteRequest>,
    #[prost(bytes = "bytes", optional, tag = "1102")]
    user_get: Option<Bytes>,
    #[prost(message, optional, tag = "1103")]
    user_change_password: Option<pb::AuthUserChangePasswordRequest>,
    #[prost(message, optional, tag = "1104")]
    user_grant_role: Option<pb::AuthUserGrantRoleRequest>,
    #[prost(message, optional, tag = "1105")]
    user_revoke_role: Option<pb::AuthUserRevokeRoleRequest>,
    #[prost(bytes = "bytes", optional, tag = "1106")]
    user_list: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "1107")]
    role_list: Option<Bytes>,
    #[prost(message, optional, tag = "1200")]
    role_add: Option<pb::AuthRoleAddRequest>,
    #[prost(message, optional, tag = "1201")]
    role_delete: Option<pb::AuthRoleDeleteRequest>,
    #[prost(bytes = "bytes", optional, tag = "1202")]
    role_get: Option<Bytes>,
    #[prost(message, optional, tag = "1203")]
    role_grant_permission: Option<pb::AuthRoleGrantPermissionRequest>,
    #[prost(message, optional, tag = "1204")]
    role_revoke_permission: Option<pb::AuthRoleRevokePermissionRequest>,
    #[prost(bytes = "bytes", optional, tag = "1300")]
    cluster_version_set: Option<Bytes>,
    #[prost(message, optional, tag = "1301")]
    member_attr_set: Option<MemberAttrSet>,
    #[prost(bytes = "bytes", optional, tag = "1302")]
    downgrade_info_set: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "9900")]
    downgrade_version_test: Option<Bytes>,
}

/// `InternalRaftRequest`, with its request to the v2 store as it is encoded.
#[derive(Clone, PartialEq, Message)]
struct Wrapped {
    #[prost(bytes = "bytes", optional, tag = "2")]
    v2: Option<Bytes>,
}

/// The user who made a request.
#[derive(Clone, PartialEq, Message)]
struct RequestHeader {
    #[prost(string, tag = "2")]
    username: String,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

/// A request to the v2 store.
#[derive(Clone, PartialEq, Message)]
struct V2 {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(string, tag = "3")]
    path: String,
    #[prost(string, tag = "4")]
    value: String,
}

/// `membershippb.ClusterMemberAttrSetRequest`.
#[derive(Clone, PartialEq, Message)]
struct MemberAttrSet {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, optional, tag = "2")]
    attributes: Option<PublishedAttributes>,
}

#[derive(Clone, PartialEq, Message)]
struct PublishedAttributes {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, repeated, tag = "2")]
    client_urls: Vec<String>,
}

/// `raftpb.ConfChange`.
#[derive(Clone, PartialEq, Message)]
struct ConfChange {
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    node_id: u64,
    #[prost(bytes = "bytes", tag = "4")]
    context: Bytes,
}

/// The context of an added member: its record, or the flag that an existing learner is promoted.
#[derive(Deserialize)]
struct Added {
    #[serde(flatten)]
    member: MemberRecord,
    #[serde(rename = "isPromote", default)]
    is_promote: bool,
}

/// The attributes of a member in the v2 store.
#[derive(Deserialize)]
struct V2Attributes {
    #[serde(default)]
    name: String,
    #[serde(rename = "clientURLs", default)]
    client_urls: Option<Vec<String>>,
}

/// Parses an entry.
///
/// # Errors
/// The entry is invalid or of an unknown type.
pub(crate) fn read(entry: &Entry) -> Result<Meaning> {
    let bad = |what: String| Error::DataDir(format!("entry {} of the log {what}", entry.index));
    match EntryKind::try_from(entry.kind) {
        Ok(EntryKind::Normal) if entry.data.is_empty() => Ok(Meaning::Nothing),
        Ok(EntryKind::Normal) => request(entry.data.clone()).map_err(bad),
        Ok(EntryKind::ConfChange) => conf_change(entry.data.clone()).map(Meaning::Members).map_err(bad),
        Ok(EntryKind::ConfChangeV2) | Err(_) => Err(bad(format!("has the unknown type {}", entry.kind))),
    }
}

impl StoreChange {
    /// # Errors
    /// As [`read`].
    pub(crate) fn of(entry: &Entry) -> Result<Self> {
        if entry.kind == i32::from(EntryKind::Normal) && !entry.data.is_empty() {
            match Raft::decode(entry.data.clone()) {
                // Any other request is one to the v2 store.
                Err(_) => return Ok(Self::Request(entry.data.clone())),
                Ok(raft) if raft.v2.is_some() => {
                    let wrapped = Wrapped::decode(entry.data.clone()).unwrap_or_default();
                    return Ok(wrapped.v2.map_or(Self::Nothing, Self::Request));
                }
                Ok(raft) if raft.cluster_version_set.is_some() => return Ok(Self::Version),
                Ok(raft) if raft.member_attr_set.is_none() => return Ok(Self::Nothing),
                Ok(_) => {}
            }
        }
        Ok(match read(entry)? {
            Meaning::Members(change) => Self::Member(change),
            Meaning::Request(_) | Meaning::Nothing => Self::Nothing,
        })
    }
}

fn request(data: Bytes) -> std::result::Result<Meaning, String> {
    let raft = match Raft::decode(data.clone()) {
        Ok(raft) => raft,
        // This is a request to the v2 store, whose fields have other types.
        Err(error) => {
            let v2 = V2::decode(data).map_err(|_| format!("does not decode: {error}"))?;
            return Ok(of_v2(&v2));
        }
    };
    if let Some(v2) = &raft.v2 {
        return Ok(of_v2(v2));
    }
    if let Some(MemberAttrSet { id, attributes }) = raft.member_attr_set {
        let PublishedAttributes { name, client_urls } = attributes.unwrap_or_default();
        return Ok(Meaning::Members(MemberChange::Publish { id, name, client_urls }));
    }
    let RequestHeader { username, auth_revision } = raft.header.clone().unwrap_or_default();
    let id = raft.id;
    match raft.command() {
        Some(Some(command)) => Ok(Meaning::Request(Box::new(Request {
            id,
            username,
            auth_revision,
            term: 0,
            command: Some(command),
        }))),
        Some(None) => Ok(Meaning::Nothing),
        None => Err("contains an unknown request; it may be from a newer etcd".to_owned()),
    }
}

impl Raft {
    /// Returns the command, `Some(None)` if it has no effect here, or `None` if it is unknown.
    fn command(self) -> Option<Option<Command>> {
        let changes = [
            self.auth_enable.map(Change::Enable),
            self.auth_disable.map(Change::Disable),
            self.user_add.map(Change::UserAdd),
            self.user_delete.map(Change::UserDelete),
            self.user_change_password.map(Change::UserChangePassword),
            self.user_grant_role.map(Change::UserGrantRole),
            self.user_revoke_role.map(Change::UserRevokeRole),
            self.role_add.map(Change::RoleAdd),
            self.role_delete.map(Change::RoleDelete),
            self.role_grant_permission.map(Change::RoleGrantPermission),
            self.role_revoke_permission.map(Change::RoleRevokePermission),
        ];
        let change = changes.into_iter().flatten().next();
        let commands = [
            self.put.map(Command::Put),
            self.delete_range.map(Command::DeleteRange),
            self.txn.map(Command::Txn),
            self.compaction.map(Command::Compaction),
            self.lease_grant.map(Command::LeaseGrant),
            self.lease_revoke.map(Command::LeaseRevoke),
            self.lease_checkpoint.map(Command::LeaseCheckpoint),
            self.alarm.map(Command::Alarm),
            change.map(|change| Command::AuthChange(AuthChange { change: Some(change) })),
        ];
        let reads = [
            self.range,
            self.authenticate,
            self.auth_status,
            self.user_get,
            self.user_list,
            self.role_list,
            self.role_get,
            self.cluster_version_set,
            self.downgrade_info_set,
            self.downgrade_version_test,
        ];
        match commands.into_iter().flatten().next() {
            Some(command) => Some(Some(command)),
            None => reads.iter().any(Option::is_some).then_some(None),
        }
    }
}

fn of_v2(request: &V2) -> Meaning {
    let named = request.path.strip_prefix("/0/members/").and_then(|path| path.strip_suffix("/attributes"));
    let id = named.and_then(|id| u64::from_str_radix(id, 16).ok());
    match (id, serde_json::from_str(&request.value)) {
        (Some(id), Ok(V2Attributes { name, client_urls })) if request.method == "PUT" => {
            let client_urls = client_urls.unwrap_or_default();
            Meaning::Members(MemberChange::Publish { id, name, client_urls })
        }
        _ => Meaning::Nothing,
    }
}

fn conf_change(data: Bytes) -> std::result::Result<MemberChange, String> {
    let change = ConfChange::decode(data).map_err(|error| format!("does not decode: {error}"))?;
    let json = |error: serde_json::Error| format!("contains an invalid member record: {error}");
    let id = change.node_id;
    match change.kind {
        // Adds a voter or a learner.
        0 | 3 => {
            let Added { member, is_promote } = serde_json::from_slice(&change.context).map_err(json)?;
            if is_promote {
                return Ok(MemberChange::Promote(id));
            }
            Ok(MemberChange::Add(MemberRecord { id, is_learner: change.kind == 3, ..member }))
        }
        1 => Ok(MemberChange::Remove(id)),
        2 => {
            let member: MemberRecord = serde_json::from_slice(&change.context).map_err(json)?;
            Ok(MemberChange::Update { id, peer_urls: member.peer_urls })
        }
        kind => Err(format!("contains a membership change of the unknown type {kind}")),
    }
}

/// Converts an entry of etcd to one of this server. Up to version 3.4, etcd's log contains plain passwords.
/// They are hashed here; etcd hashes them when it applies the entry.
///
/// # Errors
/// Hashing a password failed.
pub(crate) async fn translate(
    entry: &Entry,
    request: Option<Request>,
    passwords: &Passwords,
) -> Result<state::Entry> {
    let mut requests = Vec::from_iter(request);
    for request in &mut requests {
        if let Some(Command::AuthChange(AuthChange { change: Some(change) })) = &mut request.command {
            match change {
                Change::UserAdd(user) => {
                    let without = user.options.is_some_and(|options| options.no_password);
                    hide(&mut user.password, &mut user.hashed_password, without, passwords).await?;
                }
                Change::UserChangePassword(user) => {
                    hide(&mut user.password, &mut user.hashed_password, false, passwords).await?;
                }
                _ => {}
            }
        }
    }
    let data = Batch { requests, proposer: 0 }.encode_to_vec().into();
    Ok(state::Entry::new(entry.term, entry.index, data))
}

async fn hide(
    password: &mut String,
    hashed: &mut String,
    without: bool,
    passwords: &Passwords,
) -> Result<()> {
    let plain = std::mem::take(password);
    if !without && hashed.is_empty() && !plain.is_empty() {
        *hashed = STANDARD.encode(passwords.hash(&plain).await?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(kind: EntryKind, data: Vec<u8>) -> Entry {
        Entry { kind: kind.into(), term: 2, index: 9, data: data.into() }
    }

    fn normal(raft: &Raft) -> Result<Meaning> {
        read(&entry(EntryKind::Normal, raft.encode_to_vec()))
    }

    #[test]
    fn requests_keep_their_command_and_user() {
        let header = RequestHeader { username: "alice".to_owned(), auth_revision: 7 };
        let put = Some(Bytes::from_static(b"any bytes"));
        let Ok(Meaning::Request(request)) =
            normal(&Raft { id: 5, header: Some(header), put, ..Raft::default() })
        else {
            panic!("the entry is a request");
        };
        assert_eq!((request.id, request.username.as_str(), request.auth_revision), (5, "alice", 7));
        assert_eq!(request.command, Some(Command::Put("any bytes".into())));
    }

    #[test]
    fn entries_without_effect_are_ignored_and_unknown_ones_refused() {
        let some = || Some(Bytes::new());
        for raft in [
            Raft { range: some(), ..Raft::default() },
            Raft { cluster_version_set: some(), ..Raft::default() },
            Raft { authenticate: some(), ..Raft::default() },
        ] {
            assert!(matches!(normal(&raft), Ok(Meaning::Nothing)), "{raft:?}");
        }
        assert!(
            matches!(read(&entry(EntryKind::Normal, vec![])), Ok(Meaning::Nothing)),
            "the first entry of a leader is empty"
        );
        let unknown = normal(&Raft { id: 3, ..Raft::default() }).unwrap_err().to_string();
        assert!(unknown.starts_with("entry 9 of the log contains an unknown request"), "{unknown}");
        assert!(read(&entry(EntryKind::ConfChangeV2, vec![])).is_err());
        assert!(read(&entry(EntryKind::Normal, vec![0xff])).is_err());
    }

    fn changed(kind: EntryKind, data: Vec<u8>) -> MemberChange {
        match read(&entry(kind, data)) {
            Ok(Meaning::Members(change)) => change,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn membership_changes_are_parsed() {
        let check = |kind, context: &str, expected: MemberChange| {
            let change = ConfChange { kind, node_id: 0xab, context: context.to_owned().into() };
            assert_eq!(changed(EntryKind::ConfChange, change.encode_to_vec()), expected);
        };
        let peer_urls = vec!["http://a:1".to_owned()];
        let record = MemberRecord { id: 0xab, peer_urls: peer_urls.clone(), ..MemberRecord::default() };
        let json = r#"{"id":171,"peerURLs":["http://a:1"],"name":"a"}"#;
        check(0, json, MemberChange::Add(MemberRecord { name: "a".to_owned(), ..record.clone() }));
        let json = r#"{"id":171,"peerURLs":["http://a:1"],"isLearner":true,"isPromote":false}"#;
        check(3, json, MemberChange::Add(MemberRecord { is_learner: true, ..record }));
        check(0, r#"{"id":171,"peerURLs":null,"isPromote":true}"#, MemberChange::Promote(0xab));
        check(1, "", MemberChange::Remove(0xab));
        check(2, r#"{"id":171,"peerURLs":["http://a:1"]}"#, MemberChange::Update { id: 0xab, peer_urls });
    }

    #[test]
    fn published_names_are_parsed_in_the_v2_and_v3_format() {
        let expected = MemberChange::Publish {
            id: 0xab,
            name: "a".to_owned(),
            client_urls: vec!["http://a:2".to_owned()],
        };
        let attributes =
            Some(PublishedAttributes { name: "a".to_owned(), client_urls: vec!["http://a:2".to_owned()] });
        let raft = Raft { member_attr_set: Some(MemberAttrSet { id: 0xab, attributes }), ..Raft::default() };
        assert_eq!(changed(EntryKind::Normal, raft.encode_to_vec()), expected);
        // In the format of etcd 3.4. The field `dir` is a number, where a v3 request has a message.
        let v2 = V2 {
            method: "PUT".to_owned(),
            path: "/0/members/ab/attributes".to_owned(),
            value: r#"{"name":"a","clientURLs":["http://a:2"]}"#.to_owned(),
        };
        let raw = [&[8, 1][..], &v2.encode_to_vec(), &[0x28, 0]].concat();
        assert_eq!(changed(EntryKind::Normal, raw), expected);
    }

    #[tokio::test]
    async fn plain_passwords_in_old_logs_are_hashed() {
        let passwords = Passwords::new(4).unwrap();
        let user = pb::AuthUserAddRequest { password: "secret".to_owned(), ..Default::default() };
        let raft = Raft { user_add: Some(user), ..Raft::default() };
        let entry = entry(EntryKind::Normal, raft.encode_to_vec());
        let Ok(Meaning::Request(request)) = read(&entry) else { panic!("the entry is a request") };
        let ours = translate(&entry, Some(*request), &passwords).await.unwrap();
        let batch = Batch::decode(ours.data).unwrap();
        let Some(Command::AuthChange(AuthChange { change: Some(Change::UserAdd(user)) })) =
            &batch.requests[0].command
        else {
            panic!("{batch:?}");
        };
        assert_eq!(user.password, "");
        let hash = STANDARD.decode(&user.hashed_password).unwrap();
        assert!(passwords.verify("u", Some(&hash), "secret").await.unwrap());
    }
}
