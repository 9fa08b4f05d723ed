//! Brings the keys of an old etcd along: rebuilds its v2 store from the last snapshot and the requests in the
//! log behind it, with the code that also serves them.
//!
//! etcd's store has three parts below one root, which share an index:
//!
//! | path | holds |
//! |---|---|
//! | `/0` | the members, which are not replayed |
//! | `/1` | the keys of clients |
//! | `/2` | users and roles |

use std::collections::BTreeMap;
use std::sync::Arc;

use api::etcdserverpb::{LeaseGrantResponse, PutRequest, TxnRequest};
use api::mvccpb::KeyValue;
use bytes::Bytes;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use prost::Message;
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::accounts;
use crate::error::Refusal;
use crate::member::Keyspace;
use crate::memory::Memory;
use crate::node::{Action, Change, Record, SECOND, Stored, now};
use crate::path::{NodePath, Place, place};
use crate::request::{Condition, KeyRequest, Operation};
use crate::write::write_until;

pub(crate) const KEYS: &str = "/1";
pub(crate) const ACCOUNTS: &str = "/2";
/// etcd refuses changes of these directories themselves.
const READ_ONLY: [&str; 3] = ["", "/0", KEYS];

/// The v2 store of an etcd up to 3.5.
#[derive(Clone, Debug)]
pub struct Replay(Arc<Mutex<Memory>>);

/// A snapshot of the store, as etcd writes it into its file.
#[derive(Deserialize)]
struct Snapshot {
    #[serde(rename = "Root")]
    root: Saved,
    #[serde(rename = "CurrentIndex")]
    index: i64,
}

/// A node of a snapshot.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    path: String,
    created_index: i64,
    modified_index: i64,
    /// The first moment of the year 1 stands for never.
    expire_time: String,
    value: String,
    /// `None` for a file.
    children: Option<BTreeMap<String, Self>>,
}

/// `etcdserverpb.Request`, a request in the log.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Logged {
    #[prost(string, tag = "2")]
    pub(crate) method: String,
    #[prost(string, tag = "3")]
    pub(crate) path: String,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) value: Bytes,
    #[prost(bool, tag = "5")]
    pub(crate) dir: bool,
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) prev_value: Bytes,
    #[prost(uint64, tag = "7")]
    pub(crate) prev_index: u64,
    #[prost(bool, optional, tag = "8")]
    pub(crate) prev_exist: Option<bool>,
    #[prost(int64, tag = "9")]
    pub(crate) expiration: i64,
    #[prost(bool, tag = "12")]
    pub(crate) recursive: bool,
    /// The time up to which nodes have expired.
    #[prost(int64, tag = "15")]
    pub(crate) time: i64,
    #[prost(bool, tag = "17")]
    pub(crate) refresh: bool,
}

impl Default for Replay {
    /// The store of a new cluster.
    fn default() -> Self {
        let mut memory = Memory::default();
        for path in ["/0", KEYS] {
            insert(&mut memory, &NodePath::new(path), true, Record::default(), 0);
        }
        Self(Arc::new(Mutex::new(memory)))
    }
}

impl Replay {
    /// Reads the JSON of a snapshot.
    ///
    /// # Errors
    /// The JSON does not describe a store.
    pub fn from_snapshot(json: &[u8]) -> Result<Self, serde_json::Error> {
        let Snapshot { root, index } = serde_json::from_slice(json)?;
        let mut memory = Memory { revision: index, ..Memory::default() };
        let mut waiting = vec![root];
        while let Some(saved) = waiting.pop() {
            let path = NodePath::new(&saved.path);
            let dir = saved.children.is_some();
            if !path.is_root() {
                let record = Record {
                    value: saved.value.into(),
                    created: saved.created_index,
                    modified: saved.modified_index,
                    expiration: expiration(&saved.expire_time),
                    lease: 0,
                };
                insert(&mut memory, &path, dir, record, saved.modified_index);
            }
            waiting.extend(saved.children.into_iter().flat_map(BTreeMap::into_values));
        }
        Ok(Self(Arc::new(Mutex::new(memory))))
    }

    /// Applies a request from the log: an encoded `etcdserverpb.Request`. One that etcd has refused is
    /// refused here, too.
    ///
    /// # Errors
    /// The request does not decode.
    pub fn apply(&mut self, request: Bytes) -> Result<(), prost::DecodeError> {
        let logged = Logged::decode(request)?;
        if logged.method == "SYNC" {
            self.expire(logged.time);
            return Ok(());
        }
        let expiration = logged.expiration;
        let path = NodePath::new(&logged.path);
        let Some(operation) = logged.operation() else { return Ok(()) };
        if READ_ONLY.contains(&path.as_str()) && operation != Operation::CreateInOrder {
            return Ok(());
        }
        let request = KeyRequest {
            path,
            operation,
            value: logged.value,
            dir: logged.dir,
            recursive: logged.recursive,
            ttl: (expiration != 0).then_some(1),
            refresh: logged.refresh,
            quiet: true,
        };
        // The keys are in memory, so this never waits. A refusal changes nothing.
        drop(write_until(self, &request, expiration, &|| ()).now_or_never());
        Ok(())
    }

    /// Counts changes of the members, which raise the index of the store.
    pub fn skip(&mut self, changes: i64) {
        self.0.lock().revision += changes;
    }

    /// Deletes the nodes that have expired at this time, each at an index of its own.
    fn expire(&self, time: i64) {
        let mut memory = self.0.lock();
        let node = |kv: &KeyValue| match place(&kv.key)? {
            Place::File(path) => Some(Stored::new(path, false, kv)),
            Place::Directory(path) => Some(Stored::new(path, true, kv)),
            Place::Event(_) | Place::Lease(_) => None,
        };
        let mut expired: Vec<Stored> = memory
            .keys
            .values()
            .filter_map(node)
            .filter(|node| (1..=time).contains(&node.record.expiration))
            .collect();
        expired.sort_by_key(|node| node.record.expiration);
        for Stored { path, dir, .. } in expired {
            let range = if dir { path.subtree() } else { (path.file(), Bytes::new()) };
            if !memory.delete(&range).is_empty() {
                memory.revision += 1;
            }
        }
    }

    /// The index of the last change.
    #[must_use]
    pub fn index(&self) -> i64 {
        self.0.lock().revision
    }

    /// Whether requests of the v2 API need a permission.
    #[must_use]
    pub fn has_authentication(&self) -> bool {
        let path = NodePath::new(ACCOUNTS).child("enabled");
        let memory = self.0.lock();
        memory.keys.get(&path.file()).is_some_and(|kv| Stored::new(path, false, kv).record.value == "true")
    }

    /// Whether there are no nodes, users and roles.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.puts(0, |_| 0).is_empty()
    }

    /// Returns the puts that create the nodes, users and roles, all in one transaction; none if there are
    /// none. The nodes keep their indexes, so the revision must be [`index`](Self::index) or higher. `grant`
    /// creates a lease with the given time to live in seconds, and returns its id.
    pub fn finish(&self, grant: impl FnMut(i64) -> i64) -> Vec<PutRequest> {
        self.puts(now(), grant)
    }

    pub(crate) fn puts(&self, now: i64, mut grant: impl FnMut(i64) -> i64) -> Vec<PutRequest> {
        let put = |key, value: Bytes, lease| PutRequest { key, value, lease, ..PutRequest::default() };
        let below = |path: &NodePath, top: &str| {
            NodePath::new(top).relative(path).map(NodePath::new).filter(|path| !path.is_root())
        };
        let mut puts = Vec::new();
        for kv in self.0.lock().keys.values() {
            let (path, dir) = match place(&kv.key) {
                Some(Place::File(path)) => (path, false),
                Some(Place::Directory(path)) => (path, true),
                _ => continue,
            };
            let node = Stored::new(path, dir, kv);
            if let Some(path) = below(&node.path, ACCOUNTS) {
                if !dir {
                    puts.push(put(accounts::key(path.as_str()), node.record.value, 0));
                }
                continue;
            }
            let Some(path) = below(&node.path, KEYS) else { continue };
            let left = node.record.expiration.saturating_sub(now) / SECOND;
            let lease = if node.record.expiration == 0 { 0 } else { grant(left.max(1)) };
            let record = Record { created: node.created, modified: node.modified, ..node.record };
            if !dir {
                puts.push(put(path.file(), record.encode_to_vec().into(), lease));
                continue;
            }
            puts.push(put(path.directory(), Record { lease, ..record }.encode_to_vec().into(), 0));
            if lease != 0 {
                puts.push(put(path.lease(), Bytes::new(), lease));
            }
        }
        if !puts.is_empty() {
            // Nothing has changed for watchers.
            let change = Change { action: Action::Set.into(), name: String::new(), refresh: true };
            puts.push(put(NodePath::default().event(), change.encode_to_vec().into(), 0));
        }
        puts
    }
}

impl Logged {
    /// What the request does; `None` for a read.
    fn operation(&self) -> Option<Operation> {
        let condition = Condition { value: self.prev_value.clone(), index: self.prev_index };
        Some(match (&*self.method, self.prev_exist) {
            ("POST", _) => Operation::CreateInOrder,
            ("DELETE" | "PUT", exists) => Operation::change(self.method == "PUT", exists, condition),
            _ => return None,
        })
    }
}

/// Adds a node of the old store.
fn insert(memory: &mut Memory, path: &NodePath, dir: bool, record: Record, modified: i64) {
    let key = if dir { path.directory() } else { path.file() };
    let value = record.encode_to_vec().into();
    // The layer compares these with 0, which stands for a key that does not exist.
    let create_revision = 1;
    let mod_revision = modified.max(1);
    let kv = KeyValue { key: key.clone(), value, create_revision, mod_revision, version: 1, lease: 0 };
    memory.keys.insert(key, kv);
}

/// Nanoseconds of Unix time; 0 for never.
fn expiration(text: &str) -> i64 {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok();
    let time = time.and_then(|time| i64::try_from(time.unix_timestamp_nanos()).ok());
    time.filter(|time| *time > 0).unwrap_or(0)
}

impl Keyspace for Replay {
    async fn call<Q: Message + 'static, R: Message + Default>(
        &self,
        method: &'static str,
        request: Q,
    ) -> Result<R, Refusal> {
        let request = request.encode_to_vec();
        let answer = match method {
            "/etcdserverpb.KV/Txn" => {
                let txn = TxnRequest::decode(&*request).map_err(Refusal::internal)?;
                self.0.lock().txn(txn).0.encode_to_vec()
            }
            // The log has the time at which a node expires, so all may have the same lease.
            "/etcdserverpb.Lease/LeaseGrant" => {
                LeaseGrantResponse { id: 1, ..LeaseGrantResponse::default() }.encode_to_vec()
            }
            _ => return Err(Refusal::internal(method)),
        };
        R::decode(&*answer).map_err(Refusal::internal)
    }

    fn revoke(&self, _: i64) {}
}
