//! What the clients of a member may use, and whose turn it is.
//!
//! gRPC, the JSON gateway, the v2 API and the console share these limits. Each limit is counted by connection:
//!
//! | resource | type | beyond the limit |
//! |---|---|---|
//! | memory of requests | [`Partial`] | A large request waits; at last, requests are refused. |
//! | memory of responses | [`Share`] | The request waits; [slow clients](ReadPace) are cut off. |
//! | threads for reads | [`Admission::run`] | The request waits. |
//! | streamed ranges | [`Admission::reserve_list`] | The request waits; [slow clients](ReadPace) are cut off. |
//! | snapshots | [`Admission::snapshots`] | The request waits. |
//! | threads for passwords | a [`Pool`] of the authenticator | The request waits. |
//! | queued proposals | [`FairQueue`] | The connection with the most bytes is refused. |
//!
//! Two rules keep one connection from delaying the others. Waiting connections [take turns](FairQueue) by bytes,
//! and a connection [holds at most](Pool) as much as it leaves free. Medium and large responses have separate memory
//! and threads, because one connection may carry both the lists and the updates of a program. A small request uses
//! none of this, and takes no lock here.
//!
//! ```text
//! estimate ──► reserve memory ──► wait for a thread ──► read ──► shrink the share ──► send in pieces ──► release
//! ```
//!
//! There is no deadlock, because a request waits for memory only while it holds none, and a turn for a thread is
//! held while waiting for neither memory nor a client. Streamed ranges and snapshots do block a thread while they wait
//! for their clients. The [`ThreadBudget`] has more threads than all limits here, so slow clients never take those that
//! read the Raft log.
//!
//! The crate `serve` limits the heads of calls and the bytes that a connection has accepted for sending.

mod fair_queue;
mod partial;
mod pool;
mod read_pace;
mod share;

use std::sync::atomic::{AtomicUsize, Ordering};

use api::status::{self, Status};
use bytes::Bytes;
use config::memory_budget::ReceiveWindows;
use host::Host;
use parking_lot::Mutex;
use resources::ThreadBudget;
use tokio::time::Instant;

pub(crate) use self::fair_queue::FairQueue;
use self::partial::RequestMemory;
pub(crate) use self::partial::{Partial, unread_bytes};
pub(crate) use self::pool::{Pool, PoolPermit};
pub(crate) use self::read_pace::ReadPace;
pub(crate) use self::share::{Prepaid, Share};
pub(crate) use ::serve::ConnectionId;

/// Responses below this size need no share.
pub(crate) const SMALL_BYTES: usize = 64 * 1024;
/// The limit for the proposals that wait for the log, in bytes, unless requests may take more.
pub(crate) const PROPOSAL_BYTES_MAX: usize = 64 * 1024 * 1024;
/// New proposals are refused while more committed entries than this wait to be applied, as in etcd.
pub(crate) const BACKLOG_MAX: u64 = 5000;
/// The default limit for the requests that are being received or handled, in bytes.
const REQUEST_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The limits of a member.
#[derive(Debug)]
pub(crate) struct Admission {
    host: Host,
    /// The memory for all responses.
    response_bytes: AtomicUsize,
    requests: RequestMemory,
    medium: ResponseClass,
    large: ResponseClass,
    /// The threads of the ranges that are sent while they are read.
    lists: Pool,
    pub(crate) snapshots: Pool,
    /// When a client was last cut off that still read its response.
    last_cut: Mutex<Option<Instant>>,
}

/// The resources for responses of similar size.
#[derive(Debug)]
struct ResponseClass {
    memory: Pool,
    threads: Pool,
}

impl Admission {
    /// `response_bytes` is the memory for all responses. Medium responses get a quarter.
    pub(crate) fn new(host: Host, response_bytes: usize) -> Self {
        let budget = match host.is_simulated() {
            true => ThreadBudget::new(host.cores(), None, None),
            false => ThreadBudget::of_process(),
        };
        let class = |bytes| ResponseClass { memory: Pool::new(bytes), threads: Pool::new(budget.readers()) };
        Self {
            host,
            response_bytes: response_bytes.into(),
            requests: RequestMemory::new(REQUEST_BYTES_MAX, ReceiveWindows::default()),
            medium: class(response_bytes / 4),
            large: class(response_bytes - response_bytes / 4),
            lists: Pool::new(budget.lists),
            snapshots: Pool::new(ThreadBudget::SNAPSHOTS),
            last_cut: Mutex::new(None),
        }
    }

    pub(crate) fn with_requests(self, bytes: usize, windows: ReceiveWindows) -> Self {
        Self { requests: RequestMemory::new(bytes, windows), ..self }
    }

    /// Changes the memory for requests and responses. Calls in progress keep what they hold.
    pub(crate) fn resize(&self, request_bytes: usize, response_bytes: usize) {
        self.requests.resize(request_bytes);
        self.response_bytes.store(response_bytes, Ordering::Relaxed);
        self.medium.memory.resize(response_bytes / 4);
        self.large.memory.resize(response_bytes - response_bytes / 4);
    }

    /// The class of a response; `None` if it is small.
    fn class(&self, bytes: usize) -> Option<&ResponseClass> {
        let is_medium = bytes <= self.response_bytes.load(Ordering::Relaxed) / 64;
        (bytes >= SMALL_BYTES).then_some(if is_medium { &self.medium } else { &self.large })
    }

    /// Waits until there is room for a response of this size. A response that exceeds the memory of its class waits
    /// for all of that memory. The caller must hold no other share.
    pub(crate) async fn reserve(&self, connection: ConnectionId, bytes: usize) -> Share {
        match self.class(bytes) {
            // The box keeps the futures of small calls small.
            Some(class) => Share::new(Box::pin(class.memory.acquire(connection, bytes)).await),
            None => Share::default(),
        }
    }

    /// Like [`reserve`](Self::reserve), for the buffers of a large response that is sent while it is read. The permit
    /// is for the thread that waits for the client.
    pub(crate) async fn reserve_list(&self, connection: ConnectionId, bytes: usize) -> (PoolPermit, Share) {
        let thread = self.lists.acquire(connection, 1).await;
        (thread, Share::new(self.large.memory.acquire(connection, bytes).await))
    }

    /// Counts a response that was converted from reserved ones, until the returned bytes are dropped. This does not
    /// wait and may exceed the limit; later responses then wait longer.
    pub(crate) fn charge(&self, connection: ConnectionId, response: Bytes) -> Bytes {
        match self.class(response.len()) {
            Some(class) => Share::new(class.memory.overdraw(connection, response.len())).hold(response),
            None => response,
        }
    }

    /// The memory that requests and responses hold.
    pub(crate) fn used_bytes(&self) -> usize {
        self.request_bytes() + self.response_bytes()
    }

    pub(crate) fn request_bytes(&self) -> usize {
        self.requests.used()
    }

    pub(crate) fn response_bytes(&self) -> usize {
        self.medium.memory.used() + self.large.memory.used()
    }

    /// The size to reserve for a response that cannot be estimated.
    pub(crate) fn guess(&self) -> usize {
        self.response_bytes.load(Ordering::Relaxed) / 8
    }

    /// Runs work on about this many bytes on a thread for blocking work, in the turn of the connection. Once the
    /// work has begun, it keeps its thread and what it has captured, even if the caller stops waiting.
    ///
    /// # Errors
    /// The member is stopping.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        connection: ConnectionId,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let thread = match self.class(bytes) {
            Some(class) => Some(Box::pin(class.threads.acquire(connection, 1)).await),
            None => None,
        };
        let done = self.host.blocking(move || {
            let _thread = thread;
            work()
        });
        done.await.map_err(|_| status::STOPPED)
    }

    /// Like [`run`](Self::run), for work that may visit any number of keys.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        connection: ConnectionId,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        self.run(connection, usize::MAX, work).await
    }

    /// Waits until the connection may work on a large response, for a caller that has its own thread.
    pub(crate) async fn turn(&self, connection: ConnectionId) -> PoolPermit {
        self.large.threads.acquire(connection, 1).await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const MIB: usize = 1024 * 1024;
    const ONE: ConnectionId = ConnectionId::new(1);
    const OTHER: ConnectionId = ConnectionId::new(2);

    /// Regression: an update of 40 kB waited behind all lists, also behind the lists of its own connection.
    #[tokio::test]
    async fn large_responses_do_not_delay_smaller_ones() {
        let admission = Admission::new(Host::REAL, 64 * MIB);
        let huge = admission.reserve(ONE, 1000 * MIB).await;
        assert!(huge.allows(usize::MAX));
        let mut next = Box::pin(admission.reserve(OTHER, MIB + 1));
        assert!(next.as_mut().now_or_never().is_none());
        for connection in [ONE, OTHER] {
            for bytes in [0, SMALL_BYTES - 1, SMALL_BYTES, MIB] {
                let share = admission.reserve(connection, bytes).now_or_never().unwrap();
                assert!(share.allows(bytes) && !share.allows(2 * MIB), "{bytes}");
            }
        }
        drop(huge);
        next.await;
    }

    #[tokio::test]
    async fn a_response_holds_its_real_size_until_it_is_dropped() {
        let admission = Admission::new(Host::REAL, 4 * MIB);
        let response = admission.reserve(ONE, 3 * MIB).await.hold(vec![0; MIB].into());
        assert!(admission.reserve(OTHER, 2 * MIB).now_or_never().is_some());
        let converted = admission.charge(ONE, vec![0; 4 * MIB].into());
        drop(response);
        let mut next = Box::pin(admission.reserve(OTHER, MIB));
        assert!(next.as_mut().now_or_never().is_none());
        drop(converted);
        next.await;
    }

    /// Regression: unread small responses kept a part of their shares, and nothing ever cut them off.
    #[tokio::test]
    async fn a_small_response_releases_its_share() {
        let admission = Admission::new(Host::REAL, MIB);
        let _unread = admission.reserve(ONE, MIB).await.hold(vec![0; SMALL_BYTES - 1].into());
        assert!(admission.reserve(OTHER, MIB).now_or_never().is_some());
    }

    /// Regression: a canceled call released its share at once, although its response was still being created. So
    /// hundreds of responses could be in memory.
    #[tokio::test]
    async fn responses_of_canceled_calls_count_until_they_are_created() {
        let admission = Admission::new(Host::REAL, MIB);
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        let share = admission.reserve(ONE, MIB).await;
        assert!(admission.compute(ONE, move || (finished.recv(), share)).now_or_never().is_none());
        let mut next = Box::pin(admission.reserve(OTHER, MIB));
        assert!(next.as_mut().now_or_never().is_none());
        finish.send(()).unwrap();
        next.await;
    }

    #[tokio::test]
    async fn a_connection_leaves_threads_for_the_others() {
        let admission = Admission::new(Host::REAL, MIB);
        let running: Vec<_> = std::iter::from_fn(|| admission.turn(ONE).now_or_never()).collect();
        assert_eq!(running.len(), ThreadBudget::of_process().cores.max(2));
        assert_eq!(admission.compute(OTHER, || 7).await, Ok(7));
    }

    /// Regression: only the memory for responses limited the lists, so slow clients could block 96 threads.
    #[tokio::test(start_paused = true)]
    async fn slow_lists_leave_threads_for_other_work_and_are_cut_off_only_if_one_waits() {
        let admission = std::sync::Arc::new(Admission::new(Host::REAL, 1024 * MIB));
        let list = |number| admission.reserve_list(ConnectionId::new(number), MIB);
        let mut lists: Vec<_> = (1..200).map_while(|number| list(number).now_or_never()).collect();
        assert_eq!(lists.len(), ThreadBudget::of_process().lists);
        assert!(admission.reserve(OTHER, 20 * MIB).now_or_never().is_some());

        let mut pace = ReadPace::new(admission.clone(), ONE);
        let minute = std::time::Duration::from_secs(60);
        tokio::time::sleep(minute).await;
        assert!(!pace.is_too_slow());
        let mut next = Box::pin(list(200));
        assert!(tokio::time::timeout(minute, next.as_mut()).await.is_err());
        assert!(pace.is_too_slow());
        lists.swap_remove(0);
        next.await;
    }

    /// Regression: one slow export stalled all pages until it was read.
    #[tokio::test]
    async fn one_response_of_any_size_leaves_room_for_pages() {
        let admission = Admission::new(Host::REAL, 16 * MIB);
        for bytes in [6 * MIB, 11 * MIB, 12 * MIB, 100 * MIB] {
            let page = || admission.reserve(OTHER, 3 * MIB).now_or_never();
            let export = admission.reserve(ONE, 2 * bytes).await.hold(vec![0; bytes].into());
            assert!(page().is_some(), "{bytes}");
            assert!(admission.reserve(OTHER, 2 * bytes).now_or_never().is_none(), "a second export waits");
            drop(export);
            let _json = admission.charge(ONE, vec![0; bytes].into());
            assert!(page().is_some(), "{bytes}");
        }
    }
}
