//! The records of the change stream, which the crate `etcd-rs-changes` reads from a source.
//!
//! They are protobuf messages. Backups and the log of a standby store them, so a field number is never reused.

mod apply;

use api::internal::HistoryQuota;
use api::mvccpb::{Event, KeyValue};
use bytes::Buf;
use prost::{DecodeError, Message};

pub(crate) use self::apply::grant;
pub use self::apply::{RecordError, apply};

/// One record of the stream.
#[derive(Clone, PartialEq, prost::Oneof)]
#[non_exhaustive]
pub enum Record {
    /// A change of keys.
    #[prost(message, tag = "1")]
    Revision(Revision),
    /// The time, and the changes that have no revision.
    #[prost(message, boxed, tag = "2")]
    Observation(Box<Observation>),
    /// The result of revisions that the source has compacted. Only the log of a standby has this record.
    #[prost(message, boxed, tag = "20")]
    Gap(Box<Gap>),
}

/// The encoding of a [`Record`].
#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(oneof = "Record", tags = "1, 2, 20")]
    record: Option<Record>,
}

impl Record {
    /// Appends the length of the record as a varint, and the record.
    pub fn write(&self, out: &mut Vec<u8>) {
        prost::encoding::encode_varint(self.encoded_len() as u64, out);
        self.encode(out);
    }

    /// Takes a record of [`write`](Self::write) from the start of `bytes`. `None` is a kind of record that this
    /// version does not know.
    ///
    /// # Errors
    /// The bytes are no record.
    pub fn read(bytes: &mut impl Buf) -> Result<Option<Self>, DecodeError> {
        Ok(Envelope::decode_length_delimited(bytes)?.record)
    }
}

/// All events of one revision.
#[derive(Clone, PartialEq, Message)]
pub struct Revision {
    /// The revision.
    #[prost(int64, tag = "1")]
    pub revision: i64,
    /// The events in their order, without previous values.
    #[prost(message, repeated, tag = "2")]
    pub events: Vec<Event>,
    /// The leases that the events name. So a revision needs no earlier record.
    #[prost(message, repeated, tag = "3")]
    pub leases: Vec<Lease>,
}

impl Revision {
    /// A revision whose leases are not looked up yet.
    #[must_use]
    pub const fn new(revision: i64, events: Vec<Event>) -> Self {
        Self { revision, events, leases: Vec::new() }
    }
}

/// What a copy needs to get from its revision to the compacted revision of its source.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct Gap {
    /// The revision of the copy.
    #[prost(int64, tag = "1")]
    pub after: i64,
    /// The compacted revision.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// The changes in ascending order. A delete has the version 0.
    #[prost(message, repeated, tag = "3")]
    pub changes: Vec<KeyValue>,
    /// The place of each change within its revision.
    #[prost(uint32, repeated, tag = "4")]
    pub subs: Vec<u32>,
    /// The leases that the changes name.
    #[prost(message, repeated, tag = "5")]
    pub leases: Vec<Lease>,
}

/// Ids that were granted again with a shorter TTL. A promotion appends this message to its encoded [`Observation`].
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct Regrants {
    /// The leases, as the source has them behind its fence.
    #[prost(message, repeated, tag = "100")]
    pub leases: Vec<Lease>,
}

/// A lease.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Lease {
    /// The id.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The granted TTL in seconds; 0 if the lease had ended before the lookup.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}

impl Lease {
    /// A lease with this id and TTL.
    #[must_use]
    pub const fn new(id: i64, ttl: i64) -> Self {
        Self { id, ttl }
    }
}

/// What a follower has seen by polling. A field is absent if it has not changed since the follower's last observation.
#[derive(Clone, PartialEq, Message)]
pub struct Observation {
    /// The follower's clock, in milliseconds since 1970. All earlier records had happened by then, and they include
    /// everything that the source had acknowledged when the poll began.
    #[prost(int64, tag = "1")]
    pub time: i64,
    /// The compacted revision.
    #[prost(int64, optional, tag = "2")]
    pub compacted: Option<i64>,
    /// The leases.
    #[prost(message, optional, tag = "3")]
    pub leases: Option<LeaseList>,
    /// The quotas by prefix of an etcd-rs.
    #[prost(message, optional, tag = "4")]
    pub quotas: Option<QuotaList>,
    /// The state of users and roles. etcd 3.4 does not report it.
    #[prost(message, optional, tag = "5")]
    pub users: Option<UsersVersion>,
    /// The source's hash, if one was requested.
    #[prost(message, optional, tag = "6")]
    pub hash: Option<HistoryHash>,
}

impl Observation {
    /// An observation of the time alone.
    #[must_use]
    pub fn at(time: i64) -> Self {
        Self { time, ..Self::default() }
    }

    /// Whether the observation has nothing but the time.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        *self == Self::at(self.time)
    }
}

/// All leases of the source.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LeaseList {
    /// The ids, in ascending order.
    #[prost(sfixed64, repeated, tag = "1")]
    pub ids: Vec<i64>,
    /// The leases that the follower's previous list lacked.
    #[prost(message, repeated, tag = "2")]
    pub granted: Vec<Lease>,
}

/// All quotas of the source.
#[derive(Clone, PartialEq, Message)]
pub struct QuotaList {
    /// The quotas, in the order of their prefixes.
    #[prost(message, repeated, tag = "1")]
    pub quotas: Vec<HistoryQuota>,
}

/// Identifies a state of users and roles.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct UsersVersion {
    /// The auth revision.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// Whether authentication is enabled.
    #[prost(bool, tag = "2")]
    pub enabled: bool,
}

/// A response to `HashKV`. It is comparable only with a hash of the same revision and compacted revision.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct HistoryHash {
    /// The last revision that the hash covers.
    #[prost(int64, tag = "1")]
    pub revision: i64,
    /// The compacted revision; −1 for none.
    #[prost(int64, tag = "2")]
    pub compacted: i64,
    /// The hash.
    #[prost(uint32, tag = "3")]
    pub hash: u32,
}
