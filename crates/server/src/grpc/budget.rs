//! A memory budget for large responses, from their creation until they are sent.
//!
//! A client can request the whole keyspace, and a hundred can do so at once. Each large response first waits
//! until the budget has room for it, and releases its share while it is sent. So such clients are served one
//! after the other, and the member does not run out of memory.
//!
//! ```text
//! estimate ──► reserve (waits, in order) ──► read, encode ──► shrink to the real size ──► send in pieces ──►
//! release
//! ```
//!
//! A response waits once, before it holds anything, so there is no deadlock. One that is larger than the
//! whole budget waits for all of it. Waiting responses are served in order. While others wait, a response is
//! aborted if its client reads nothing for a while, or less than 1 MiB per second; otherwise a client may
//! read at any speed. Small responses are not counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::status;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout};

use super::body::FutureFrames;
use super::{Failure, Framed, Frames, blocking};

/// Responses below this size are not counted.
pub(crate) const SMALL_BYTES: usize = 64 * 1024;
/// The unit of the budget.
const UNIT_BYTES: usize = 4096;
/// The size of the pieces in which a response is sent: the initial window of HTTP/2. The rest of a larger piece
/// would be a packet of its own, and clients that do not set TCP_NODELAY would confirm many of them 40 ms late.
pub(crate) const PIECE_BYTES: usize = 65_535;
/// How long a client may read nothing while others wait.
const READ_STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a response is checked whose client reads nothing.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Only every 16th check aborts a slow response. If many clients share a slow link, aborting some of them
/// makes the others fast enough.
const CHECKS_PER_ABORT: usize = 16;
/// The additional time for each piece, which allows 1 MiB per second.
const PIECE_TIME: Duration = Duration::from_micros(PIECE_BYTES as u64 * 1_000_000 / (1024 * 1024));

/// The budget for the responses of a member.
#[derive(Debug)]
pub(crate) struct Budget {
    units: Arc<Semaphore>,
    units_max: u32,
    waiting: AtomicUsize,
    /// The number of checks that found a slow response while others waited.
    slow: AtomicUsize,
}

/// A share of the budget, released when it is dropped. It is empty for small responses.
#[derive(Debug, Default)]
pub(crate) struct Share(Option<OwnedSemaphorePermit>);

fn units(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX)
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Arc<Self> {
        let units_max = units(bytes).max(1);
        Arc::new(Self {
            units: Arc::new(Semaphore::new(units_max as usize)),
            units_max,
            waiting: AtomicUsize::new(0),
            slow: AtomicUsize::new(0),
        })
    }

    /// Waits until there is room for a response of this size.
    pub(crate) async fn reserve(&self, bytes: usize) -> Share {
        if bytes < SMALL_BYTES {
            return Share::default();
        }
        let wanted = units(bytes).min(self.units_max);
        let units = Arc::clone(&self.units);
        let permit = match Arc::clone(&units).try_acquire_many_owned(wanted) {
            Ok(permit) => Ok(permit),
            Err(_) => {
                let _waits = Waits::new(&self.waiting);
                units.acquire_many_owned(wanted).await
            }
        };
        Share(Some(permit.expect("the budget is never closed")))
    }

    /// The size to reserve for a response that cannot be estimated: an eighth of the budget, so that there
    /// are at most eight of them.
    pub(crate) fn guess(&self) -> usize {
        self.units_max as usize * UNIT_BYTES / 8
    }

    /// Sends a response in pieces.
    pub(crate) fn leave(self: &Arc<Self>, frame: Bytes) -> impl Frames + use<> {
        let budget = Arc::clone(self);
        FutureFrames::new(|client| async move { budget.send(frame, &client).await })
    }

    /// Sends a response in pieces. Each piece is a copy, so that its memory is free once it is sent.
    ///
    /// # Errors
    /// The client has gone, or reads too slowly while others wait.
    pub(crate) async fn send(&self, frame: Bytes, client: &mpsc::Sender<Framed>) -> Result<(), Failure> {
        let copy = |at| Ok(Bytes::copy_from_slice(&frame[at..frame.len().min(at + PIECE_BYTES)]));
        self.send_pieces(stream::iter((0..frame.len()).step_by(PIECE_BYTES).map(copy)), client).await
    }

    /// Like [`send`](Self::send), for a response that arrives in pieces of [`PIECE_BYTES`].
    pub(crate) async fn send_pieces(
        &self,
        mut pieces: impl Stream<Item = Framed> + Unpin,
        client: &mpsc::Sender<Framed>,
    ) -> Result<(), Failure> {
        // Each piece extends this time, to at most [`READ_STALL_TIMEOUT`] from then.
        let mut deadline = Instant::now() + READ_STALL_TIMEOUT;
        loop {
            let asked = Instant::now();
            let Some(piece) = pieces.next().await else { return Ok(()) };
            // A slow disk is not the client's fault.
            deadline += asked.elapsed();
            self.send_piece(piece?, &mut deadline, client).await?;
        }
    }

    async fn send_piece(
        &self,
        piece: Bytes,
        deadline: &mut Instant,
        client: &mpsc::Sender<Framed>,
    ) -> Result<(), Failure> {
        loop {
            let room = timeout(CHECK_INTERVAL, client.reserve()).await;
            let now = Instant::now();
            if self.waiting.load(Ordering::Relaxed) == 0 {
                // It has delayed no other response.
                *deadline = now + READ_STALL_TIMEOUT;
            } else if now >= *deadline
                && self.slow.fetch_add(1, Ordering::Relaxed).is_multiple_of(CHECKS_PER_ABORT)
            {
                tracing::warn!("aborting a response: the client reads it too slowly while others wait");
                return Err(status::REQUEST_TOO_MANY_REQUESTS.into());
            }
            let Ok(room) = room else { continue };
            let room = room.map_err(|_| Failure::canceled())?;
            room.send(Ok(piece));
            *deadline = (*deadline + PIECE_TIME).min(now + READ_STALL_TIMEOUT);
            return Ok(());
        }
    }
}

/// Counts a waiting response.
struct Waits<'a>(&'a AtomicUsize);

impl<'a> Waits<'a> {
    fn new(waiting: &'a AtomicUsize) -> Self {
        waiting.fetch_add(1, Ordering::Relaxed);
        Self(waiting)
    }
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Share {
    /// The largest response that the share allows.
    pub(crate) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(SMALL_BYTES, |permit| permit.num_permits().saturating_mul(UNIT_BYTES))
    }

    /// Whether the share is the whole budget.
    pub(crate) fn is_whole(&self, budget: &Budget) -> bool {
        self.0.as_ref().is_some_and(|permit| permit.num_permits() >= budget.units_max as usize)
    }

    /// Runs work on a thread for blocking work. The share is held until the work is done, even if the caller
    /// stops waiting.
    /// # Errors
    /// The member is stopping.
    pub(crate) async fn during<T: Send + 'static>(
        self,
        host: host::Host,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<(T, Self), Failure> {
        blocking(host, move || (work(), self)).await
    }

    /// Returns the same bytes, which now hold the share until the last of them is dropped. The surplus is
    /// released at once.
    pub(crate) fn hold(mut self, frame: Bytes) -> Bytes {
        if self.0.is_none() {
            return frame;
        }
        self.shrink(frame.len());
        Bytes::from_owner(Held { frame, _share: self })
    }

    /// Releases what a response of this size does not need.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        if let Some(permit) = &mut self.0 {
            drop(permit.split(permit.num_permits().saturating_sub(units(bytes) as usize)));
        }
    }
}

/// Bytes with their share of the budget.
struct Held {
    frame: Bytes,
    _share: Share,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt as _;

    use super::*;

    const MIB: usize = 1024 * 1024;

    /// Reads a piece at this interval until the time is over or the response ends. Returns their size, and
    /// the reason if the response was aborted.
    async fn read(response: &mut impl Frames, time: Duration, every: Duration) -> (usize, Option<Failure>) {
        let (end, mut bytes) = (Instant::now() + time, 0);
        while Instant::now() < end {
            match poll_fn(|cx| response.poll_frames(cx)).await {
                Some(Ok(piece)) => bytes += piece.len(),
                Some(Err(failure)) => return (bytes, Some(failure)),
                None => break,
            }
            tokio::time::sleep(every).await;
        }
        (bytes, None)
    }

    async fn all(mut response: impl Frames) -> usize {
        let (bytes, failure) = read(&mut response, Duration::from_secs(3600), Duration::ZERO).await;
        assert_eq!(failure, None);
        bytes
    }

    #[tokio::test]
    async fn large_responses_wait_in_order_and_small_ones_do_not_wait() {
        let budget = Budget::new(4 * MIB);
        let first = budget.reserve(3 * MIB).await;
        let mut second = Box::pin(budget.reserve(2 * MIB));
        let mut third = Box::pin(budget.reserve(MIB));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(third.as_mut().now_or_never().is_none(), "there is room, but another response waits longer");
        assert!(budget.reserve(1000).now_or_never().is_some());
        // The response was smaller than reserved, and releases the surplus at once.
        let pieces = budget.leave(first.hold(vec![0; MIB].into()));
        let second = second.await;
        assert_eq!(second.bytes(), 2 * MIB);
        assert!(third.as_mut().now_or_never().is_some());
        assert_eq!(all(pieces).await, MIB);
    }

    #[tokio::test]
    async fn a_response_larger_than_the_budget_takes_all_of_it() {
        let budget = Budget::new(MIB);
        let small = budget.reserve(SMALL_BYTES).await;
        let mut huge = Box::pin(budget.reserve(100 * MIB));
        assert!(huge.as_mut().now_or_never().is_none());
        drop(small);
        let huge = huge.await;
        let mut next = Box::pin(budget.reserve(SMALL_BYTES));
        assert!(next.as_mut().now_or_never().is_none());
        let pieces = budget.leave(huge.hold(vec![0; 3 * MIB].into()));
        assert!(next.as_mut().now_or_never().is_none());
        assert_eq!(all(pieces).await, 3 * MIB);
        next.await;
    }

    #[tokio::test]
    async fn a_dropped_response_releases_its_share() {
        let budget = Budget::new(MIB);
        let pieces = budget.leave(budget.reserve(MIB).await.hold(vec![0; MIB].into()));
        let mut next = Box::pin(budget.reserve(MIB));
        assert!(next.as_mut().now_or_never().is_none());
        drop(pieces);
        next.await;
    }

    /// A canceled call released its share at once, although its response was still being created. So hundreds
    /// of responses could be in memory.
    #[tokio::test]
    async fn responses_of_canceled_calls_count_until_they_are_created() {
        let budget = Budget::new(MIB);
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        let mut call = Box::pin(budget.reserve(MIB).await.during(host::Host::REAL, move || finished.recv()));
        assert!(call.as_mut().now_or_never().is_none());
        drop(call);
        let mut next = Box::pin(budget.reserve(MIB));
        assert!(next.as_mut().now_or_never().is_none());
        finish.send(()).unwrap();
        next.await;
    }

    /// Four clients that read a piece every few seconds blocked the whole budget for hours.
    #[tokio::test(start_paused = true)]
    async fn slow_responses_are_aborted_while_others_wait() {
        let budget = Budget::new(64 * MIB);
        let mut response = budget.leave(budget.reserve(64 * MIB).await.hold(vec![0; 64 * MIB].into()));
        let second = Duration::from_secs(1);
        let alone = read(&mut response, 1000 * second, 5 * second).await;
        assert_eq!(alone, (200 * PIECE_BYTES, None), "no other response waits");
        let mut next = Box::pin(budget.reserve(MIB));
        assert!(next.as_mut().now_or_never().is_none());
        let (bytes, aborted) = read(&mut response, 30 * second, second / 16).await;
        assert!(aborted.is_none() && bytes > 29 * 16 * PIECE_BYTES, "the client is fast enough");
        let (bytes, aborted) = read(&mut response, 1000 * second, 5 * second).await;
        assert!(bytes < 10 * PIECE_BYTES, "the client is too slow");
        assert_eq!(aborted, Some(status::REQUEST_TOO_MANY_REQUESTS.into()));
        next.await;
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_responses_are_aborted_while_others_wait() {
        let budget = Budget::new(MIB);
        let _stalled = budget.leave(budget.reserve(MIB).await.hold(vec![0; MIB].into()));
        tokio::time::sleep(5 * READ_STALL_TIMEOUT).await;
        let next = budget.reserve(MIB);
        let early = timeout(READ_STALL_TIMEOUT / 2, next).await;
        assert!(early.is_err(), "it has not stalled for long enough");
        budget.reserve(MIB).await;
    }
}
