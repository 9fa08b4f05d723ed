//! A member in memory, with one client.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
    WatchResponse,
};
use api::mvccpb::Event;
use api::mvccpb::event::EventType;
use api::status::{COMPACTED, NO_SPACE, PERMISSION_DENIED, Status, TIMEOUT};
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{BoxStream, unfold};
use prost::Message;
use tokio::sync::watch;

use crate::memory::Memory;
use crate::write::{delete, put_bytes};
use crate::{Activity, Keyspace, Member, Position, Refusal};

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// Called before each transaction, so that a test can be faster than a client.
type Rival = Box<dyn FnMut(&Fake) + Send>;

#[derive(Clone, Default)]
pub(super) struct Fake {
    state: Arc<Mutex<State>>,
    pub(super) rival: Arc<Mutex<Option<Rival>>>,
    /// The client may not read the range that begins with this key.
    pub(super) forbidden: Option<&'static str>,
}

struct State {
    memory: Memory,
    compacted: i64,
    /// Whether there is no space left for new values.
    is_full: bool,
    /// The refusal of the next write, and whether the write takes effect.
    refusal: Option<(Refusal, bool)>,
    /// The reservation of the client; `None` if memory is not limited.
    reserved: Option<usize>,
    /// The revision of each range, and the reservation at that time.
    reads: Vec<(i64, usize)>,
    calls: usize,
    /// The time that a write takes. Beyond the timeout, the write is lost.
    commit_time: Duration,
    /// The number of transactions that a real member would have written to its log.
    commits: usize,
    /// The changes of each revision.
    history: BTreeMap<i64, Vec<Event>>,
    leases: i64,
    revoked: Vec<i64>,
    changed: watch::Sender<i64>,
    rule_changes: watch::Sender<()>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            memory: Memory { revision: 1, ..Memory::default() },
            compacted: 0,
            is_full: false,
            refusal: None,
            reserved: None,
            reads: Vec::new(),
            calls: 0,
            commit_time: Duration::ZERO,
            commits: 0,
            history: BTreeMap::new(),
            leases: 0,
            revoked: Vec::new(),
            changed: watch::Sender::new(1),
            rule_changes: watch::Sender::default(),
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

    pub(super) fn refuse_next_write(&self, refusal: Refusal, takes_effect: bool) {
        self.state().refusal = Some((refusal, takes_effect));
    }

    pub(super) fn will_refuse(&self) -> bool {
        self.state().refusal.is_some()
    }

    /// The reservations of the client during its reads at this revision.
    pub(super) fn reserved_at(&self, revision: i64) -> Vec<usize> {
        self.state().reads.iter().filter(|(at, _)| *at == revision).map(|(_, reserved)| *reserved).collect()
    }

    /// Limits the memory, and returns the last reservation.
    pub(super) fn release_memory(&self) -> usize {
        self.state().reserved.replace(0).unwrap_or(0)
    }

    /// The number of calls and watches so far.
    pub(super) fn calls(&self) -> usize {
        self.state().calls
    }

    pub(super) fn set_commit_time(&self, time: Duration) {
        self.state().commit_time = time;
    }

    pub(super) fn commits(&self) -> usize {
        self.state().commits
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
    /// Reads a range. Only a single key is read at its revision.
    fn range(&self, request: &RangeRequest) -> RangeResponse {
        if request.revision == 0 || !request.range_end.is_empty() {
            return self.memory.range(request);
        }
        let mut earlier = self.history.range(..=request.revision).rev().flat_map(|(_, events)| events);
        let last = earlier.find(|event| event.kv.as_ref().unwrap().key == request.key);
        let kv = last.filter(|event| event.r#type() == EventType::Put).and_then(|event| event.kv.clone());
        RangeResponse { kvs: kv.into_iter().collect(), ..RangeResponse::default() }
    }

    fn txn(&mut self, request: TxnRequest) -> TxnResponse {
        let (answer, events) = self.memory.txn(request);
        if !events.is_empty() {
            self.history.insert(self.memory.revision, events);
            self.changed.send_replace(self.memory.revision);
        }
        answer
    }
}

pub(super) fn refusal(status: Status) -> Refusal {
    Refusal { code: status.code(), text: status.text().to_owned() }
}

impl Keyspace for Fake {
    async fn call<Q: Message + 'static, R: Message + Default>(
        &self,
        method: &'static str,
        request: Q,
    ) -> Result<R, Refusal> {
        let request = request.encode_to_vec();
        self.state().calls += 1;
        let answer = match method {
            "/etcdserverpb.KV/Txn" => {
                let request = TxnRequest::decode(&*request).unwrap();
                let writes = |op: &RequestOp| !matches!(op.request, Some(Request::RequestRange(_)));
                if request.success.iter().any(writes) {
                    let commit_time = self.state().commit_time;
                    if !commit_time.is_zero() {
                        tokio::time::sleep(commit_time.min(REQUEST_TIMEOUT)).await;
                    }
                    if commit_time > REQUEST_TIMEOUT {
                        return Err(refusal(TIMEOUT));
                    }
                    self.state().commits += 1;
                    let rival = self.rival.lock().unwrap().take();
                    rival.into_iter().for_each(|mut rival| rival(self));
                    let mut state = self.state();
                    if let Some((refusal, takes_effect)) = state.refusal.take() {
                        if takes_effect {
                            state.txn(request);
                        }
                        return Err(refusal);
                    }
                }
                let is_put = |op: &RequestOp| matches!(op.request, Some(Request::RequestPut(_)));
                if self.state().is_full && request.success.iter().any(is_put) {
                    return Err(refusal(NO_SPACE));
                }
                self.state().txn(request).encode_to_vec()
            }
            "/etcdserverpb.KV/Range" => {
                let mut state = self.state();
                let request = RangeRequest::decode(&*request).unwrap();
                let read = (request.revision, state.reserved.unwrap_or(0));
                state.reads.push(read);
                if request.revision != 0 && request.revision < state.compacted {
                    return Err(refusal(COMPACTED));
                }
                if self.forbidden.is_some_and(|key| request.key == key) {
                    return Err(refusal(PERMISSION_DENIED));
                }
                state.range(&request).encode_to_vec()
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

    fn weigh(&self, range: &RangeRequest) -> usize {
        self.state().memory.range(range).encoded_len()
    }

    fn has_memory(&self, bytes: usize) -> bool {
        self.state().reserved.is_none_or(|reserved| bytes <= reserved)
    }

    async fn reserve_memory(&self, bytes: usize) {
        self.state().reserved = Some(bytes);
    }
}

impl Member for Fake {
    async fn watch(
        &self,
        _: Bytes,
        _: Bytes,
        from: i64,
    ) -> Result<BoxStream<'static, WatchResponse>, Refusal> {
        self.state().calls += 1;
        let fake = self.clone();
        let changed = self.state().changed.subscribe();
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
        Self { forbidden: None, ..self.clone() }
    }

    /// A user is named after the key that it may not read.
    async fn user(&self) -> Result<Option<Arc<str>>, Refusal> {
        Ok(self.forbidden.map(Arc::from))
    }

    fn permits(&self, user: Option<&Arc<str>>, (key, _): &(Bytes, Bytes)) -> bool {
        user.is_none_or(|forbidden| forbidden.as_bytes() != key)
    }

    fn rule_changes(&self) -> watch::Receiver<()> {
        self.state().rule_changes.subscribe()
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

    fn request_timeout(&self) -> Duration {
        REQUEST_TIMEOUT
    }

    fn position(&self) -> Position {
        Position { cluster: 0xab, member: 1, leader: 1, index: 7, term: 2 }
    }

    fn activity(&self) -> Activity {
        Activity::default()
    }
}
