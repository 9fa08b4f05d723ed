//! Ends a stream of entries whose responses will not come.
//!
//! HTTP/2 pings detect a dead connection. They do not detect a member that receives entries but never
//! confirms them, for which openraft would wait forever. So a stream ends when its oldest unanswered request
//! times out. The next stream first asks how far the member's log goes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

/// The times at which the unanswered requests were sent.
#[derive(Debug, Default)]
pub(crate) struct Unanswered {
    sent: Mutex<VecDeque<Instant>>,
}

impl Unanswered {
    /// Records that a request was sent.
    pub(crate) fn push(&self) {
        self.sent.lock().push_back(Instant::now());
    }

    /// When the request was sent to which the next response belongs.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.sent.lock().front().copied()
    }

    /// Waits until the oldest request has timed out. On a slow link it has waited behind the earlier ones, so its time
    /// begins no earlier than this call, which follows their last response.
    async fn overdue(&self, timeout: Duration) {
        let answered = Instant::now();
        loop {
            match self.oldest().map(|sent| sent.max(answered)) {
                Some(oldest) if oldest.elapsed() >= timeout => return,
                Some(oldest) => tokio::time::sleep_until(oldest + timeout).await,
                // A request that is sent meanwhile is not due before that, so it need not wake this task.
                None => tokio::time::sleep(timeout).await,
            }
        }
    }
}

/// Passes on the responses; each belongs to the oldest unanswered request. If one times out, the stream ends
/// with an error. `end` is dropped when the stream ends for any reason.
pub(crate) fn in_time<T: Send + 'static>(
    answers: impl Stream<Item = Result<T, Status>> + Send + 'static,
    unanswered: Arc<Unanswered>,
    timeout: Duration,
    end: impl Send + 'static,
) -> BoxStream<'static, Result<T, Status>> {
    let begin = Some((answers.boxed(), unanswered, end));
    let answers = stream::unfold(begin, move |state| async move {
        let (mut answers, unanswered, end) = state?;
        let answer = tokio::select! {
            biased;
            answer = answers.next() => answer?,
            () = unanswered.overdue(timeout) => {
                let late = format!("no response to entries within {timeout:?}");
                return Some((Err(Status::deadline_exceeded(late)), None));
            }
        };
        unanswered.sent.lock().pop_front();
        Some((answer, Some((answers, unanswered, end))))
    });
    answers.boxed()
}

/// Passes on the responses until the sender of `connected` is dropped, and then fails like a broken connection.
///
/// openraft would take an end without an error for a complete exchange.
pub(crate) fn while_connected<T>(
    answers: impl Stream<Item = Result<T, Status>>,
    connected: watch::Receiver<()>,
) -> impl Stream<Item = Result<T, Status>> {
    let mut waiting = connected.clone();
    let failure = stream::once(async move {
        stream::iter(connected.has_changed().err().map(|_| Err(Status::aborted("the connection was closed"))))
    });
    answers.take_until(async move { waiting.changed().await }).chain(failure.flatten())
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;
    use tonic::Code;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// A stream, the sender of its responses, and the record of its requests.
    fn open() -> (BoxStream<'static, Result<u32, Status>>, mpsc::UnboundedSender<u32>, Arc<Unanswered>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let unanswered = Arc::<Unanswered>::default();
        let answers = UnboundedReceiverStream::new(receiver).map(Ok);
        (in_time(answers, Arc::clone(&unanswered), TIMEOUT, ()), sender, unanswered)
    }

    /// Regression: the return of a member cancelled its first snapshot.
    #[tokio::test]
    async fn a_stream_fails_if_its_connection_is_closed_but_not_if_it_ends() {
        let (connection, connected) = watch::channel(());
        let ended: Vec<_> = while_connected(stream::iter([Ok(1)]), connected.clone()).collect().await;
        assert!(matches!(ended[..], [Ok(1)]), "{ended:?}");
        drop(connection);
        let closed: Vec<Result<u32, _>> = while_connected(stream::pending(), connected).collect().await;
        assert!(matches!(closed[..], [Err(_)]), "{closed:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_does_not_time_out_without_unanswered_requests() {
        let (mut stream, answer, unanswered) = open();
        let silent = tokio::time::timeout(20 * TIMEOUT, stream.next());
        silent.await.expect_err("nothing was requested");
        for n in 0..10 {
            unanswered.push();
            tokio::time::sleep(TIMEOUT / 2).await;
            answer.send(n).unwrap();
            assert_eq!(stream.next().await.unwrap().unwrap(), n);
        }
        drop(answer);
        assert!(stream.next().await.is_none());
    }

    /// Regression: a member behind a slow link received its entries five times.
    #[tokio::test(start_paused = true)]
    async fn a_stream_lasts_while_its_responses_keep_coming() {
        let (mut stream, answer, unanswered) = open();
        (0..10).for_each(|_| unanswered.push());
        for n in 0..10 {
            tokio::time::timeout(TIMEOUT / 2, stream.next()).await.expect_err("the response is on its way");
            answer.send(n).unwrap();
            assert_eq!(stream.next().await.unwrap().unwrap(), n);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_unanswered_request_ends_the_stream_even_if_later_ones_were_sent() {
        let (mut stream, answer, unanswered) = open();
        let start = Instant::now();
        let asking = async {
            for _ in 0..10 {
                unanswered.push();
                tokio::time::sleep(TIMEOUT / 4).await;
            }
        };
        answer.send(0).unwrap();
        let reading = async {
            stream.next().await.unwrap().unwrap();
            let late = stream.next().await.unwrap().unwrap_err();
            (late.code(), start.elapsed(), stream.next().await.is_none())
        };
        let ((), ended) = tokio::join!(asking, reading);
        assert_eq!(
            ended,
            (Code::DeadlineExceeded, TIMEOUT + TIMEOUT / 4, true),
            "the second request times out"
        );
    }
}
