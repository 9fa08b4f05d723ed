//! Commands in the format of the log, `etcdrs.Request`. They are encoded field by field, so that a client's
//! request is copied once and not decoded.

use std::time::Duration;

use api::etcdserverpb;
use api::internal::auth_change::Change;
use api::internal::standby_command::Step;
use api::internal::{self, AuthChange, StandbyCommand};
use auth::Identity;
use bytes::{Bytes, BytesMut};
use prost::encoding::{
    WireType, decode_key, decode_varint, encode_key, encode_varint, encoded_len_varint, key_len,
};

/// A command for the log: the number of its field in `etcdrs.Request`, and its encoded body. For a client's
/// request the body is the client's own encoding.
#[derive(Clone, Debug)]
pub struct Command {
    field: u32,
    body: Bytes,
    /// The only term in which the command may take effect; 0 for any term.
    term: u64,
    /// The user who sent the request, if authentication is enabled.
    identity: Option<Identity>,
    /// The encoded field `author`, or nothing.
    author: Vec<u8>,
    /// Whether the command changes permissions or promotes a standby. It is then the only one in its entry, so that the state machine can
    /// commit the preceding entries first.
    alone: bool,
    /// The name of the command if the member proposes it by itself, not for a client.
    pub own: Option<&'static str>,
    /// The client's deadline by the member's clock, if it has one.
    pub until: Option<Duration>,
    /// The number of the client's connection, or 0. Commands of one connection are proposed in order.
    pub connection: u64,
}

impl Command {
    const fn new(field: u32, body: Bytes) -> Self {
        Self {
            field,
            body,
            term: 0,
            identity: None,
            author: Vec::new(),
            alone: false,
            own: None,
            until: None,
            connection: 0,
        }
    }

    fn encoded(field: u32, request: &impl prost::Message) -> Self {
        Self::new(field, request.encode_to_vec().into())
    }

    /// Restricts the command to a term. It has no effect if there has been a leader change.
    pub fn in_term(self, term: u64) -> Self {
        Self { term, ..self }
    }

    /// Marks a command as the member's own. The limits for clients do not apply to it, and its failure is logged
    /// under this name.
    pub fn own(self, name: &'static str) -> Self {
        Self { own: Some(name), ..self }
    }

    /// Sets the user who sent the request.
    pub fn by(self, identity: Option<Identity>) -> Self {
        Self { identity, ..self }
    }

    /// Adds the author for the audit logs of all members.
    pub fn with_author(self, author: &internal::Author) -> Self {
        let mut field = Vec::with_capacity(prost::encoding::message::encoded_len(5, author));
        prost::encoding::message::encode(5, author, &mut field);
        Self { author: field, ..self }
    }

    /// The part of [`request_len`](Self::request_len) that the author takes.
    pub fn author_len(&self) -> usize {
        self.author.len()
    }

    /// Sets the client's deadline. The command is not proposed after it.
    pub fn until(self, until: Option<Duration>) -> Self {
        Self { until, ..self }
    }

    /// Sets the client's connection.
    pub fn on_connection(self, connection: u64) -> Self {
        Self { connection, ..self }
    }

    /// A put, from an encoded `PutRequest`.
    pub fn put(body: Bytes) -> Self {
        Self::new(10, body)
    }

    /// A delete, from an encoded `DeleteRangeRequest`.
    pub fn delete_range(body: Bytes) -> Self {
        Self::new(11, body)
    }

    /// A transaction, from an encoded `TxnRequest`.
    pub fn txn(body: Bytes) -> Self {
        Self::new(12, body)
    }

    /// Makes a put or a transaction [exempt](crate::compaction_key) from the quotas. Other commands stay as they are.
    pub fn exempt(self) -> Self {
        let field = match self.field {
            10 => 45,
            12 => 46,
            other => other,
        };
        Self { field, ..self }
    }

    /// A change of users or roles, or the assignment of a token.
    pub fn auth_change(change: Change) -> Self {
        let alone = !matches!(change, Change::TokenAssign(_));
        Self { alone, ..Self::encoded(60, &AuthChange { change: Some(change) }) }
    }

    /// A step of a standby in one generation of its record.
    pub fn standby(generation: u64, step: Step) -> Self {
        let alone = crate::standby::begins_batch(&step);
        Self { alone, ..Self::encoded(44, &StandbyCommand { generation, step: Some(step) }) }
    }

    /// Encodes an entry with only this command, for which no caller waits.
    pub fn entry(&self) -> Bytes {
        let mut batch = BytesMut::new();
        self.encode(0, &mut batch);
        batch.freeze()
    }

    /// Whether the command must be the only one in its entry.
    pub const fn is_alone(&self) -> bool {
        self.alone
    }

    /// The encoded length of the `Request` with this command.
    pub fn request_len(&self, id: u64) -> usize {
        let field = self.field;
        let body = self.body.len();
        let term = if self.term > 0 { key_len(4) + encoded_len_varint(self.term) } else { 0 };
        let identity = self.identity.as_ref().map_or(0, |identity| {
            let name = identity.username.len();
            key_len(2)
                + encoded_len_varint(name as u64)
                + name
                + key_len(3)
                + encoded_len_varint(identity.revision)
        });
        key_len(1)
            + encoded_len_varint(id)
            + identity
            + term
            + self.author.len()
            + key_len(field)
            + encoded_len_varint(body as u64)
            + body
    }

    /// Appends this command to an encoded `Batch`, as request `id`.
    pub fn encode(&self, id: u64, batch: &mut BytesMut) {
        let length = self.request_len(id);
        batch.reserve(length + 16);
        encode_key(1, WireType::LengthDelimited, batch);
        encode_varint(length as u64, batch);
        encode_key(1, WireType::Varint, batch);
        encode_varint(id, batch);
        if let Some(identity) = &self.identity {
            encode_key(2, WireType::LengthDelimited, batch);
            encode_varint(identity.username.len() as u64, batch);
            batch.extend_from_slice(identity.username.as_bytes());
            encode_key(3, WireType::Varint, batch);
            encode_varint(identity.revision, batch);
        }
        if self.term > 0 {
            encode_key(4, WireType::Varint, batch);
            encode_varint(self.term, batch);
        }
        batch.extend_from_slice(&self.author);
        encode_key(self.field, WireType::LengthDelimited, batch);
        encode_varint(self.body.len() as u64, batch);
        batch.extend_from_slice(&self.body);
    }
}

/// Defines a constructor for each kind of command: its name, its request, and its field in `etcdrs.Request`. The
/// kinds after `own` are always the member's [own](Command::own).
macro_rules! commands {
    (
        $($name:ident: $request:path = $field:literal,)*
        => own
        $($own_name:ident: $own_request:path = $own_field:literal,)*
    ) => {
        impl Command {
            $(#[doc = concat!("The command `", stringify!($name), "`.")]
            pub fn $name(request: &$request) -> Self {
                Self::encoded($field, request)
            })*
            $(#[doc = concat!("The member's own command `", stringify!($own_name), "`.")]
            pub fn $own_name(request: &$own_request) -> Self {
                Self::encoded($own_field, request).own(stringify!($own_name))
            })*
        }
    };
}

commands! {
    compaction: etcdserverpb::CompactionRequest = 13,
    lease_grant: etcdserverpb::LeaseGrantRequest = 14,
    lease_revoke: etcdserverpb::LeaseRevokeRequest = 15,
    alarm: etcdserverpb::AlarmRequest = 18,
    member_add: internal::MemberAdd = 22,
    member_remove: internal::MemberRemove = 23,
    member_update: internal::MemberUpdate = 24,
    member_promote: internal::MemberPromote = 25,
    prefix_quota_set: internal::PrefixQuota = 42,
    history_quota_set: internal::HistoryQuota = 43,
    => own
    lease_expire: internal::LeaseExpire = 16,
    lease_checkpoint: etcdserverpb::LeaseCheckpointRequest = 17,
    member_publish: internal::MemberPublish = 19,
    cluster_version_set: internal::ClusterVersionSet = 20,
    members_found: internal::MembersFound = 21,
    members_keep: internal::MembersKeep = 26,
    revision_raise: internal::RevisionRaise = 47,
    quota_alarm: internal::QuotaAlarm = 40,
    downgrade_set: internal::DowngradeSet = 41,
}

/// The requests in an encoded `Batch`, each with its id and its encoded bytes.
pub fn requests(batch: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let mut rest = batch;
    std::iter::from_fn(move || {
        let (id, length) = first_of(rest)?;
        let (request, others) = rest.split_at_checked(length)?;
        rest = others;
        Some((id, request))
    })
}

/// The id and the encoded length of the first request; `None` at the end.
fn first_of(batch: &[u8]) -> Option<(u64, usize)> {
    let mut rest = batch;
    decode_key(&mut rest).ok()?;
    let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
    let prefix = batch.len() - rest.len();
    decode_key(&mut rest).ok()?;
    Some((decode_varint(&mut rest).ok()?, prefix + length))
}

#[cfg(test)]
mod tests {
    use api::internal::request::Command as Decoded;
    use api::internal::{AuthTokenAssign, Batch, Request};
    use prost::Message as _;

    use super::*;

    fn decoded(command: &Command) -> Request {
        let mut batch = Batch::decode(command.entry()).unwrap();
        assert_eq!(batch.requests.len(), 1);
        batch.requests.remove(0)
    }

    #[test]
    fn each_command_decodes_as_the_kind_it_was_encoded_as() {
        macro_rules! check {
            ($($command:expr => $kind:ident),* $(,)?) => {
                $(
                    let read = decoded(&$command).command;
                    assert!(
                        matches!(read, Some(Decoded::$kind(_))),
                        "{} is read as {read:?}",
                        stringify!($command),
                    );
                )*
            };
        }
        check! {
            Command::put(Bytes::new()) => Put,
            Command::delete_range(Bytes::new()) => DeleteRange,
            Command::txn(Bytes::new()) => Txn,
            Command::compaction(&Default::default()) => Compaction,
            Command::lease_grant(&Default::default()) => LeaseGrant,
            Command::lease_revoke(&Default::default()) => LeaseRevoke,
            Command::lease_expire(&Default::default()) => LeaseExpire,
            Command::lease_checkpoint(&Default::default()) => LeaseCheckpoint,
            Command::alarm(&Default::default()) => Alarm,
            Command::member_publish(&Default::default()) => MemberPublish,
            Command::cluster_version_set(&Default::default()) => ClusterVersionSet,
            Command::members_found(&Default::default()) => MembersFound,
            Command::member_add(&Default::default()) => MemberAdd,
            Command::member_remove(&Default::default()) => MemberRemove,
            Command::member_update(&Default::default()) => MemberUpdate,
            Command::member_promote(&Default::default()) => MemberPromote,
            Command::members_keep(&Default::default()) => MembersKeep,
            Command::revision_raise(&Default::default()) => RevisionRaise,
            Command::quota_alarm(&Default::default()) => QuotaAlarm,
            Command::downgrade_set(&Default::default()) => DowngradeSet,
            Command::prefix_quota_set(&Default::default()) => PrefixQuotaSet,
            Command::history_quota_set(&Default::default()) => HistoryQuotaSet,
            Command::auth_change(Change::TokenAssign(AuthTokenAssign::default())) => AuthChange,
            Command::standby(1, Step::Begin(1)) => Standby,
        }
    }

    #[test]
    fn the_identity_and_the_term_are_encoded_with_the_command() {
        let identity = Identity { username: "alice".into(), revision: 400 };
        let request = decoded(&Command::put("put".into()).by(Some(identity)).in_term(300));
        assert_eq!((&request.username[..], request.auth_revision, request.term), ("alice", 400, 300));
        assert_eq!(request.command, Some(Decoded::Put("put".into())));
    }
}
