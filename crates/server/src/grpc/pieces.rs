//! Sends a response that holds a [share](crate::admission::Share) in pieces.
//!
//! The connection takes a piece when the client has room for it. So the member sees how fast the client reads, and
//! aborts the response if the client is [too slow](ReadPace).

use std::sync::Arc;
use std::time::Duration;

use api::status;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::body::FutureFrames;
use super::{Failure, Framed, Frames};
use crate::admission::{Admission, ConnectionId, ReadPace};

/// The size of the pieces in which a response is sent: the initial window of HTTP/2. The rest of a larger piece
/// would be a packet of its own, and clients that do not set TCP_NODELAY would confirm many of them 40 ms late.
pub(crate) const PIECE_BYTES: usize = 65_535;
/// How often a response is checked whose client reads nothing.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Starts to send a response.
pub(crate) fn leave(
    admission: &Arc<Admission>,
    connection: ConnectionId,
    frame: Bytes,
) -> impl Frames + use<> {
    let admission = Arc::clone(admission);
    FutureFrames::new(|client| async move { send(&admission, connection, frame, &client).await })
}

/// Sends a response. Each piece is a copy, so that no piece keeps an aborted response in memory.
///
/// # Errors
/// The client has gone, or reads too slowly while others wait.
pub(crate) async fn send(
    admission: &Admission,
    connection: ConnectionId,
    frame: Bytes,
    client: &mpsc::Sender<Framed>,
) -> Result<(), Failure> {
    let copy = |at| Ok(Bytes::copy_from_slice(&frame[at..frame.len().min(at + PIECE_BYTES)]));
    let pieces = stream::iter((0..frame.len()).step_by(PIECE_BYTES).map(copy));
    forward(admission, connection, pieces, client).await
}

/// Like [`send`], for a response that arrives in pieces of [`PIECE_BYTES`].
pub(crate) async fn forward(
    admission: &Admission,
    connection: ConnectionId,
    mut pieces: impl Stream<Item = Framed> + Unpin,
    client: &mpsc::Sender<Framed>,
) -> Result<(), Failure> {
    let mut pace = ReadPace::new(admission, connection);
    loop {
        let asked = Instant::now();
        let Some(piece) = pieces.next().await.transpose()? else { return Ok(()) };
        // A slow disk is not the client's fault.
        pace.excuse(asked.elapsed());
        let room = loop {
            let offered = Instant::now();
            let room = timeout(CHECK_INTERVAL, client.reserve()).await;
            // Neither is a pause of the member.
            pace.excuse(offered.elapsed().saturating_sub(CHECK_INTERVAL));
            if pace.is_too_slow() {
                tracing::warn!("aborting a response: the client reads it too slowly while others wait");
                return Err(status::REQUEST_TOO_MANY_REQUESTS.into());
            }
            if let Ok(room) = room {
                break room.map_err(|_| Failure::canceled())?;
            }
        };
        pace.advance(piece.len());
        room.send(Ok(piece));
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
                let (admission, mut slow) = (admission(), tokio::task::JoinSet::new());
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
