//! Ends the open connections whose certificate is revoked, or whose CA has left the trusted file. Also knows the
//! certificates of the connected clients.
//!
//! One task per side checks the files while connections are open. A connection learns the result at its next read or
//! write, so no protocol above TLS needs a rule of its own.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

use crate::certificate::Usage;
use crate::revocation::{self, Revocations, Serial};
use crate::trusted::Trusted;
use crate::validity::Validity;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The wait after the trusted file has only lost CAs, as in the last step of a rotation. A file that is being written
/// looks the same after each of its certificates.
const REMOVAL_DELAY: Duration = Duration::from_secs(5);
/// The wait after the file has also gained a CA. The other side can reconnect only once it has its new files, too, and
/// Kubernetes updates a secret in its pods up to two minutes apart.
const REPLACEMENT_DELAY: Duration = Duration::from_secs(5 * 60);

/// The connections of an acceptor or a connector.
pub(crate) struct OpenConnections {
    usage: Usage,
    revocations: Option<Arc<Revocations>>,
    /// The CAs that the next handshake would trust, if they come from a file.
    trusted: Box<dyn Fn() -> Option<Arc<Trusted>> + Send + Sync>,
    watched: Mutex<Watched>,
}

#[derive(Debug, Default)]
struct Watched {
    connections: Vec<Connection>,
    /// Those of the connections, also while the task has taken the connections to check them.
    validities: Vec<Arc<Validity>>,
    task: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Connection {
    chain: Vec<CertificateDer<'static>>,
    /// `None` for a server's certificate.
    validity: Option<Arc<Validity>>,
    /// Empty without a revocation list.
    serials: Vec<Serial>,
    opened: UnixTime,
    /// The CAs that have last accepted the chain.
    trusted: Option<Arc<Trusted>>,
    end: oneshot::Sender<String>,
}

impl OpenConnections {
    pub(crate) fn new(
        usage: Usage,
        revocations: Option<Arc<Revocations>>,
        trusted: impl Fn() -> Option<Arc<Trusted>> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { usage, revocations, trusted: Box::new(trusted), watched: Mutex::default() })
    }

    /// Why the current revocation list cannot be used, if so.
    pub(crate) fn reload_error(&self) -> Option<String> {
        self.revocations.as_ref()?.reload_error()
    }

    /// The certificate of each connected client.
    pub(crate) fn validities(&self) -> Vec<Arc<Validity>> {
        self.watched().validities.clone()
    }

    /// Makes a socket fail once the files reject the chain that its handshake has verified with `trusted`.
    pub(crate) fn watch<S>(
        self: &Arc<Self>,
        socket: &mut Revocable<S>,
        chain: Option<&[CertificateDer<'static>]>,
        trusted: Option<Arc<Trusted>>,
    ) {
        let is_client = matches!(self.usage, Usage::Client);
        let Some(chain) = chain.filter(|_| is_client || trusted.is_some() || self.revocations.is_some())
        else {
            return;
        };
        let validity = chain.first().filter(|_| is_client).and_then(Validity::parse).map(Arc::new);
        let serials = self.revocations.as_ref().and_then(|list| list.serials(chain).ok()).unwrap_or_default();
        let (end, receiver) = oneshot::channel();
        socket.state = State::Watched(receiver);
        let mut watched = self.watched();
        // The task also ends with its runtime, which need not be this connection's runtime.
        if watched.task.as_ref().is_none_or(JoinHandle::is_finished) {
            watched.task = Some(tokio::spawn(Arc::clone(self).check_while_open(trusted.clone())));
        }
        let chain = chain.to_vec();
        let opened = UnixTime::now();
        watched.validities.extend(validity.clone());
        watched.connections.push(Connection { chain, validity, serials, opened, trusted, end });
    }

    async fn check_while_open(self: Arc<Self>, mut trusted: Option<Arc<Trusted>>) {
        let mut due = Instant::now();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let previous = std::mem::replace(&mut trusted, (self.trusted)());
            if let Some(delay) = previous.zip(trusted.as_ref()).and_then(|(old, new)| delay(&old, new)) {
                due = Instant::now() + delay;
            }
            let settled = trusted.as_ref().filter(|_| Instant::now() >= due);
            let list = self.revocations.as_ref().map(|revocations| revocations.current());
            let connections = std::mem::take(&mut self.watched().connections);
            let mut kept = Vec::with_capacity(connections.len());
            for mut connection in connections.into_iter().filter(|connection| !connection.end.is_closed()) {
                if let Some(error) =
                    list.as_ref().and_then(|list| revocation::refusal(list, &connection.serials))
                {
                    tracing::warn!(error, "closing the connection of a revoked certificate");
                    drop(connection.end.send(error));
                } else if let Some(settled) = settled
                    && !connection.is_trusted_by(settled, self.usage).await
                {
                    tracing::warn!("closing a connection whose CA is no longer trusted");
                    drop(
                        connection
                            .end
                            .send("transport: the certificate's CA is no longer trusted".to_owned()),
                    );
                } else {
                    kept.push(connection);
                }
            }
            let mut watched = self.watched();
            watched.connections.append(&mut kept);
            watched.validities =
                watched.connections.iter().filter_map(|open| open.validity.clone()).collect();
            if watched.connections.is_empty() {
                watched.task = None;
                return;
            }
        }
    }

    fn watched(&self) -> MutexGuard<'_, Watched> {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for OpenConnections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenConnections").field("revocations", &self.revocations).finish_non_exhaustive()
    }
}

/// How long a change of the trusted file must last before it ends connections. `None` if the CAs are the same.
fn delay(old: &Arc<Trusted>, new: &Arc<Trusted>) -> Option<Duration> {
    if Arc::ptr_eq(old, new) {
        None
    } else if old.includes(new) {
        (!new.includes(old)).then_some(REMOVAL_DELAY)
    } else {
        Some(REPLACEMENT_DELAY)
    }
}

impl Connection {
    /// Verifies the chain once for each version of the file that lacks an earlier CA.
    async fn is_trusted_by(&mut self, new: &Arc<Trusted>, usage: Usage) -> bool {
        let Some(old) = self.trusted.as_mut().filter(|old| !Arc::ptr_eq(old, new)) else { return true };
        // The signatures of thousands of connections must not hold up the thread's other tasks.
        tokio::task::yield_now().await;
        let old = std::mem::replace(old, Arc::clone(new));
        new.includes(&old) || new.still_trusts(&self.chain, usage, self.opened)
    }
}

/// The socket below a TLS connection. Its reads and writes fail once the other side's certificate is revoked, or
/// its CA is no longer trusted.
#[derive(Debug)]
pub struct Revocable<S> {
    socket: S,
    state: State,
}

#[derive(Debug)]
enum State {
    Unwatched,
    Watched(oneshot::Receiver<String>),
    Revoked(String),
}

impl<S> Revocable<S> {
    pub(crate) const fn new(socket: S) -> Self {
        Self { socket, state: State::Unwatched }
    }

    /// The socket itself.
    pub const fn get_ref(&self) -> &S {
        &self.socket
    }
}

impl<S: Unpin> Revocable<S> {
    /// The socket, unless the connection was ended. A later end wakes the task.
    fn usable(self: Pin<&mut Self>, context: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        let this = self.get_mut();
        if let State::Watched(receiver) = &mut this.state
            && let Poll::Ready(reason) = Pin::new(receiver).poll(context)
        {
            this.state = reason.map_or(State::Unwatched, State::Revoked);
        }
        match &this.state {
            State::Revoked(reason) => Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason.clone())),
            State::Unwatched | State::Watched(_) => Ok(Pin::new(&mut this.socket)),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.usable(context)?.poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.usable(context)?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.usable(context)?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
