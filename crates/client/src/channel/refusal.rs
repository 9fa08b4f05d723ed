//! Detects why a TLS connection was rejected.
//!
//! In TLS 1.3 the client completes its handshake before the server verifies the client certificate. A server
//! that rejects the certificate sends an alert instead of its first data; etcd closes the connection if the
//! certificate is revoked. hyper reports both as a cancelled call. So the stream in this module records what
//! happened, and [`Connection::failed`](super::Connection::failed) adds it to the status.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::{ConnectError, Status};

/// The server rejected this client in the TLS handshake, or this client rejected the server. No request was
/// sent.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refused(pub(crate) String);

impl Refused {
    pub(crate) fn into_status(self) -> Status {
        Status::from_error(Box::new(ConnectError(Box::new(self))))
    }
}

/// How a server ended a connection between the handshake and its first data. It has not processed any
/// request.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Rejection {
    Alert(String),
    /// The connection was closed. The server may also have been stopping.
    Closed,
}

/// The last rejection of a connection to an endpoint, if there was one.
#[derive(Clone, Debug, Default)]
pub(super) struct LastRejection(Arc<Mutex<Option<Rejection>>>);

impl LastRejection {
    fn set(&self, rejection: Option<Rejection>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = rejection;
    }

    /// The status for a call that failed because of the rejection.
    pub(super) fn status(&self) -> Option<Status> {
        let rejection = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        Some(match rejection {
            Rejection::Alert(alert) => Refused(alert).into_status(),
            Rejection::Closed => {
                let reason = "the server closed the connection after the TLS handshake";
                Status::from_error(Box::new(ConnectError(reason.into())))
            }
        })
    }
}

/// A TLS connection that records a rejection in place of the first data.
#[derive(Debug)]
pub(super) struct Unconfirmed<S> {
    stream: S,
    last: LastRejection,
    /// Whether the server has sent data, and thereby accepted this client.
    is_accepted: bool,
    /// The error of a write; it is returned after reading the server's alert.
    failed: Option<io::Error>,
}

impl<S: AsyncRead + Unpin> Unconfirmed<S> {
    pub(super) fn new(stream: S, last: LastRejection) -> Self {
        last.set(None);
        Self { stream, last, is_accepted: false, failed: None }
    }

    /// Records the result of a read: the number of bytes, or the error.
    fn record(&mut self, read: Result<usize, &io::Error>) {
        if self.is_accepted {
            return;
        }
        match read {
            Ok(0) => self.last.set(Some(Rejection::Closed)),
            Ok(_) => self.is_accepted = true,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                self.last.set(Some(Rejection::Closed));
            }
            Err(error) => self.last.set(tls::alert(error).map(Rejection::Alert)),
        }
    }

    /// Reads once more after a failed write, then returns the error of the write. A server that rejects a
    /// client closes the connection right after the alert, so a write can fail before the alert was read.
    fn finish<T>(&mut self, cx: &mut Context<'_>, error: io::Error) -> Poll<io::Result<T>> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset};
        if !self.is_accepted && matches!(error.kind(), BrokenPipe | ConnectionReset) {
            let mut byte = [0];
            let mut buf = ReadBuf::new(&mut byte);
            let Poll::Ready(read) = Pin::new(&mut self.stream).poll_read(cx, &mut buf) else {
                self.failed = Some(error);
                return Poll::Pending;
            };
            self.record(read.as_ref().map(|()| buf.filled().len()));
        }
        Poll::Ready(Err(error))
    }

    fn poll_write_by<T>(
        &mut self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if let Some(error) = self.failed.take() {
            return self.finish(cx, error);
        }
        match ready!(write(Pin::new(&mut self.stream), cx)) {
            Ok(written) => Poll::Ready(Ok(written)),
            Err(error) => self.finish(cx, error),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Unconfirmed<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buf));
        self.record(read.as_ref().map(|()| buf.filled().len() - before));
        Poll::Ready(read)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Unconfirmed<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_by(cx, |stream, cx| stream.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_by(cx, |stream, cx| stream.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_write_by(cx, |stream, cx| stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
