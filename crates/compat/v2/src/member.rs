//! What the layer needs from a member.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::{RangeRequest, WatchResponse};
use api::mvccpb::Event;
use api::status::COMPACTED;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use prost::Message;
use tokio::sync::watch;

use crate::error::Refusal;
use crate::path::keys;

/// Reads and writes keys and leases through gRPC messages.
///
/// A member that limits its memory has one value of this type for each request, with one reservation. The
/// layer asks for memory before it creates a large response, and the member counts the reservation until the
/// response is sent. By default there is no limit.
pub trait Keyspace: Sync {
    /// Makes a unary gRPC call, for example `/etcdserverpb.KV/Txn`.
    fn call<Q: Message + 'static, R: Message + Default>(
        &self,
        method: &'static str,
        request: Q,
    ) -> impl Future<Output = Result<R, Refusal>> + Send;

    /// Revokes a lease without keys, in the background. If that fails, the lease ends with its time.
    fn revoke(&self, lease: i64);

    /// Estimates the size of the keys and values that a range returns.
    fn weigh(&self, _range: &RangeRequest) -> usize {
        0
    }

    /// Whether the request may use this much memory without a larger reservation.
    fn has_memory(&self, _bytes: usize) -> bool {
        true
    }

    /// Releases the reservation of the request, and then waits for one of this size. The layer holds no data
    /// meanwhile. Calls must not wait for memory while the request has a reservation, or requests could wait
    /// for each other for ever.
    fn reserve_memory(&self, _bytes: usize) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// A member, as one client sees it: each call has the permissions of that client.
pub trait Member: Keyspace + Clone + Send + 'static {
    /// Watches the keys from `key` to before `range_end`, from a revision on. The layer watches all its
    /// [keys](keys()) with all permissions, and needs no previous pairs.
    fn watch(
        &self,
        key: Bytes,
        range_end: Bytes,
        from: i64,
    ) -> impl Future<Output = Result<BoxStream<'static, WatchResponse>, Refusal>> + Send;

    /// Reads a part of the history from a revision on. Returns the changes of the layer's [keys](keys()) in
    /// whole revisions, and the revision at which the next part begins. By default this waits for a change.
    fn history(&self, from: i64) -> impl Future<Output = Result<(Vec<Event>, i64), Refusal>> + Send {
        async move {
            let (key, range_end) = keys();
            let mut responses = self.watch(key, range_end, from).await?;
            while let Some(response) = responses.next().await.filter(|response| !response.canceled) {
                if let Some(last) = response.events.last().and_then(|event| event.kv.as_ref()) {
                    let next = last.mod_revision + 1;
                    return Ok((response.events, next));
                }
            }
            Err(Refusal { code: COMPACTED.code(), text: COMPACTED.text().to_owned() })
        }
    }

    /// The same member with all permissions, which the layer uses to find out what a client may do.
    #[must_use]
    fn with_all_permissions(&self) -> Self;

    /// The client's user in the v3 API, if it has one.
    fn user(&self) -> impl Future<Output = Result<Option<Arc<str>>, Refusal>> + Send;

    /// Whether the current rules of the v3 API let a [user](Self::user) read a range.
    fn permits(&self, user: Option<&Arc<str>>, range: &(Bytes, Bytes)) -> bool;

    /// A receiver that is notified when those rules change, before a [watch](Self::watch) gets a later event.
    fn rule_changes(&self) -> watch::Receiver<()>;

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

    /// The time after which a call fails if there is no leader.
    fn request_timeout(&self) -> Duration;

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
