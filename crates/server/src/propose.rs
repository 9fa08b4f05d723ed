//! Turns requests into log entries and returns the results to the callers.
//!
//! Requests are batched. An entry takes all requests that a connection has received together. While many
//! entries of this member are in flight, new requests gather in a batch, which is proposed once an earlier entry
//! is applied. So the cost of an entry is shared by more requests the higher the load is. A single request is
//! proposed at once. Requests that do not fit into the batch [take turns](crate::admission::FairQueue) by connection,
//! after the member's own commands. Large requests also wait while many bytes are in flight.
//!
//! ```text
//! propose ──►  Waiting  ──► node.submit(entry) ──► log, disk, commit ──► Applier
//!    ▲                                                                      │
//!    └────────── result by request id ◄── Waiting ◄─────────────────────────┘
//! ```
//!
//! The result comes from this member's own Applier, so that a client reads its own writes on this member.
//!
//! As in etcd, a proposed request may take effect although its caller got an error or a timeout. But a
//! request that has not reached a leader by then never takes effect: it could overwrite newer writes. So
//! before each attempt to propose an entry, requests whose callers no longer wait are [removed](Sent) from
//! it.

pub(crate) mod read;
mod responses;
#[cfg(test)]
mod thread_tests;
mod waiting;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::status::{self, Status};
#[cfg(not(test))]
use parking_lot::{Mutex, MutexGuard};
use raftlog::{Awaited, Node, ProposeError, Submission};
use state::{ApplyResult, Command};
#[cfg(test)]
use testing::races::sync::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use self::waiting::{Entry, Waiter, Waiting};
use crate::admission::{BACKLOG_MAX, PROPOSAL_BYTES_MAX};
use crate::clock::Clock;
use crate::counter::Counter;
use crate::spans::Proposal;

/// The maximum number of this member's entries in flight. Further requests are batched, and wait for a sync before they
/// wait for their own. Measured: with 4, a put takes a third longer if syncs are slow, and up to 5 % less CPU time if they
/// are fast.
const IN_FLIGHT_MAX: usize = 32;

/// How long after its deadline a request may reach the leader, if others in its entry are still awaited. Without this
/// time, a client with very short deadlines would delay the writes of others.
const SHARED_ENTRY_GRACE: Duration = Duration::from_millis(100);

/// The proposals of this member, shared by all connections and the Applier.
#[derive(Debug)]
pub(crate) struct Proposals {
    log: OnceLock<Box<dyn Log>>,
    /// The runtime of the callers; none in tests.
    runtime: OnceLock<Handle>,
    clock: Clock,
    /// The proposer id of this run of the member, stored in its entries. Request ids count on from it.
    origin: u64,
    request_bytes_max: usize,
    in_flight_max: usize,
    queued_bytes_max: usize,
    timeout: Duration,
    /// The number of proposals that failed or timed out.
    pub(crate) failures: Counter,
    /// Guards all queued and waiting requests. The lock is taken once per request, once per applied batch,
    /// and before each read that is only needed for a response. It is never held while blocking.
    waiting: Mutex<Waiting>,
}

/// The log that accepts entries.
trait Log: std::fmt::Debug + Send + Sync {
    /// The number of committed entries that wait to be applied.
    fn backlog(&self) -> u64;
    fn has_leader(&self) -> bool;
    /// Proposes an entry. `sent` is notified if that fails later.
    fn submit(&self, sent: Sent) -> Result<(), ProposeError>;
}

impl Log for Node {
    fn backlog(&self) -> u64 {
        self.backlog()
    }
    fn has_leader(&self) -> bool {
        self.leadership().borrow().leader.is_some()
    }
    fn submit(&self, sent: Sent) -> Result<(), ProposeError> {
        self.submit_awaited(sent)
    }
}

/// An entry in flight. raftlog calls [`awaited`](Submission::awaited) before each attempt to propose it.
struct Sent {
    proposals: Arc<Proposals>,
    entry: Entry,
}

impl Submission for Sent {
    fn awaited(&mut self) -> Option<Awaited> {
        let now = self.proposals.clock.now();
        let waiting = self.proposals.waiting.lock();
        let mut first = Duration::MAX;
        let awaited_until =
            |id| waiting.waiters.awaited_until(id, now).inspect(|until| first = first.min(*until));
        // A leader refuses an entry that arrives later. The next attempt has only the requests that are still awaited.
        let until = self.entry.keep_awaited(awaited_until)?.min(first.saturating_add(SHARED_ENTRY_GRACE));
        Some(Awaited { data: self.entry.bytes.clone(), patience: Some(until.saturating_sub(now)) })
    }

    fn failed(self, error: ProposeError) {
        self.proposals.failed(self.entry.first_id, self.entry.end_id, &error);
    }
}

impl Proposals {
    pub(crate) fn new(member_id: u64, clock: Clock, request_bytes_max: usize, timeout: Duration) -> Self {
        // Built as in etcd from the member id, the start time and a counter. The lower 48 bits are
        // incremented for each request.
        let origin = (member_id & 0xffff) << 48 | (clock.unix_millis() & 0xff_ffff_ffff) << 8;
        Self {
            log: OnceLock::new(),
            queued_bytes_max: PROPOSAL_BYTES_MAX,
            runtime: OnceLock::new(),
            clock,
            origin,
            request_bytes_max,
            // A simulation lowers the limit, so that its few clients reach it.
            in_flight_max: clock.host.limit("entries in flight", IN_FLIGHT_MAX).max(4),
            timeout,
            failures: Counter::default(),
            waiting: Mutex::new(Waiting::new(origin + 1)),
        }
    }

    /// Lets the queue hold all requests that the member has received.
    pub(crate) fn with_room_for(self, request_bytes: usize) -> Self {
        Self { queued_bytes_max: request_bytes.max(PROPOSAL_BYTES_MAX), ..self }
    }

    /// Sets the node that receives proposals. Until then they are rejected. The current runtime must be the
    /// callers' runtime.
    pub(crate) fn connect(&self, node: Node) {
        self.runtime.get_or_init(Handle::current);
        self.connect_to(Box::new(node));
    }

    fn connect_to(&self, log: Box<dyn Log>) {
        assert!(self.log.set(log).is_ok(), "a member has one log");
    }

    /// Whether this run of the member proposed the entry.
    pub(crate) fn is_ours(&self, proposer: u64) -> bool {
        proposer == self.origin
    }

    /// Whether a caller still waits for the result of this request.
    pub(crate) fn is_awaited(&self, id: u64) -> bool {
        self.waiting.lock().waiters.is_awaited(id)
    }

    /// The number of proposed entries that this member has not applied yet.
    pub(crate) fn in_flight(&self) -> usize {
        self.waiting.lock().in_flight
    }

    /// A new lease id for a client that did not choose one: positive and unique.
    pub(crate) fn next_lease_id(&self) -> i64 {
        let id = self.waiting.lock().take_id();
        i64::try_from(id & (u64::MAX >> 1)).expect("the sign bit is cleared")
    }

    /// Proposes `command` and waits until this member has applied it.
    pub(crate) async fn propose(self: &Arc<Self>, command: Command) -> ApplyResult {
        let traced = Proposal::begin();
        let answer = match self.enqueue(&command, traced.clone()) {
            Ok(answer) => answer.await.unwrap_or(Err(status::STOPPED)),
            Err(status) => Err(status),
        };
        if let Some(traced) = &traced {
            traced.end();
        }
        if let (Some(name), Err(status)) = (command.own, &answer)
            && ![status::STOPPED, status::COMPACTED].contains(status)
        {
            tracing::warn!(command = name, error = status.text(), "a command of this member failed");
        }
        answer
    }

    fn enqueue(
        self: &Arc<Self>,
        command: &Command,
        traced: Option<Arc<Proposal>>,
    ) -> Result<oneshot::Receiver<ApplyResult>, Status> {
        let (sender, receiver) = oneshot::channel();
        let deadline = self.clock.now() + self.timeout;
        let mut waiting = self.waiting.lock();
        let id = waiting.next_id;
        if waiting.stopped {
            return Err(status::STOPPED);
        }
        // A member has few commands of its own in flight, and they end the leases and alarms of its clients.
        if command.own.is_none() {
            self.admit_as(id, command)?;
            // The backlog counts entries, so only a request that starts a new batch is rejected because of it.
            if waiting.begins_batch(command) && self.log.get().is_some_and(|log| log.backlog() > BACKLOG_MAX)
            {
                return Err(status::REQUEST_TOO_MANY_REQUESTS);
            }
        }
        let until = command.until.map_or(deadline, |until| until.min(deadline));
        waiting.push(command, Waiter { sender, deadline, until, traced });
        // A queued request has not reached the log, so its refusal is definite.
        while let Some(waiter) = waiting.shed(self.queued_bytes_max) {
            drop(waiter.sender.send(Err(status::REQUEST_TOO_MANY_REQUESTS)));
        }
        if waiting.in_flight < self.in_flight_max && !std::mem::replace(&mut waiting.leaving, true) {
            drop(waiting);
            let proposals = Arc::clone(self);
            self.run(move || proposals.send(proposals.waiting.lock()));
        }
        Ok(receiver)
    }

    /// Runs `work` in a task of its own. If a connection calls this, the task begins once the connection has
    /// handled everything that it has received.
    fn run(&self, work: impl FnOnce() + Send + 'static) {
        match self.runtime.get() {
            Some(runtime) => drop(runtime.spawn(async move { work() })),
            #[cfg(test)]
            None if testing::races::is_checking() => drop(testing::races::spawn(work)),
            None => work(),
        }
    }

    /// Returns an error if the command is too large, as [`propose`](Self::propose) does.
    pub(crate) fn admit(&self, command: &Command) -> Result<(), Status> {
        self.admit_as(self.waiting.lock().next_id, command)
    }

    fn admit_as(&self, id: u64, command: &Command) -> Result<(), Status> {
        if command.request_len(id) - command.author_len() > self.request_bytes_max {
            return Err(status::REQUEST_TOO_LARGE);
        }
        Ok(())
    }

    /// Passes batches to the log until the maximum number is in flight. The lock is released first, because a
    /// stopped log reports the failure during the call.
    fn send(self: &Arc<Self>, mut waiting: MutexGuard<'_, Waiting>) {
        waiting.leaving = false;
        let mut leaving = Vec::new();
        while waiting.in_flight < self.in_flight_max
            && let Some(batch) = waiting.next_batch()
        {
            waiting.in_flight += 1;
            waiting.sent_id = batch.end_id;
            if self.has_leader() {
                waiting.led_id = batch.end_id;
            }
            leaving.push(batch);
        }
        drop(waiting);
        for batch in leaving {
            let first_id = batch.first_id;
            let end_id = batch.end_id;
            let sent = Sent { proposals: Arc::clone(self), entry: batch.entry(self.origin) };
            let submitted = match self.log.get() {
                Some(log) => log.submit(sent),
                None => Err(ProposeError::NotLeader { leader: None }),
            };
            if let Err(error) = submitted {
                self.failed(first_id, end_id, &error);
            }
        }
    }

    fn has_leader(&self) -> bool {
        self.log.get().is_some_and(|log| log.has_leader())
    }

    /// Rejects all further and waiting requests.
    pub(crate) fn stop(&self) {
        self.waiting.lock().stop();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

    use api::internal::request::Command as Decoded;
    use bytes::Bytes;
    use prost::Message as _;

    use super::*;

    const MIB: usize = 1024 * 1024;

    fn proposals() -> Arc<Proposals> {
        Arc::new(Proposals::new(1, Clock::start(host::Host::REAL), 1024, Duration::from_secs(7)))
    }

    /// A log with the given number of unapplied entries. It counts the entries it receives.
    #[derive(Debug, Clone, Default)]
    struct Behind {
        backlog: Arc<AtomicU64>,
        entries: Arc<AtomicU64>,
        leaderless: Arc<AtomicBool>,
    }

    impl Log for Behind {
        fn backlog(&self) -> u64 {
            self.backlog.load(Ordering::Relaxed)
        }
        fn has_leader(&self) -> bool {
            !self.leaderless.load(Ordering::Relaxed)
        }
        fn submit(&self, _: Sent) -> Result<(), ProposeError> {
            self.entries.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }
    }

    /// Takes all waiting requests as the log would. Returns the commands of each entry.
    fn proposed(proposals: &Arc<Proposals>) -> Vec<Vec<Decoded>> {
        proposals.waiting.lock().in_flight = 0;
        let batches = std::iter::from_fn(|| proposals.waiting.lock().next_batch());
        let entries = batches.filter_map(|batch| {
            Sent { proposals: Arc::clone(proposals), entry: batch.entry(proposals.origin) }.awaited()
        });
        let requests = entries.map(|awaited| api::internal::Batch::decode(awaited.data).unwrap().requests);
        requests
            .map(|requests| requests.into_iter().filter_map(|request| request.command).collect())
            .collect()
    }

    /// Proposals whose log takes nothing more.
    fn stalled() -> Arc<Proposals> {
        let proposals = Proposals::new(1, Clock::start(host::Host::REAL), 2 * MIB, Duration::from_secs(3600));
        proposals.waiting.lock().in_flight = IN_FLIGHT_MAX;
        Arc::new(proposals)
    }

    /// A put whose bytes all have the value `mark`.
    fn marked(connection: u64, mark: u8, bytes: usize) -> Command {
        Command::put(vec![mark; bytes].into()).on_connection(connection)
    }

    fn mark(command: &Decoded) -> Option<u8> {
        if let Decoded::Put(put) = command { put.first().copied() } else { None }
    }

    /// Regression: a small put waited for all large puts of another connection.
    #[test]
    fn own_commands_and_modest_connections_pass_large_requests() {
        let proposals = stalled();
        let mut commands: Vec<_> = (10..13).map(|mark| marked(1, mark, MIB)).collect();
        commands.extend([marked(1, 13, 10), marked(2, 20, 10)]);
        commands.push(Command::lease_expire(&api::internal::LeaseExpire { ids: vec![1] }));
        let _waiting: Vec<_> =
            commands.iter().map(|command| proposals.enqueue(command, None).unwrap()).collect();
        let entries: Vec<Vec<_>> =
            proposed(&proposals).iter().map(|entry| entry.iter().map(mark).collect()).collect();
        assert_eq!(entries, [&[None, Some(20)][..], &[Some(10)], &[Some(11)], &[Some(12)], &[Some(13)]]);
    }

    /// Regression: a request that needs an entry of its own waited until no command of the member was waiting.
    #[test]
    fn own_commands_do_not_starve_a_request_that_is_alone_in_its_entry() {
        let change = Command::auth_change(api::internal::auth_change::Change::RoleAdd(Default::default()));
        let expiry = Command::lease_expire(&api::internal::LeaseExpire { ids: vec![1] });
        for alone in [marked(1, 1, MIB), change] {
            let proposals = stalled();
            let mut responses = vec![proposals.enqueue(&alone, None).unwrap()];
            let mut end_id = proposals.origin + 1;
            let entries = [(); 3].map(|()| {
                responses.push(proposals.enqueue(&expiry, None).unwrap());
                let batch = proposals.waiting.lock().next_batch().unwrap();
                assert_eq!(std::mem::replace(&mut end_id, batch.end_id), batch.first_id, "ids ascend");
                let requests = api::internal::Batch::decode(batch.entry(0).bytes).unwrap().requests;
                let is_own = |request: &api::internal::Request| {
                    matches!(request.command, Some(Decoded::LeaseExpire(_)))
                };
                requests.iter().map(is_own).collect::<Vec<_>>()
            });
            assert_eq!(entries, [&[true][..], &[false], &[true, true]]);
        }
    }

    /// Regression: a small put waited for four large entries.
    #[test]
    fn large_requests_wait_while_many_bytes_are_in_flight() {
        let ends: [fn(&Arc<Proposals>, u64, u64); 2] = [
            |proposals, first_id, end_id| {
                let results = (first_id..end_id).map(|id| (id, Err(status::KEY_NOT_FOUND)));
                proposals.applied(results.collect(), 1, Duration::ZERO);
            },
            |proposals, first_id, end_id| proposals.failed(first_id, end_id, &ProposeError::LeaderChanged),
        ];
        for (bytes, per_entry) in [(MIB, 1), (3 * MIB / 2, 1), (MIB / 2 - 20, 2)] {
            for end in ends {
                let log = Behind::default();
                let proposals = stalled();
                proposals.connect_to(Box::new(log.clone()));
                let entries = || log.entries.load(Ordering::Relaxed);
                let large = marked(1, 1, bytes);
                let _greedy: Vec<_> = (0..20).map(|_| proposals.enqueue(&large, None).unwrap()).collect();
                proposals.applied(Vec::new(), IN_FLIGHT_MAX, Duration::ZERO);
                // Two entries of two requests stay just below the limit.
                let in_flight = 1 + per_entry;
                assert_eq!(entries(), in_flight, "{bytes}");
                let _modest = proposals.enqueue(&marked(2, 2, 10), None).unwrap();
                assert_eq!(entries(), in_flight + 1, "the small request is proposed at once");
                let first_id = proposals.origin + 1;
                end(&proposals, first_id, first_id + per_entry);
                assert_eq!(entries(), in_flight + 2, "{bytes}");
            }
        }
    }

    #[test]
    fn the_requests_of_a_connection_keep_their_order() {
        let sizes = [10, 300_000, 600_000];
        // Each digit chooses the size and the connection of a request.
        for choice in (0..6_usize.pow(5)).step_by(23) {
            let proposals = stalled();
            let digit = |at: u8| choice / 6_usize.pow(at.into()) % 6;
            let enqueue =
                |at| proposals.enqueue(&marked(digit(at) as u64 / 3, at, sizes[digit(at) % 3]), None);
            let _waiting: Vec<_> = (0..5).map(enqueue).collect();
            let mut order: Vec<_> = proposed(&proposals).iter().flatten().filter_map(mark).collect();
            let mut expected: Vec<_> = (0..5).collect();
            for marks in [&mut order, &mut expected] {
                marks.sort_by_key(|at| digit(*at) / 3);
            }
            assert_eq!(order, expected, "{choice}");
        }
    }

    #[test]
    fn a_change_of_permissions_is_alone_in_its_entry() {
        let proposals = stalled();
        let change = Command::auth_change(api::internal::auth_change::Change::RoleAdd(Default::default()));
        let commands = [&marked(0, 1, 10), &change, &change, &marked(0, 2, 10), &marked(0, 3, 10)];
        let _waiting = commands.map(|command| proposals.enqueue(command, None).unwrap());
        assert_eq!(proposed(&proposals).iter().map(Vec::len).collect::<Vec<_>>(), [1, 1, 1, 2]);
    }

    #[test]
    fn a_full_queue_refuses_the_connection_with_the_most_bytes() {
        let proposals = stalled();
        let large = marked(1, 1, MIB);
        let is_refused = |response: &mut oneshot::Receiver<ApplyResult>| {
            response.try_recv().is_ok_and(|result| result.unwrap_err() == status::REQUEST_TOO_MANY_REQUESTS)
        };
        let mut greedy: Vec<_> = (0..70).map(|_| proposals.enqueue(&large, None).unwrap()).collect();
        let accepted = PROPOSAL_BYTES_MAX / MIB - 1;
        assert_eq!(greedy.iter_mut().position(is_refused), Some(accepted));
        let mut modest = proposals.enqueue(&marked(2, 2, MIB), None).unwrap();
        assert!(!is_refused(&mut modest));
        assert_eq!(greedy.iter_mut().position(is_refused), Some(accepted - 1));
    }

    #[tokio::test]
    async fn requests_that_a_task_makes_together_share_an_entry() {
        let log = Behind::default();
        let proposals = proposals();
        proposals.runtime.get_or_init(Handle::current);
        proposals.connect_to(Box::new(log.clone()));
        for entries in 1..=2 {
            let _waiting = [(); 10].map(|()| proposals.enqueue(&Command::put(Bytes::new()), None).unwrap());
            tokio::task::yield_now().await;
            assert_eq!(log.entries.load(Ordering::Relaxed), entries);
            assert!(proposals.waiting.lock().next_batch().is_none());
        }
    }

    #[test]
    fn requests_are_rejected_while_over_five_thousand_entries_wait_to_be_applied() {
        let log = Behind::default();
        let proposals = proposals();
        proposals.connect_to(Box::new(log.clone()));
        proposals.waiting.lock().in_flight = IN_FLIGHT_MAX - 2;
        let put = Command::put(Bytes::new());
        let mut waiting = Vec::new();
        // The last request joins an existing batch, so it adds no entry.
        for (behind, accepted) in
            [(0, true), (5000, true), (5001, false), (9999, false), (5000, true), (9999, true)]
        {
            log.backlog.store(behind, Ordering::Relaxed);
            let enqueued = proposals.enqueue(&put, None);
            assert_eq!(enqueued.is_ok(), accepted, "{behind} entries behind");
            match enqueued {
                Ok(answer) => waiting.push(answer),
                Err(refusal) => assert_eq!(refusal, status::REQUEST_TOO_MANY_REQUESTS),
            }
        }
        assert_eq!(waiting.len(), 4);
        assert_eq!(
            log.entries.load(Ordering::Relaxed),
            2,
            "the other requests are queued until one is applied"
        );
        // Requests accepted earlier still get their results.
        let first = proposals.origin + 1;
        proposals.applied(vec![(first, Err(status::KEY_NOT_FOUND))], 1, Duration::ZERO);
        assert_eq!(waiting.remove(0).blocking_recv().unwrap().unwrap_err(), status::KEY_NOT_FOUND);
        assert_eq!(log.entries.load(Ordering::Relaxed), 3);
    }

    /// Regression: the expiry of a thousand leases exceeded a small `--max-request-bytes`, so they never ended.
    #[test]
    fn limits_for_clients_do_not_refuse_the_members_own_commands() {
        let log = Behind::default();
        let proposals = proposals();
        proposals.connect_to(Box::new(log.clone()));
        let large = Command::put(vec![0; 2000].into());
        assert_eq!(proposals.enqueue(&large, None).unwrap_err(), status::REQUEST_TOO_LARGE);
        log.backlog.store(BACKLOG_MAX + 1, Ordering::Relaxed);
        let expiry = Command::lease_expire(&api::internal::LeaseExpire { ids: vec![i64::MAX; 1000] });
        let _waiting = proposals.enqueue(&expiry, None).unwrap();
        assert_eq!(log.entries.load(Ordering::Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_times_out_on_time_after_any_idle_time() {
        let proposals = proposals();
        proposals.connect_to(Box::new(Behind::default()));
        tokio::spawn(Arc::clone(&proposals).expire());
        for idle_millis in (0..12_000).step_by(130) {
            tokio::time::sleep(Duration::from_millis(idle_millis)).await;
            let began = tokio::time::Instant::now();
            assert_eq!(proposals.propose(Command::put(Bytes::new())).await.unwrap_err(), status::TIMEOUT);
            assert!((7000..=7502).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
        }
    }

    #[test]
    fn the_timeout_error_tells_whether_a_leader_may_have_got_the_request() {
        let log = Behind::default();
        let proposals = proposals();
        proposals.connect_to(Box::new(log.clone()));
        let put = Command::put(Bytes::new());
        let late = Duration::from_secs(3600);
        let expired = |answer: oneshot::Receiver<ApplyResult>| {
            proposals.expire_at(late);
            answer.blocking_recv().unwrap().unwrap_err()
        };
        assert_eq!(expired(proposals.enqueue(&put, None).unwrap()), status::TIMEOUT);
        let heard = proposals.enqueue(&put, None).unwrap();
        log.leaderless.store(true, Ordering::Relaxed);
        assert_eq!(expired(heard), status::TIMEOUT_DUE_TO_CONNECTION_LOST);
        proposals.applied(Vec::new(), IN_FLIGHT_MAX, Duration::ZERO);
        assert_eq!(expired(proposals.enqueue(&put, None).unwrap()), status::CONTEXT_DEADLINE_EXCEEDED);
    }

    #[test]
    fn an_id_used_for_a_lease_does_not_split_a_batch() {
        let proposals = proposals();
        proposals.waiting.lock().in_flight = IN_FLIGHT_MAX;
        let first = proposals.enqueue(&Command::put(Bytes::new()), None).unwrap();
        proposals.next_lease_id();
        let second = proposals.enqueue(&Command::put(Bytes::new()), None).unwrap();
        let mut waiting = proposals.waiting.lock();
        let batch = waiting.next_batch().unwrap();
        assert!(waiting.next_batch().is_none());
        assert_eq!(batch.end_id - batch.first_id, 3);
        drop(waiting);
        proposals.failed(batch.first_id, batch.end_id, &ProposeError::LeaderChanged);
        for receiver in [first, second] {
            assert_eq!(receiver.blocking_recv().unwrap().unwrap_err(), status::TIMEOUT_DUE_TO_LEADER_FAIL);
        }
    }

    /// Requests on a member without quorum timed out after seven seconds, but stayed queued. When the network
    /// recovered minutes later they were applied, and overwrote newer values.
    #[test]
    fn a_request_that_timed_out_in_the_queue_is_never_proposed() {
        let proposals = proposals();
        proposals.waiting.lock().in_flight = IN_FLIGHT_MAX;
        let put = Command::put(vec![0; 1000].into());
        let mut responses: Vec<_> = (0..2000)
            .map(|second| {
                if second % 7 == 0 {
                    proposals.next_lease_id();
                }
                let (sender, answer) = oneshot::channel();
                let deadline = Duration::from_secs(second);
                proposals
                    .waiting
                    .lock()
                    .push(&put, Waiter { sender, deadline, until: Duration::MAX, traced: None });
                answer
            })
            .collect();
        proposals.expire_at(Duration::from_secs(1499));
        let left = proposed(&proposals).into_iter().flatten().count();
        assert_eq!(left, 500, "the open batch has timed out, and a part of the queue");
        for (second, answer) in responses.iter_mut().enumerate() {
            assert_eq!(answer.try_recv().is_ok(), second < 1500, "after {second} s");
        }
    }

    /// Entries that were waiting in the log for a new leader were proposed once there was one, although their
    /// callers had timed out long before.
    #[test]
    fn requests_without_a_waiting_caller_are_removed_from_an_entry() {
        let proposals = proposals();
        proposals.waiting.lock().in_flight = IN_FLIGHT_MAX;
        let soon = proposals.clock.now() + Duration::from_secs(3);
        let put = |key: &'static str| Command::put(key.into());
        let gone = proposals.enqueue(&put("gone"), None).unwrap();
        let late = proposals.enqueue(&put("late").until(Some(Duration::ZERO)), None).unwrap();
        proposals.next_lease_id();
        let waits = proposals.enqueue(&put("waits").until(Some(soon)), None).unwrap();
        let batch = proposals.waiting.lock().next_batch().unwrap();
        let mut sent = Sent { proposals: Arc::clone(&proposals), entry: batch.entry(proposals.origin) };
        drop(gone);
        for _ in 0..2 {
            let awaited = sent.awaited().unwrap();
            assert!(awaited.patience.unwrap() <= Duration::from_secs(3));
            let left = api::internal::Batch::decode(awaited.data).unwrap();
            assert_eq!(left.proposer, proposals.origin);
            let puts: Vec<_> = left.requests.into_iter().map(|request| request.command.unwrap()).collect();
            assert_eq!(puts, [api::internal::request::Command::Put("waits".into())]);
        }
        drop(waits);
        assert_eq!(sent.awaited(), None);
        drop(late);
    }

    #[test]
    fn all_waiting_requests_fail_at_once_when_the_log_stops() {
        let proposals = proposals();
        proposals.waiting.lock().in_flight = IN_FLIGHT_MAX;
        let put = Command::put(vec![0; 1000].into());
        let waiting: Vec<_> = (0..10_000).map(|_| proposals.enqueue(&put, None).unwrap()).collect();
        proposals.failed(0, 1, &ProposeError::Stopped);
        assert!(waiting.into_iter().all(|receiver| receiver.blocking_recv().is_err()));
        assert!(proposals.waiting.lock().next_batch().is_none());
        assert_eq!(proposals.enqueue(&put, None).unwrap_err(), status::STOPPED);
    }

    #[test]
    fn installing_a_snapshot_fails_requests_in_flight_and_proposes_queued_ones() {
        let proposals = proposals();
        let put = Command::put(Bytes::new());
        proposals.waiting.lock().in_flight = IN_FLIGHT_MAX;
        let on_its_way = proposals.enqueue(&put, None).unwrap();
        let mut waiting = proposals.waiting.lock();
        waiting.sent_id = waiting.next_batch().unwrap().end_id;
        drop(waiting);
        let mut waits = proposals.enqueue(&put, None).unwrap();
        assert!(waits.try_recv().is_err(), "it is still queued");
        proposals.installed();
        assert_eq!(on_its_way.blocking_recv().unwrap().unwrap_err(), status::TIMEOUT_DUE_TO_LEADER_FAIL);
        // The queued request is proposed now. It fails because this test has no log.
        assert_eq!(waits.blocking_recv().unwrap().unwrap_err(), status::CONTEXT_DEADLINE_EXCEEDED);
    }
}
