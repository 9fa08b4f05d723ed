//! A double barrier: sessions start a step together and end it together.
//!
//! Each session creates a key below `NAME/waiters/`. The one whose key completes the expected number writes
//! `NAME/ready`, which lets all others in. To leave, each session deletes its key and waits for the oldest
//! one, whose session waits for all others and then deletes `NAME/ready`. If a session is lost, its key is
//! deleted with its lease, so the others go on.

use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::{RangeResponse, TxnResponse};
use api::mvccpb::KeyValue;
use bytes::Bytes;

use crate::concurrency::candidate::{Candidate, deleted};
use crate::retry::Repeat;
use crate::{Client, Compare, Delete, Error, Get, Put, Result, Session, SortOrder, SortTarget, Txn};

impl Session {
    /// Enters the double barrier with this name: waits until `count` sessions have entered. All must pass the
    /// same count.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future leaves the barrier again. If the count was complete at that moment, the
    /// other sessions may enter without this one.
    ///
    /// # Errors
    /// Any of [`Error`]; [`Error::BarrierFull`] if `count` others have entered and not all have left.
    pub async fn double_barrier(&self, name: impl AsRef<[u8]>, count: usize) -> Result<DoubleBarrier<'_>> {
        let keys = BarrierKeys::new(name.as_ref());
        // The key of a dropped call must not be counted.
        self.client().core.writes.wait_for_prefix(&keys.prefix()).await;
        if !keys.read(self.client(), 0).await?.has_room(count) {
            return Err(Error::BarrierFull);
        }
        let mut candidate = Candidate::create_unique(self, &keys.waiters).await?;
        match self.unless_lost(keys.enter(self.client(), &candidate, count)).await {
            Ok(started) => {
                candidate.hold();
                Ok(DoubleBarrier { session: self, keys, candidate, started })
            }
            Err(error) => {
                candidate.leave().await;
                Err(error)
            }
        }
    }
}

/// The presence of a session in a double barrier. If it is dropped without [`leave`](Self::leave), the others
/// cannot leave until the session ends.
#[derive(Debug)]
pub struct DoubleBarrier<'s> {
    session: &'s Session,
    keys: BarrierKeys,
    candidate: Candidate,
    /// The revision at which the expected number was complete. Younger keys belong to the next round.
    started: i64,
}

impl DoubleBarrier<'_> {
    /// Leaves the barrier: waits until all sessions leave.
    ///
    /// # Cancel safety
    /// Cancel safe after the first poll: the session leaves without waiting for the others. Dropping the
    /// future earlier drops the `DoubleBarrier`.
    ///
    /// # Errors
    /// Any of [`Error`]; [`Error::LeaseExpired`] if the session ended while waiting.
    pub async fn leave(self) -> Result<()> {
        let Self { session, keys, mut candidate, started } = self;
        candidate.release_on_drop();
        session.unless_lost(keys.leave(session.client(), candidate, started)).await
    }
}

/// The keys of a double barrier.
#[derive(Debug)]
struct BarrierKeys {
    ready: Bytes,
    /// The name below which each session has a key.
    waiters: Bytes,
}

/// The keys at one revision.
struct BarrierState {
    /// The mod revision of `NAME/ready`; 0 if it does not exist.
    ready: i64,
    /// The keys of the sessions, oldest first.
    waiters: Vec<KeyValue>,
}

impl BarrierState {
    /// Whether another session may enter. None may while sessions that were let in have not all left. A
    /// program that crashed may leave `NAME/ready` behind, but no older key of a session.
    fn has_room(&self, count: usize) -> bool {
        let is_running = self.waiters.first().is_some_and(|oldest| oldest.create_revision < self.ready);
        self.waiters.len() < count && !is_running
    }
}

impl BarrierKeys {
    fn new(name: &[u8]) -> Self {
        Self { ready: [name, b"/ready"].concat().into(), waiters: [name, b"/waiters"].concat().into() }
    }

    /// The prefix of the sessions' keys.
    fn prefix(&self) -> Bytes {
        [&self.waiters[..], b"/"].concat().into()
    }

    /// Reads the keys at a revision (0: the latest).
    async fn read(&self, client: &Client, revision: i64) -> Result<BarrierState> {
        let ready = Get::new(self.ready.clone()).revision(revision);
        let waiters = Get::new(self.prefix()).prefix().keys_only().revision(revision);
        let waiters = waiters.sort(SortTarget::Create, SortOrder::Ascend);
        let [ready, waiters] = ranges(client.txn(Txn::new().then([ready, waiters])).await?);
        Ok(BarrierState { ready: ready.kvs.first().map_or(0, |kv| kv.mod_revision), waiters: waiters.kvs })
    }

    /// Waits until the expected number is complete, and returns the revision at which it was.
    async fn enter(&self, client: &Client, candidate: &Candidate, count: usize) -> Result<i64> {
        let own = candidate.revision;
        // What was there when the own key was created decides, as others may leave at any time.
        let mut state = match self.read(client, own).await {
            Err(error) if error.is(api::status::COMPACTED) => self.read(client, 0).await?,
            state => state?,
        };
        state.waiters.retain(|kv| kv.create_revision < own);
        if state.ready > own {
            state.ready = 0;
        }
        if !state.has_room(count) {
            return Err(Error::BarrierFull);
        }
        if state.waiters.len() + 1 == count {
            let is_closed = Compare::mod_revision(self.ready.clone()).less(own);
            // The request of a dropped call must not let the next round in.
            let is_present = Compare::create_revision(candidate.key.clone()).equal(own);
            let txn = Txn::new().when([is_closed, is_present]).then([Put::new(self.ready.clone(), "")]);
            // Idempotent: a second attempt changes nothing.
            client.txn_as(Repeat::Harmless, txn).await?;
        }
        loop {
            let ready = client.get(self.ready.clone()).await?;
            if let Some(kv) = ready.kvs.first().filter(|kv| kv.mod_revision > own) {
                return Ok(kv.mod_revision);
            }
            let next = ready.header.map_or(0, |header| header.revision) + 1;
            client.watch(self.ready.clone()).start_revision(next).first_event().await?;
        }
    }

    async fn leave(&self, client: &Client, candidate: Candidate, started: i64) -> Result<()> {
        let mut candidate = Some(candidate);
        loop {
            let present = client.get(self.prefix()).prefix().keys_only().max_create_revision(started);
            let found = present.sort(SortTarget::Create, SortOrder::Ascend).await?;
            let revision = found.header.map_or(0, |header| header.revision);
            let (Some(oldest), Some(youngest)) = (found.kvs.first(), found.kvs.last()) else { return Ok(()) };
            let wait_for = match candidate.take() {
                Some(own) if own.revision == oldest.create_revision => {
                    if found.kvs.len() == 1 {
                        // The next round may have begun already, and then needs the key.
                        let is_ours = Compare::mod_revision(self.ready.clone()).equal(started);
                        client
                            .txn(Txn::new().when([is_ours]).then([Delete::new(self.ready.clone())]))
                            .await?;
                        return own.release().await.map(drop);
                    }
                    candidate = Some(own);
                    youngest
                }
                Some(own) => {
                    own.release().await?;
                    oldest
                }
                None => oldest,
            };
            deleted(client, wait_for.key.clone(), revision).await?;
        }
    }
}

/// The responses to the two reads of a transaction.
fn ranges(response: TxnResponse) -> [RangeResponse; 2] {
    let mut found = response.responses.into_iter().filter_map(|response| match response.response {
        Some(Response::ResponseRange(range)) => Some(range),
        _ => None,
    });
    [found.next().unwrap_or_default(), found.next().unwrap_or_default()]
}
