//! Sends a response that holds a [share](crate::admission::Share) in pieces.
//!
//! The connection takes a piece when the client has room for it. So the member sees how fast the client reads, and
//! aborts the response if the client is [too slow](ReadPace). A task only checks a client that takes nothing: passing each
//! piece through that task would wake it for each.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use api::status;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout};

use super::body::FutureFrames;
use super::{Failure, Framed, Frames};
use crate::admission::{Admission, ConnectionId, ReadPace};

/// The size of the pieces in which a response is sent: the initial window of HTTP/2. The rest of a larger piece
/// would be a packet of its own, and clients that do not set TCP_NODELAY would confirm many of them 40 ms late.
pub(crate) const PIECE_BYTES: usize = 65_535;
/// How often a response is checked whose client reads nothing.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Starts to send one response.
pub(crate) fn leave(admission: &Arc<Admission>, connection: ConnectionId, frame: Bytes) -> PieceFrames {
    spawn(admission, connection, |client| async move { client.send(frame).await })
}

/// Starts a task that sends responses. Dropping the result stops the task.
pub(crate) fn spawn<F>(
    admission: &Arc<Admission>,
    connection: ConnectionId,
    start: impl FnOnce(PieceSender) -> F,
) -> PieceFrames
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let admission = Arc::clone(admission);
    let responses = FutureFrames::new(|responses| start(PieceSender { admission, connection, responses }));
    PieceFrames { responses, current: None, has_written: false }
}

/// The task's side of a call.
pub(crate) struct PieceSender {
    admission: Arc<Admission>,
    connection: ConnectionId,
    responses: mpsc::Sender<Result<Response, Failure>>,
}

enum Response {
    Whole(Bytes),
    InPieces(Arc<Sending>),
}

impl PieceSender {
    /// Sends a response that holds no share. Its client may take any time.
    ///
    /// # Errors
    /// The client has gone.
    pub(crate) async fn send_whole(&self, frame: Bytes) -> Result<(), Failure> {
        self.responses.send(Ok(Response::Whole(frame))).await.map_err(|_| Failure::canceled())
    }

    /// Sends a response. Each piece is a copy, so that no piece keeps an aborted response in memory.
    ///
    /// # Errors
    /// The client has gone, or reads too slowly while others wait.
    pub(crate) async fn send(&self, frame: Bytes) -> Result<(), Failure> {
        let starts = (0..frame.len()).step_by(PIECE_BYTES);
        let copy = move |at| Ok(Bytes::copy_from_slice(&frame[at..frame.len().min(at + PIECE_BYTES)]));
        self.forward(stream::iter(starts.map(copy))).await
    }

    /// Like [`send`](Self::send), for a response in pieces of [`PIECE_BYTES`]. Only the connection polls them, so
    /// they must not wait for a turn or a share.
    pub(crate) async fn forward(
        &self,
        pieces: impl Stream<Item = Framed> + Send + 'static,
    ) -> Result<(), Failure> {
        let progress = Progress {
            pieces: Ok(Some(pieces.boxed())),
            next: None,
            pace: ReadPace::new(Arc::clone(&self.admission), self.connection),
            checked: Instant::now(),
            starved: None,
        };
        let sending = Arc::new(Sending { progress: Mutex::new(progress), has_ended: Notify::new() });
        let mut sent = pin!(async {
            let queued = self.responses.send(Ok(Response::InPieces(Arc::clone(&sending)))).await;
            queued.map_err(|_| Failure::canceled())?;
            sending.has_ended.notified().await;
            Ok::<_, Failure>(())
        });
        loop {
            timeout(CHECK_INTERVAL, sent.as_mut()).await.unwrap_or(Ok(()))?;
            let mut progress = sending.progress.lock();
            // A connection that still has room for a piece asks again.
            progress.check().into_iter().for_each(Waker::wake);
            if progress.pieces.as_ref().map_err(Failure::clone)?.is_none() {
                return Ok(());
            }
        }
    }
}

/// A response of which the connection takes pieces, while its task watches the client.
struct Sending {
    progress: Mutex<Progress>,
    has_ended: Notify,
}

struct Progress {
    /// The pieces that hold the share; `None` after the last one.
    pieces: Result<Option<BoxStream<'static, Framed>>, Failure>,
    next: Option<Bytes>,
    pace: ReadPace,
    checked: Instant,
    /// The connection, if it has waited for a piece since the last check.
    starved: Option<Waker>,
}

impl Progress {
    /// Aborts the response if its client is too slow. Returns the connection if it has waited for a piece.
    fn check(&mut self) -> Option<Waker> {
        let time = self.checked.elapsed();
        let starved = self.starved.take();
        self.checked += time;
        // Neither a slow disk nor a pause of the member is the client's fault.
        self.pace.excuse(if starved.is_some() { time } else { time.saturating_sub(CHECK_INTERVAL) });
        if matches!(self.pieces, Ok(Some(_))) && self.pace.is_too_slow() {
            tracing::warn!("aborting a response: the client reads it too slowly while others wait");
            self.pieces = Err(status::REQUEST_TOO_MANY_REQUESTS.into());
            self.next = None;
        }
        starved
    }

    /// Fetches the next piece ahead of the client, so that the last one needs no share.
    fn fetch(&mut self, cx: &mut Context<'_>) {
        let (Ok(Some(pieces)), None) = (&mut self.pieces, &self.next) else { return };
        let Poll::Ready(next) = pieces.poll_next_unpin(cx) else { return };
        let is_last = next.is_none() || pieces.size_hint().1 == Some(0);
        match next.transpose() {
            Ok(next) if is_last => {
                self.pieces = Ok(None);
                self.next = next;
            }
            Ok(next) => self.next = next,
            Err(failure) => self.pieces = Err(failure),
        }
    }
}

impl Sending {
    /// `None` also after a failure, which the task then sends.
    fn poll_piece(&self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut progress = self.progress.lock();
        progress.check();
        progress.fetch(cx);
        let piece = progress.next.take();
        if let Some(piece) = &piece {
            progress.pace.advance(piece.len());
            progress.fetch(cx);
        }
        if !matches!(progress.pieces, Ok(Some(_))) {
            self.has_ended.notify_one();
        } else if piece.is_none() {
            progress.starved = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(piece)
    }
}

/// The connection's side of a call.
pub(crate) struct PieceFrames {
    responses: FutureFrames<Response>,
    current: Option<Arc<Sending>>,
    has_written: bool,
}

impl PieceFrames {
    /// Marks the response of a request that may have changed the store. If it is aborted, the client gets `request timed
    /// out`, whose outcome is unknown. `too many requests` would tell it that nothing has happened.
    pub(crate) fn of_write(self) -> Self {
        Self { has_written: true, ..self }
    }
}

impl Frames for PieceFrames {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<Option<Framed>> {
        loop {
            if let Some(sending) = &self.current {
                if let Some(piece) = ready!(sending.poll_piece(cx)) {
                    return Poll::Ready(Some(Ok(piece)));
                }
                self.current = None;
            }
            match ready!(self.responses.poll_message(cx)) {
                Some(Ok(Response::InPieces(sending))) => self.current = Some(sending),
                Some(Ok(Response::Whole(frame))) => return Poll::Ready(Some(Ok(frame))),
                Some(Err(failure))
                    if self.has_written && failure == status::REQUEST_TOO_MANY_REQUESTS.into() =>
                {
                    return Poll::Ready(Some(Err(status::TIMEOUT.into())));
                }
                Some(Err(failure)) => return Poll::Ready(Some(Err(failure))),
                None => return Poll::Ready(None),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt as _;
    use host::Host;

    use super::*;

    const MIB: usize = 1024 * 1024;
    const SECOND: Duration = Duration::from_secs(1);
    const WAITING: ConnectionId = ConnectionId::new(0);

    /// Limits that allow one of the responses below at a time.
    fn admission() -> Arc<Admission> {
        Arc::new(Admission::new(Host::REAL, MIB))
    }

    async fn respond(admission: Arc<Admission>, connection: u64, bytes: usize) -> impl Frames {
        let connection = ConnectionId::new(connection);
        leave(&admission, connection, admission.reserve(connection, bytes).await.hold(vec![0; bytes].into()))
    }

    /// Reads a piece at this interval until the time is over or the response ends. Returns their size, and
    /// the reason if the response was aborted.
    async fn read(response: &mut impl Frames, time: Duration, every: Duration) -> (usize, Option<Failure>) {
        let end = Instant::now() + time;
        let mut bytes = 0;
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

    #[tokio::test(start_paused = true)]
    async fn a_response_releases_its_share_when_it_is_sent_or_dropped() {
        let admission = admission();
        for is_read in [true, false] {
            let mut response = respond(Arc::clone(&admission), 1, 3 * MIB).await;
            let mut next = Box::pin(admission.reserve(WAITING, MIB));
            assert!(next.as_mut().now_or_never().is_none());
            if is_read {
                assert_eq!(read(&mut response, 100 * SECOND, Duration::ZERO).await, (3 * MIB, None));
            } else {
                drop(response);
            }
            timeout(SECOND, next).await.unwrap();
        }
    }

    /// Regression: four clients that read a piece every few seconds blocked all large reads for hours.
    #[tokio::test(start_paused = true)]
    async fn slow_responses_are_aborted_only_while_others_wait() {
        let admission = admission();
        let mut response = respond(Arc::clone(&admission), 1, 64 * MIB).await;
        let alone = read(&mut response, 1000 * SECOND, 5 * SECOND).await;
        assert_eq!(alone, (200 * PIECE_BYTES, None), "no other response waits");
        let mut next = Box::pin(admission.reserve(WAITING, MIB));
        assert!(next.as_mut().now_or_never().is_none());
        let (bytes, aborted) = read(&mut response, 30 * SECOND, SECOND / 20).await;
        assert!(aborted.is_none() && bytes > 29 * 20 * PIECE_BYTES, "the client is fast enough");
        let (bytes, aborted) = read(&mut response, 1000 * SECOND, 5 * SECOND).await;
        assert!(bytes < 10 * PIECE_BYTES, "the client is too slow");
        assert_eq!(aborted, Some(status::REQUEST_TOO_MANY_REQUESTS.into()));
        next.await;
    }

    /// Regression: the first slow client was cut off after 20 s, and each further one 50 s later.
    #[tokio::test(start_paused = true)]
    async fn slow_clients_in_a_row_do_not_add_up_their_times() {
        for every in [SECOND / 4, SECOND, 3 * SECOND, 3600 * SECOND] {
            for clients in 1..=4 {
                let admission = admission();
                let mut slow = tokio::task::JoinSet::new();
                for client in 1..=clients {
                    let response = respond(Arc::clone(&admission), client.into(), 16 * MIB);
                    slow.spawn(async move { read(&mut response.await, 7200 * SECOND, every).await });
                    tokio::time::sleep(SECOND / 100).await;
                }
                let asked = Instant::now();
                admission.reserve(WAITING, MIB).await;
                let expected = 19 * SECOND..=(20 + 3 * clients) * SECOND;
                assert!(expected.contains(&asked.elapsed()), "{clients}, {every:?}: {:?}", asked.elapsed());
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_disk_excuses_only_a_client_that_waits_for_it() {
        for is_waiting in [true, false] {
            let admission = admission();
            let connection = ConnectionId::new(1);
            let share = admission.reserve(connection, MIB).await;
            let slow_pieces = stream::iter(0..10).then(async |_| {
                tokio::time::sleep(10 * SECOND).await;
                Ok(Bytes::from_static(b"x"))
            });
            let mut response = spawn(&admission, connection, |client| async move {
                let _share = share;
                client.forward(slow_pieces).await
            });
            let mut next = Box::pin(admission.reserve(WAITING, MIB));
            assert!(next.as_mut().now_or_never().is_none());
            if !is_waiting {
                timeout(SECOND, read(&mut response, SECOND, Duration::ZERO)).await.unwrap_err();
                timeout(30 * SECOND, next).await.unwrap();
            }
            let refusal = Some(status::REQUEST_TOO_MANY_REQUESTS.into());
            let expected = if is_waiting { (10, None) } else { (0, refusal) };
            assert_eq!(read(&mut response, 1000 * SECOND, Duration::ZERO).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_piece_needs_no_share() {
        let admission = Arc::new(Admission::new(Host::REAL, MIB));
        let mut response = respond(Arc::clone(&admission), 1, 16 * PIECE_BYTES + 1).await;
        assert_eq!(read(&mut response, 15 * SECOND, SECOND).await, (15 * PIECE_BYTES, None));
        let mut next = Box::pin(admission.reserve(WAITING, MIB));
        assert!(next.as_mut().now_or_never().is_none());
        read(&mut response, SECOND, SECOND).await;
        assert!(next.as_mut().now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_the_member_aborts_no_response() {
        let admission = admission();
        let mut response = respond(Arc::clone(&admission), 1, MIB).await;
        let mut next = Box::pin(admission.reserve(WAITING, MIB));
        assert!(next.as_mut().now_or_never().is_none());
        tokio::time::sleep(SECOND / 10).await;
        tokio::time::advance(100 * SECOND).await;
        assert_eq!(read(&mut response, SECOND, Duration::ZERO).await, (MIB, None));
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_responses_are_aborted_for_callers_with_short_deadlines() {
        let admission = admission();
        let _stalled = respond(Arc::clone(&admission), 1, MIB).await;
        tokio::time::sleep(100 * SECOND).await;
        let mut attempts = 1;
        while timeout(3 * SECOND, admission.reserve(WAITING, MIB)).await.is_err() && attempts < 100 {
            attempts += 1;
        }
        assert!((7..=8).contains(&attempts), "{attempts}");
    }
}
