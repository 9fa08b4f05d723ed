//! The results of applied requests.

use std::fmt;

use api::etcdserverpb::AlarmMember;
use api::status::Status;
use bytes::Bytes;
use mvcc::{Compaction, RangeResult};

/// The result of a request, as decided when applying it: an output or etcd's error.
pub type ApplyResult = Result<Output, Status>;

/// The output of an applied request, without the fields that only the responding member can add.
#[derive(Debug)]
#[non_exhaustive]
pub enum Output {
    /// A request whose response only contains the revision.
    Revision(i64),
    /// A token was assigned. Members that have applied the entry at this index know it.
    TokenAssigned {
        /// The index of the entry.
        index: u64,
    },
    /// A key was written.
    Put {
        /// The revision after the operation.
        revision: i64,
        /// The previous key-value pair, if it was requested.
        prev: Option<Bytes>,
    },
    /// A range was deleted.
    DeleteRange {
        /// The revision after the operation.
        revision: i64,
        /// The number of deleted keys.
        deleted: i64,
        /// The deleted key-value pairs, if they were requested.
        prevs: Vec<Bytes>,
    },
    /// A transaction was executed.
    Txn(TxnOutput),
    /// A transaction whose response would be too large. Its writes took effect.
    TooLarge {
        /// The size that was read before reading stopped.
        bytes: usize,
        /// The limit for that size.
        bytes_max: usize,
    },
    /// The write was refused because of the quota of a prefix.
    OverQuota(OverQuota),
    /// The compaction takes effect, but still deletes records. The caller may wait for its end.
    Compaction {
        /// The revision after the operation.
        revision: i64,
        /// The deletion of the records.
        running: Compaction,
    },
    /// A lease was granted.
    LeaseGrant {
        /// The revision after the operation.
        revision: i64,
        /// The id of the lease.
        id: i64,
        /// The granted time to live, in seconds.
        ttl: i64,
    },
    /// An alarm request was executed.
    Alarms {
        /// The revision after the operation.
        revision: i64,
        /// The alarms that were listed, raised or disarmed.
        alarms: Vec<AlarmMember>,
    },
}

/// The quota of a prefix that a write would exceed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OverQuota {
    /// The prefix that has the quota.
    pub prefix: Bytes,
    /// The limit that the write would exceed.
    pub limit: u64,
    /// The unit of the limit.
    pub resource: Resource,
}

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resource {
    /// The size of the keys and values.
    Bytes,
    /// The number of keys.
    Keys,
    /// The size of the history.
    History,
}

impl fmt::Display for OverQuota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let resource = match self.resource {
            Resource::Bytes => "size in bytes",
            Resource::Keys => "number of keys",
            Resource::History => "size of the history in bytes",
        };
        let prefix = String::from_utf8_lossy(&self.prefix);
        write!(f, "etcd-rs: quota of prefix {prefix:?} exceeded; maximum {resource}: {}", self.limit)?;
        if self.resource == Resource::History {
            f.write_str("; a compaction frees the history")?;
        }
        Ok(())
    }
}

/// The result of a transaction.
#[derive(Debug)]
pub struct TxnOutput {
    /// The revision after the transaction.
    pub revision: i64,
    /// Whether all comparisons succeeded, so that the success branch was executed.
    pub succeeded: bool,
    /// The results of the executed operations.
    pub ops: Vec<OpOutput>,
}

/// The result of an operation in a transaction. Key-value pairs are encoded as on the wire.
#[derive(Debug)]
pub enum OpOutput {
    /// A range was read.
    Range(RangeResult),
    /// A key was written.
    Put {
        /// The revision after the operation.
        revision: i64,
        /// The previous key-value pair, if it was requested.
        prev: Option<Bytes>,
    },
    /// A range was deleted.
    DeleteRange {
        /// The revision after the operation.
        revision: i64,
        /// The number of deleted keys.
        deleted: i64,
        /// The deleted key-value pairs, if they were requested.
        prevs: Vec<Bytes>,
    },
    /// A transaction was executed.
    Txn(TxnOutput),
}
