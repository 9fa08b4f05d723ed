//! The records of a log and their protobuf encoding.
//!
//! etcd writes some of these messages as proto2, always with fields that are zero, and others without them;
//! both decode the same.

use bytes::Bytes;
use prost::Message;

/// A record of the log. Checksum records are handled by the reader and not returned.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Record {
    /// Identifies the log's owner, in the application's format. Every segment repeats it.
    Metadata(Bytes),
    /// An entry of the raft log. It replaces an earlier entry with the same index, and all entries after that
    /// one.
    Entry(Entry),
    /// The member's raft state from here on.
    HardState(HardState),
    /// A marker: the application has a snapshot of its state at this entry.
    Snapshot(Snapshot),
}

/// The kind of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum EntryKind {
    /// Data of the application; empty for the entry with which a leader begins its term.
    Normal = 0,
    /// A change of one member.
    ConfChange = 1,
    /// A change of several members.
    ConfChangeV2 = 2,
}

/// An entry of the raft log.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Entry {
    /// The entry's kind, an [`EntryKind`].
    #[prost(enumeration = "EntryKind", tag = "1")]
    pub kind: i32,
    /// The term of the leader that created the entry.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The index in the log; the first entry has index 1.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// The entry's data.
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
}

/// The raft state that a member must persist.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct HardState {
    /// The latest term that the member has seen.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The member that it voted for in that term, 0 for none.
    #[prost(uint64, tag = "2")]
    pub vote: u64,
    /// The last entry that it knows to be committed.
    #[prost(uint64, tag = "3")]
    pub commit: u64,
}

/// The marker of a snapshot.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Snapshot {
    /// The last entry included in the snapshot.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The term of that entry.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The membership as of that entry; old versions of etcd do not write it.
    #[prost(message, optional, tag = "3")]
    pub conf_state: Option<ConfState>,
}

/// The membership of the cluster, as member ids.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ConfState {
    /// The voters.
    #[prost(uint64, repeated, packed = "false", tag = "1")]
    pub voters: Vec<u64>,
    /// The learners.
    #[prost(uint64, repeated, packed = "false", tag = "2")]
    pub learners: Vec<u64>,
    /// The voters of the old configuration during a joint configuration change.
    #[prost(uint64, repeated, packed = "false", tag = "3")]
    pub voters_outgoing: Vec<u64>,
    /// Voters that become learners when the joint configuration change ends.
    #[prost(uint64, repeated, packed = "false", tag = "4")]
    pub learners_next: Vec<u64>,
    /// Whether the joint configuration change ends automatically.
    #[prost(bool, tag = "5")]
    pub auto_leave: bool,
}

/// A record as it is stored in a frame.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Framed {
    #[prost(int64, tag = "1")]
    pub(crate) kind: i64,
    #[prost(uint32, tag = "2")]
    pub(crate) crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) data: Bytes,
}

pub(crate) const METADATA: i64 = 1;
pub(crate) const ENTRY: i64 = 2;
pub(crate) const HARD_STATE: i64 = 3;
pub(crate) const CRC: i64 = 4;
pub(crate) const SNAPSHOT: i64 = 5;

impl Framed {
    /// Decodes the record, which must not be a checksum.
    pub(crate) fn read(self) -> Result<Record, String> {
        let broken = |what: &str, error: prost::DecodeError| format!("{what} does not decode: {error}");
        match self.kind {
            METADATA => Ok(Record::Metadata(self.data)),
            ENTRY => Entry::decode(self.data).map(Record::Entry).map_err(|error| broken("an entry", error)),
            HARD_STATE => HardState::decode(self.data)
                .map(Record::HardState)
                .map_err(|error| broken("a hard state", error)),
            SNAPSHOT => {
                Snapshot::decode(self.data).map(Record::Snapshot).map_err(|error| broken("a snapshot", error))
            }
            kind => Err(format!("unexpected block type {kind}")),
        }
    }
}
