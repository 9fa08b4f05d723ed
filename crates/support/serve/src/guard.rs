//! A connection below HTTP: the timeout for its beginning and for request heads, and the [filter] that lets
//! in the clients that h2 would refuse but etcd accepts.
//!
//! ```text
//! hyper ◄── Guarded ◄── socket
//! ```

pub(crate) mod filter;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use self::filter::{Filter, PREFACE};

/// The timeout for the preface of an HTTP/2 connection, and for the head of a plain HTTP request.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(60);
/// The shortest preface: its fixed text, and the header of the frame with the settings.
const PREFACE_BYTES: usize = PREFACE.len() + 9;

/// A connection that ends if a head is late, and whose requests are filtered.
pub(crate) struct Guarded<I> {
    io: I,
    /// `None` if the data is passed on unchanged.
    filter: Option<Filter>,
    /// Whether this is HTTP/2. Its heads are single frames, and hyper limits the time of a silent client.
    is_http2: bool,
    /// The number of bytes that have arrived.
    arrived: usize,
    /// Whether a head was late. hyper reads again after an end within the preface, to try plain HTTP.
    has_ended: bool,
    /// The timer for the current head; `None` if nothing was received since the last response.
    late: Option<Pin<Box<Sleep>>>,
    /// Whether there is no open call. Data that arrives during a call is not a head.
    is_idle: Box<dyn Fn() -> bool + Send + Sync>,
}

impl<I> Guarded<I> {
    /// With `is_grpc`, the requests of HTTP/2 are filtered.
    pub(crate) fn new(io: I, is_grpc: bool, is_idle: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self {
            io,
            filter: Some(Filter::new(is_grpc)),
            is_http2: false,
            arrived: 0,
            has_ended: false,
            late: Some(Box::pin(tokio::time::sleep(HEAD_TIMEOUT))),
            is_idle: Box::new(is_idle),
        }
    }

    /// Filters received bytes in place, and returns how many remain.
    fn received(&mut self, bytes: &mut [u8]) -> usize {
        let kept = match &mut self.filter {
            Some(filter) => {
                let kept = filter.receive(bytes);
                self.is_http2 = filter.is_http2();
                kept
            }
            None => bytes.len(),
        };
        self.arrived = self.arrived.saturating_add(bytes.len());
        if self.is_http2 && self.arrived >= PREFACE_BYTES {
            self.late = None;
        } else if self.late.is_none() {
            self.late = Some(Box::pin(tokio::time::sleep(HEAD_TIMEOUT)));
        }
        kept
    }

    /// Waits until a head is late.
    fn poll_late(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(late) = &mut self.late else { return Poll::Pending };
        ready!(late.as_mut().poll(cx));
        self.late = None;
        // A call may take any time.
        if (self.is_idle)() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Guarded<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.has_ended {
            return Poll::Ready(Ok(()));
        }
        loop {
            if let Some(filter) = &mut this.filter {
                if filter.take(buf) {
                    return Poll::Ready(Ok(()));
                }
                if filter.is_over() {
                    this.filter = None;
                }
            }
            let before = buf.filled().len();
            if Pin::new(&mut this.io).poll_read(cx, buf)?.is_pending() {
                ready!(this.poll_late(cx));
                this.has_ended = true;
                tracing::debug!("closing connection: the client sent no complete request in time");
                return Poll::Ready(Ok(()));
            }
            let arrived = &mut buf.filled_mut()[before..];
            if arrived.is_empty() {
                return Poll::Ready(Ok(()));
            }
            let kept = this.received(arrived);
            buf.set_filled(before + kept);
            if kept > 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Guarded<I> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // A response begins, so the head was complete. HTTP/2 sends its settings without waiting.
        if !self.is_http2 {
            self.late = None;
        }
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connections_that_do_not_begin_in_time_are_closed() {
        let whole = [PREFACE, &[0, 0, 0, 4, 0, 0, 0, 0, 0]].concat();
        for (said, ends) in [(&b""[..], true), (&PREFACE[..20], true), (&whole, false)] {
            let (mut client, server) = tokio::io::duplex(1000);
            client.write_all(said).await.unwrap();
            let mut read = Vec::new();
            let mut server = Guarded::new(server, true, || true);
            let ended = tokio::time::timeout(2 * HEAD_TIMEOUT, server.read_to_end(&mut read)).await;
            assert_eq!(ended.is_ok(), ends, "after {} bytes", said.len());
            assert_eq!(read, said);
        }
    }
}
