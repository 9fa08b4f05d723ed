//! A member in memory, with one client that may do everything.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, RangeRequest, RequestOp, TxnRequest, TxnResponse, WatchResponse,
};
use api::mvccpb::Event;
use api::status::{COMPACTED, NO_SPACE, Status};
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{BoxStream, unfold};
use prost::Message;
use tokio::sync::watch;

use crate::memory::Memory;
use crate::write::{delete, put_bytes};
use crate::{Activity, Keyspace, Member, Position, Refusal};

/// Called before each transaction, so that a test can be faster than a client.
type Rival = Box<dyn FnMut(&Fake) + Send>;

#[derive(Clone, Default)]
pub(super) struct Fake {
    state: Arc<Mutex<State>>,
    pub(super) rival: Arc<Mutex<Option<Rival>>>,
}

struct State {
    memory: Memory,
    compacted: i64,
    /// Whether there is no space left for new values.
    is_full: bool,
    /// The changes of each revision.
    history: BTreeMap<i64, Vec<Event>>,
    leases: i64,
    revoked: Vec<i64>,
    changed: watch::Sender<i64>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            memory: Memory { revision: 1, ..Memory::default() },
            compacted: 0,
            is_full: false,
            history: BTreeMap::new(),
            leases: 0,
            revoked: Vec::new(),
            changed: watch::Sender::new(1),
        }
    }
}

impl Fake {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Ends a lease: deletes its keys in one revision.
    pub(super) fn end_lease(&self, lease: i64) {
        let keys = self.state().memory.keys.clone();
        let ended = keys.into_values().filter(|kv| kv.lease == lease).map(|kv| kv.key);
        self.txn(ended.map(|key| delete((key, Bytes::new()))).collect());
    }

    /// Puts a key as a client of the v3 API.
    pub(super) fn put(&self, key: &'static str) {
        self.txn(vec![put_bytes(key.into(), Bytes::new(), 0)]);
    }

    fn txn(&self, success: Vec<RequestOp>) {
        self.state().txn(TxnRequest { success, ..TxnRequest::default() });
    }

    pub(super) fn fill(&self) {
        self.state().is_full = true;
    }

    pub(super) fn compact(&self, revision: i64) {
        self.state().compacted = revision;
    }

    pub(super) fn last_lease(&self) -> i64 {
        self.state().leases
    }

    pub(super) fn revoked(&self) -> Vec<i64> {
        self.state().revoked.clone()
    }

    pub(super) fn keys(&self) -> Vec<String> {
        let text = |key: &Bytes| String::from_utf8(key.to_vec()).unwrap();
        self.state().memory.keys.keys().map(text).collect()
    }
}

impl State {
    fn txn(&mut self, request: TxnRequest) -> TxnResponse {
        let (answer, events) = self.memory.txn(request);
        if !events.is_empty() {
            self.history.insert(self.memory.revision, events);
            self.changed.send_replace(self.memory.revision);
        }
        answer
    }
}

fn refusal(status: Status) -> Refusal {
    Refusal { code: status.code(), text: status.text().to_owned() }
}

impl Keyspace for Fake {
    async fn call<Q: Message + 'static, R: Message + Default>(
        &self,
        method: &'static str,
        request: Q,
    ) -> Result<R, Refusal> {
        let request = request.encode_to_vec();
        let answer = match method {
            "/etcdserverpb.KV/Txn" => {
                let request = TxnRequest::decode(&*request).unwrap();
                let writes = |op: &RequestOp| !matches!(op.request, Some(Request::RequestRange(_)));
                if request.success.iter().any(writes) {
                    let rival = self.rival.lock().unwrap().take();
                    rival.into_iter().for_each(|mut rival| rival(self));
                }
                let is_put = |op: &RequestOp| matches!(op.request, Some(Request::RequestPut(_)));
                if self.state().is_full && request.success.iter().any(is_put) {
                    return Err(refusal(NO_SPACE));
                }
                self.state().txn(request).encode_to_vec()
            }
            "/etcdserverpb.KV/Range" => {
                let (state, request) = (self.state(), RangeRequest::decode(&*request).unwrap());
                if request.revision != 0 && request.revision < state.compacted {
                    return Err(refusal(COMPACTED));
                }
                state.memory.range(&request).encode_to_vec()
            }
            "/etcdserverpb.Lease/LeaseGrant" => {
                let ttl = LeaseGrantRequest::decode(&*request).unwrap().ttl;
                let mut state = self.state();
                state.leases += 1;
                LeaseGrantResponse { id: state.leases, ttl, ..LeaseGrantResponse::default() }.encode_to_vec()
            }
            other => panic!("{other}"),
        };
        Ok(R::decode(&*answer).unwrap())
    }

    fn revoke(&self, lease: i64) {
        self.end_lease(lease);
        self.state().revoked.push(lease);
    }
}

impl Member for Fake {
    async fn watch(
        &self,
        _: Bytes,
        _: Bytes,
        from: i64,
    ) -> Result<BoxStream<'static, WatchResponse>, Refusal> {
        let (fake, changed) = (self.clone(), self.state().changed.subscribe());
        let events = unfold((fake, changed, from), async |(fake, mut changed, next)| {
            let compacted = fake.state().compacted;
            if next < compacted {
                let canceled =
                    WatchResponse { canceled: true, compact_revision: compacted, ..WatchResponse::default() };
                return Some((canceled, (fake, changed, i64::MAX)));
            }
            changed.wait_for(|revision| *revision >= next).await.ok()?;
            let events = fake.state().history[&next].clone();
            Some((WatchResponse { events, ..WatchResponse::default() }, (fake, changed, next + 1)))
        });
        Ok(events.boxed())
    }

    fn with_all_permissions(&self) -> Self {
        self.clone()
    }

    fn certificate_user(&self) -> Option<String> {
        None
    }

    async fn hash(&self, password: &str) -> Result<String, Refusal> {
        Ok(format!("hash of {password}"))
    }

    async fn verify(&self, _: &str, hash: Option<&str>, password: &str) -> Result<bool, Refusal> {
        Ok(hash.is_some_and(|hash| hash == format!("hash of {password}")))
    }

    fn position(&self) -> Position {
        Position { cluster: 0xab, member: 1, leader: 1, index: 7, term: 2 }
    }

    fn activity(&self) -> Activity {
        Activity::default()
    }
}
