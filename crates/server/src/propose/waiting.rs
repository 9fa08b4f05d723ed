//! The queued requests and the callers that wait for results: the data guarded by the lock of
//! [`Proposals`](super::Proposals).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use api::status::Status;
use bytes::{Bytes, BytesMut};
use prost::encoding::{WireType, encode_key, encode_varint};
use state::{ApplyResult, Command, command};
use tokio::sync::oneshot;

use crate::admission::{ConnectionId, FairQueue, SMALL_BYTES};
use crate::spans::Proposal;

/// A batch is full once it has this many bytes. A larger request is alone in its batch, so that no other request
/// waits until it is written.
const BATCH_BYTES: usize = 512 * 1024;
/// While this many bytes are in flight, only small requests leave the queue, because a request waits for all entries
/// before it in the log. That allows two entries of 1 MiB: the member writes one while it applies the other.
const IN_FLIGHT_BYTES: usize = 2 * 1024 * 1024;

/// The requests of a member that are not proposed yet, and all waiting callers.
#[derive(Debug)]
pub(super) struct Waiting {
    /// The id of the next request.
    pub(super) next_id: u64,
    /// A request that is alone in its batch and has had its turn. It is proposed before the open batch.
    closed: Option<Batch>,
    /// The open batch. While nothing is queued, requests are added to it directly.
    gathering: Batch,
    /// The requests that did not fit into the open batch. They get their ids when they leave the queue.
    queued: FairQueue<(Command, Waiter)>,
    /// The number of proposed entries that this member has not applied yet.
    pub(super) in_flight: usize,
    /// The last id and the size of each proposed batch that is not small. A batch counts while that id is awaited.
    large_batches: Vec<(u64, usize)>,
    /// The id after the id of the last proposed request.
    pub(super) sent_id: u64,
    /// The id after the id of the last request proposed while there was a leader.
    pub(super) led_id: u64,
    pub(super) waiters: Waiters,
    /// Whether a task is about to propose the queued requests.
    pub(super) leaving: bool,
    pub(super) stopped: bool,
}

/// Encoded requests with ascending ids. Missing ids in between were used for leases.
#[derive(Debug, Default)]
pub(super) struct Batch {
    requests: BytesMut,
    pub(super) first_id: u64,
    /// The id after the last one.
    pub(super) end_id: u64,
}

impl Waiting {
    /// Creates an empty queue. `first_id` is the id of the first request.
    pub(super) fn new(first_id: u64) -> Self {
        Self {
            next_id: first_id,
            closed: None,
            gathering: Batch::default(),
            queued: FairQueue::default(),
            in_flight: 0,
            large_batches: Vec::new(),
            sent_id: first_id,
            led_id: first_id,
            waiters: Waiters { base: first_id, slots: VecDeque::new() },
            leaving: false,
            stopped: false,
        }
    }

    /// Returns an id that no request will have.
    pub(super) fn take_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.waiters.skip();
        id
    }

    /// Adds a request to the open batch or to the queue.
    ///
    /// A request enters the batch only if no request of its connection is queued, so a connection's requests get
    /// their ids in order. The member's own commands pass the queue. That is safe, because a queued request has no effect
    /// and no response yet: it could as well have arrived later.
    pub(super) fn push(&mut self, command: &Command, waiter: Waiter) {
        if (command.own.is_some() && !command.is_alone()) || self.may_gather(command) {
            self.gather(command, waiter);
        } else {
            let connection = ConnectionId::new(command.connection);
            let bytes = command.request_len(self.next_id);
            self.queued.push(connection, bytes, (command.clone(), waiter));
        }
    }

    fn may_gather(&self, command: &Command) -> bool {
        self.queued.is_empty() && self.gathering.has_room() && self.shares_batch(command)
    }

    fn shares_batch(&self, command: &Command) -> bool {
        !command.is_alone() && command.request_len(self.next_id) <= BATCH_BYTES
    }

    /// Whether the command may need a further entry.
    pub(super) fn begins_batch(&self, command: &Command) -> bool {
        self.gathering.requests.is_empty() || !self.may_gather(command)
    }

    fn gather(&mut self, command: &Command, waiter: Waiter) {
        let id = self.next_id;
        self.next_id += 1;
        if self.gathering.requests.is_empty() {
            self.gathering.first_id = id;
        }
        self.gathering.end_id = id + 1;
        command.encode(id, &mut self.gathering.requests);
        self.waiters.push(waiter);
    }

    /// If more than `bytes_max` are queued, removes a request of the connection that has the most.
    pub(super) fn shed(&mut self, bytes_max: usize) -> Option<Waiter> {
        self.queued.shed(bytes_max).map(|(_, waiter)| waiter)
    }

    /// Removes the callers that timed out, and returns them with the ids of their requests. A queued request is
    /// removed, too, and counts as the newest. A request in a batch is [left out](Entry::keep_awaited) later.
    pub(super) fn expire(&mut self, now: Duration) -> Vec<(u64, Waiter)> {
        let mut expired = self.waiters.expired(now);
        let queued = self.queued.cancel_late(|(_, waiter)| waiter.deadline <= now);
        expired.extend(queued.into_iter().map(|(_, waiter)| (u64::MAX, waiter)));
        expired
    }

    /// Whether no caller waits.
    pub(super) fn is_idle(&self) -> bool {
        self.waiters.slots.is_empty() && self.queued.is_empty()
    }

    /// Rejects all further requests. Dropping the waiters notifies their callers.
    pub(super) fn stop(&mut self) {
        self.stopped = true;
        self.closed = None;
        self.gathering = Batch::default();
        self.queued = FairQueue::default();
        self.waiters.slots.clear();
    }

    /// Takes the batch to propose next. Batches leave in the order of their ids.
    pub(super) fn next_batch(&mut self) -> Option<Batch> {
        self.large_batches.retain(|(id, _)| self.waiters.is_awaited(*id));
        let batch = self.closed.take().or_else(|| self.fill())?;
        if batch.requests.len() >= SMALL_BYTES {
            self.large_batches.push((batch.end_id - 1, batch.requests.len()));
        }
        Some(batch)
    }

    /// Fills the open batch with the queued requests whose turn it is, and takes it.
    fn fill(&mut self) -> Option<Batch> {
        // The end of an entry in flight calls this again, so a request that stays queued is not forgotten.
        let is_congested = self.in_flight > 0
            && self.large_batches.iter().map(|(_, bytes)| bytes).sum::<usize>() >= IN_FLIGHT_BYTES;
        while self.gathering.has_room() {
            let Some((place, bytes, (next, _))) = self.queued.heads().next() else { break };
            if is_congested && bytes >= SMALL_BYTES {
                break;
            }
            let shares_batch = self.shares_batch(next);
            let (command, waiter) = self.queued.serve(place).expect("the request is a head of the queue");
            if !shares_batch {
                // The request takes its turn now, because the member's own commands may never leave the open batch empty.
                let earlier = self.take_gathered();
                self.gather(&command, waiter);
                self.closed = self.take_gathered();
                return earlier.or_else(|| self.closed.take());
            }
            self.gather(&command, waiter);
        }
        self.take_gathered()
    }

    fn take_gathered(&mut self) -> Option<Batch> {
        (!self.gathering.requests.is_empty()).then(|| std::mem::take(&mut self.gathering))
    }
}

impl Batch {
    fn has_room(&self) -> bool {
        self.requests.len() < BATCH_BYTES
    }

    pub(super) fn entry(self, origin: u64) -> Entry {
        let Self { mut requests, first_id, end_id } = self;
        let requests_len = requests.len();
        encode_key(2, WireType::Varint, &mut requests);
        encode_varint(origin, &mut requests);
        Entry { bytes: requests.freeze(), requests_len, first_id, end_id }
    }
}

/// A batch that is being proposed, encoded as `etcdrs.Batch`.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) bytes: Bytes,
    /// The length of the requests. The bytes after them are the fields of the whole batch.
    requests_len: usize,
    pub(super) first_id: u64,
    /// The id after the last one.
    pub(super) end_id: u64,
}

impl Entry {
    /// Removes the requests for which no caller waits. Returns the latest time until which a caller waits, or
    /// `None` if no caller does.
    ///
    /// A caller may leave at any moment, so `awaited_until` is asked once for each request.
    pub(super) fn keep_awaited(
        &mut self,
        mut awaited_until: impl FnMut(u64) -> Option<Duration>,
    ) -> Option<Duration> {
        let (requests, rest) = self.bytes.split_at(self.requests_len);
        let mut latest = None;
        let mut offset = 0;
        // A copy is made only once a request is left out.
        let mut kept: Option<Vec<u8>> = None;
        for (id, request) in command::requests(requests) {
            let until = awaited_until(id);
            match (until, &mut kept) {
                (Some(_), Some(kept)) => kept.extend_from_slice(request),
                (None, None) => kept = Some(requests[..offset].to_vec()),
                (Some(_), None) | (None, Some(_)) => {}
            }
            latest = latest.max(until);
            offset += request.len();
        }
        if let Some(kept) = kept {
            self.bytes = [&kept, rest].concat().into();
            self.requests_len = kept.len();
        }
        latest
    }
}

/// A caller that waits for a result.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) sender: oneshot::Sender<ApplyResult>,
    /// When the request times out. The timeout is the same for all requests.
    pub(super) deadline: Duration,
    /// When the client stops waiting; at the latest the deadline.
    pub(super) until: Duration,
    /// Times the proposal, if the call is sampled for tracing.
    pub(super) traced: Option<Arc<Proposal>>,
}

/// Waiters by request id. Ids are consecutive and completed nearly in order, so a queue with gaps is used as
/// the map.
#[derive(Debug)]
pub(super) struct Waiters {
    /// The id of the first slot.
    pub(super) base: u64,
    slots: VecDeque<Option<Waiter>>,
}

impl Waiters {
    fn push(&mut self, waiter: Waiter) {
        self.slots.push_back(Some(waiter));
    }

    /// Skips an id for which no caller waits.
    fn skip(&mut self) {
        if self.slots.is_empty() {
            self.base += 1;
        } else {
            self.slots.push_back(None);
        }
    }

    fn get(&self, id: u64) -> Option<&Waiter> {
        self.slots.get(usize::try_from(id.checked_sub(self.base)?).ok()?)?.as_ref()
    }

    /// Whether a caller still waits for this request.
    pub(super) fn is_awaited(&self, id: u64) -> bool {
        self.get(id).is_some_and(|waiter| !waiter.sender.is_closed())
    }

    /// The time until which the caller of this request waits; `None` if it has left or that time is over.
    pub(super) fn awaited_until(&self, id: u64, now: Duration) -> Option<Duration> {
        let waiter = self.get(id)?;
        (waiter.until > now && !waiter.sender.is_closed()).then_some(waiter.until)
    }

    pub(super) fn take(&mut self, id: u64) -> Option<Waiter> {
        let slot = usize::try_from(id.checked_sub(self.base)?).ok()?;
        let waiter = self.slots.get_mut(slot)?.take();
        self.trim();
        waiter
    }

    /// Returns the error to the callers of these requests, and returns their number.
    pub(super) fn fail(&mut self, first_id: u64, end_id: u64, status: Status) -> u64 {
        let mut told = 0;
        for id in first_id..end_id {
            if let Some(waiter) = self.take(id) {
                told += 1;
                drop(waiter.sender.send(Err(status)));
            }
        }
        told
    }

    /// Removes the waiters that timed out. Requests may pass each other in the queue, so any waiter may be late.
    fn expired(&mut self, now: Duration) -> Vec<(u64, Waiter)> {
        let slots = (self.base..).zip(&mut self.slots);
        let expired =
            slots.filter_map(|(id, slot)| Some((id, slot.take_if(|waiter| waiter.deadline <= now)?)));
        let expired = expired.collect();
        self.trim();
        expired
    }

    fn trim(&mut self) {
        while let Some(None) = self.slots.front() {
            self.slots.pop_front();
            self.base += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn waiters(count: u64) -> (Waiters, Vec<oneshot::Receiver<ApplyResult>>) {
        let mut waiters = Waiters { base: 1, slots: VecDeque::new() };
        let receivers = (1..=count)
            .map(|id| {
                let (sender, receiver) = oneshot::channel();
                let deadline = Duration::from_secs(id);
                waiters.push(Waiter { sender, deadline, until: deadline, traced: None });
                receiver
            })
            .collect();
        (waiters, receivers)
    }

    #[test]
    fn each_waiter_is_found_by_its_id_once() {
        let (mut waiters, _receivers) = waiters(3);
        assert!(waiters.take(2).is_some());
        assert!(waiters.take(2).is_none());
        assert!(waiters.take(1).is_some());
        assert_eq!((waiters.base, waiters.slots.len()), (3, 1));
        assert!(waiters.take(0).is_none());
        assert!(waiters.take(9).is_none());
    }

    #[test]
    fn only_requests_with_a_waiting_caller_are_awaited() {
        let (mut waiters, mut receivers) = waiters(4);
        drop(receivers.remove(1));
        waiters.take(3);
        let awaited: Vec<u64> = (0..6).filter(|id| waiters.is_awaited(*id)).collect();
        assert_eq!(awaited, [1, 4]);
    }

    #[test]
    fn only_expired_waiters_are_removed() {
        let (mut waiters, _receivers) = waiters(4);
        waiters.take(3);
        assert_eq!(waiters.expired(Duration::from_secs(2)).len(), 2);
        assert_eq!(waiters.base, 4);
        assert!(waiters.take(4).is_some());
    }

    /// Regression: a caller left while its entry was trimmed. The entry kept a wrong length, and the next attempt
    /// to propose it crashed the member.
    #[test]
    fn an_entry_stays_well_formed_whenever_its_callers_leave() {
        const REQUESTS: u64 = 4;
        const ATTEMPTS: u64 = 3;
        // Each digit of `leaving` tells how often the caller of one request is found waiting.
        for leaving in 0..(ATTEMPTS + 1).pow(4) {
            let stays = |id: u64| (leaving >> (2 * id)) & 3;
            let mut batch = Batch::default();
            for id in 0..REQUESTS {
                Command::put(format!("request {id}").into()).encode(id + 1, &mut batch.requests);
            }
            let mut entry = batch.entry(3);
            let mut asked = std::collections::BTreeMap::new();
            for attempt in 1..=ATTEMPTS {
                let until = entry.keep_awaited(|id| {
                    let count = asked.entry(id).and_modify(|count| *count += 1).or_insert(1);
                    (*count <= stays(id - 1)).then(|| Duration::from_secs(id))
                });
                let waiting: Vec<u64> = (1..=REQUESTS).filter(|id| stays(id - 1) >= attempt).collect();
                let decoded = api::internal::Batch::decode(entry.bytes.clone()).unwrap();
                assert_eq!(decoded.requests.iter().map(|request| request.id).collect::<Vec<_>>(), waiting);
                assert_eq!((decoded.proposer, until), (3, waiting.last().map(|id| Duration::from_secs(*id))));
            }
        }
    }

    #[test]
    fn a_batch_decodes_to_the_requests_it_contains() {
        let put = api::etcdserverpb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
        let mut batch = Batch::default();
        let put = Bytes::from(put.encode_to_vec());
        Command::put(put.clone()).encode(7, &mut batch.requests);
        Command::lease_revoke(&api::etcdserverpb::LeaseRevokeRequest { id: 5 })
            .in_term(300)
            .encode(8, &mut batch.requests);
        let decoded = api::internal::Batch::decode(batch.entry(3).bytes).unwrap();
        assert_eq!(decoded.proposer, 3);
        let of = |request: &api::internal::Request| (request.id, request.term);
        assert_eq!(decoded.requests.iter().map(of).collect::<Vec<_>>(), [(7, 0), (8, 300)]);
        use api::internal::request::Command as Decoded;
        assert_eq!(decoded.requests[0].command, Some(Decoded::Put(put)));
        assert!(matches!(decoded.requests[1].command, Some(Decoded::LeaseRevoke(_))));
    }
}
