//! Joins the writes of a connection.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::memory::{ConnectionMemory, Reservation};

/// How much data is joined. Only writes below [`LARGE`] are joined.
const JOINED_MAX: usize = 64 * 1024;
/// From this size on, a write is not copied but sent by itself. Joining a large response into writes of 64 or
/// 256 KiB is a fifth slower.
const LARGE: usize = 16 * 1024;

/// Tells a connection when to send. Only the task of the connection uses it.
#[derive(Debug, Default)]
pub(super) struct Hold {
    is_held: AtomicBool,
    /// Whether a write has had no complete flush yet. TLS keeps what a full socket does not take, until the next flush.
    has_data: AtomicBool,
}

impl Hold {
    /// From now on flushing sends nothing.
    pub(super) fn hold(&self) {
        self.is_held.store(true, Ordering::Relaxed);
    }

    /// Returns whether there is data to send. The next flush sends it.
    pub(super) fn release(&self) -> bool {
        self.is_held.store(false, Ordering::Relaxed);
        self.has_data.load(Ordering::Relaxed)
    }
}

/// A connection that collects small writes until it is flushed while it is not [held](Hold::hold).
pub(super) struct JoinedWrites<I> {
    io: I,
    data: BytesMut,
    hold: Arc<Hold>,
    memory: Arc<ConnectionMemory>,
    /// Accounts for the data while the client does not read it.
    unread: Option<Reservation>,
}

impl<I: AsyncWrite + Unpin> JoinedWrites<I> {
    pub(super) fn new(io: I, hold: Arc<Hold>, memory: Arc<ConnectionMemory>) -> Self {
        Self { io, data: BytesMut::new(), hold, memory, unread: None }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.data.is_empty() {
            match Pin::new(&mut self.io).poll_write(cx, &self.data)? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(sent) => self.data.advance(sent),
                Poll::Pending => {
                    self.unread = Some(Reservation::new(&self.memory, self.data.len()));
                    return Poll::Pending;
                }
            }
        }
        // Idle connections hold no memory.
        self.data = BytesMut::new();
        self.unread = None;
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for JoinedWrites<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for JoinedWrites<I> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.hold.has_data.store(true, Ordering::Relaxed);
        let length: usize = bufs.iter().map(|buf| buf.len()).sum();
        if length >= LARGE || self.data.len() >= JOINED_MAX {
            ready!(self.poll_send(cx))?;
        }
        if length >= LARGE {
            return Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        }
        let before = self.data.len();
        for buf in bufs {
            let part = buf.len().min(JOINED_MAX - self.data.len());
            self.data.extend_from_slice(&buf[..part]);
        }
        Poll::Ready(Ok(self.data.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.hold.is_held.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_send(cx))?;
        ready!(Pin::new(&mut self.io).poll_flush(cx))?;
        self.hold.has_data.store(false, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::super::memory::MemoryLimit;
    use super::*;

    #[tokio::test]
    async fn data_is_sent_when_it_is_released_and_counted_until_it_is_read() {
        let (memory, _end) = ConnectionMemory::new(MemoryLimit::default());
        let hold = Arc::<Hold>::default();
        let (mut client, server) = tokio::io::duplex(1000);
        let mut server = JoinedWrites::new(server, Arc::clone(&hold), Arc::clone(&memory));
        let sent: Vec<u8> = (0..JOINED_MAX).map(|at| at.to_le_bytes()[0]).collect();
        hold.hold();
        for part in sent.chunks(999) {
            server.write_all(part).await.unwrap();
            server.flush().await.unwrap();
        }
        let mut read = vec![0; sent.len()];
        assert!(futures_util::poll!(std::pin::pin!(client.read(&mut read))).is_pending(), "it is held");
        assert!(hold.release(), "there is data");
        let mut flushed = tokio::spawn(async move { server.flush().await.map(|()| server) });
        assert!(futures_util::poll!(&mut flushed).is_pending());
        tokio::task::yield_now().await;
        assert!(!memory.is_idle(), "the client has not read it");
        client.read_exact(&mut read).await.unwrap();
        assert!(read == sent);
        flushed.await.unwrap().unwrap();
        assert!(memory.is_idle() && !hold.release());
    }

    #[tokio::test]
    async fn a_large_write_is_sent_after_the_data_before_it() {
        let (memory, _end) = ConnectionMemory::new(MemoryLimit::default());
        let (mut client, server) = tokio::io::duplex(2 * LARGE);
        let mut server = JoinedWrites::new(server, Arc::default(), memory);
        server.write_all(b"head").await.unwrap();
        assert_eq!(server.write(&[7; LARGE]).await.unwrap(), LARGE);
        assert!(server.data.is_empty(), "nothing is copied");
        let mut read = vec![0; 4 + LARGE];
        client.read_exact(&mut read).await.unwrap();
        assert!(read.starts_with(b"head") && read[4..] == [7; LARGE]);
    }
}
