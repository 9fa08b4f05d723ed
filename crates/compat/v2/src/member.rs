//! What the layer needs from a member.

use std::future::Future;
use std::time::Duration;

use api::etcdserverpb::WatchResponse;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use prost::Message;

use crate::error::Refusal;

/// Reads and writes keys and leases through gRPC messages.
pub trait Keyspace: Sync {
    /// Makes a unary gRPC call, for example `/etcdserverpb.KV/Txn`.
    fn call<Q: Message + 'static, R: Message + Default>(
        &self,
        method: &'static str,
        request: Q,
    ) -> impl Future<Output = Result<R, Refusal>> + Send;

    /// Revokes a lease without keys, in the background. If that fails, the lease ends with its time.
    fn revoke(&self, lease: i64);
}

/// A member, as one client sees it: each call has the permissions of that client.
pub trait Member: Keyspace + Clone + Send + 'static {
    /// Watches all keys of this layer from a revision on, with the previous pairs. The client needs the
    /// permission to read only the keys from `key` to before `range_end`; the layer passes on nothing else.
    fn watch(
        &self,
        key: Bytes,
        range_end: Bytes,
        from: i64,
    ) -> impl Future<Output = Result<BoxStream<'static, WatchResponse>, Refusal>> + Send;

    /// The same member with all permissions, which the layer uses to find out what a client may do.
    #[must_use]
    fn with_all_permissions(&self) -> Self;

    /// The user name in the client's verified certificate, if it has one.
    fn certificate_user(&self) -> Option<String>;

    /// Hashes a password with bcrypt.
    fn hash(&self, password: &str) -> impl Future<Output = Result<String, Refusal>> + Send;

    /// Whether a password belongs to a user. Takes as long without a hash, so that the time does not tell
    /// which users exist.
    fn verify(
        &self,
        user: &str,
        hash: Option<&str>,
        password: &str,
    ) -> impl Future<Output = Result<bool, Refusal>> + Send;

    /// Where the member stands.
    fn position(&self) -> Position;

    /// What the member has done since its start, for statistics.
    fn activity(&self) -> Activity;
}

/// What a member has done since its start.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Activity {
    /// The time since the start.
    pub uptime: Duration,
    /// The messages to the other members.
    pub peers: Vec<Peer>,
}

/// The messages to another member.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Peer {
    /// The id of the other member.
    pub id: u64,
    /// The number of messages that were not answered.
    pub failures: u64,
    /// The upper bounds of the buckets for the durations of answered messages, in seconds.
    pub bounds: Vec<f64>,
    /// The number of answered messages in each bucket, and in a last one for longer durations.
    pub counts: Vec<u64>,
    /// The sum of the durations, in seconds.
    pub sum: f64,
}

/// The position of a member in its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The id of the cluster.
    pub cluster: u64,
    /// The id of the member.
    pub member: u64,
    /// The id of the leader, 0 if there is none.
    pub leader: u64,
    /// The index of the last applied log entry.
    pub index: u64,
    /// The Raft term.
    pub term: u64,
}
