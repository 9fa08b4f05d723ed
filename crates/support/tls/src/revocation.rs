//! A revocation list that also ends the open connections of the certificates that are added to it.
//!
//! One task per list checks the file while connections are open. A connection learns the result at its next read or
//! write, so no protocol above TLS needs a rule of its own.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_rustls::rustls::Error as Rustls;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::certificate::{self, Usage};
use crate::error::Result;
use crate::load::{Revoked, trimmed};
use crate::reload::Reloaded;
use crate::settings::Settings;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The revocation list of one side. It is reloaded apart from the other files, so a broken key does not delay it.
#[derive(Debug)]
pub(crate) struct Revocations {
    list: Reloaded<Revoked>,
    usage: Usage,
    open: Mutex<OpenConnections>,
}

#[derive(Debug, Default)]
struct OpenConnections {
    /// The chain of each connection, and the sender that ends it.
    chains: Vec<(Vec<Serial>, oneshot::Sender<String>)>,
    task: Option<JoinHandle<()>>,
}

/// What a list knows about a certificate.
#[derive(Debug)]
struct Serial {
    issuer: Option<String>,
    number: Vec<u8>,
}

impl Revocations {
    /// Reads the list for certificates with this usage, if the settings have one.
    pub(crate) fn new(settings: &Settings, usage: Usage) -> Result<Option<Arc<Self>>> {
        let Some(path) = settings.revocation_list().cloned() else { return Ok(None) };
        let list = Reloaded::new(vec![path.clone()], move || Revoked::read(&path))?;
        Ok(Some(Arc::new(Self { list, usage, open: Mutex::default() })))
    }

    /// Why the current file cannot be used, if so.
    pub(crate) fn reload_error(&self) -> Option<String> {
        self.list.error()
    }

    /// The reason for refusing a chain, if the list has one of its certificates.
    pub(crate) fn refusal<'a>(
        &self,
        chain: impl IntoIterator<Item = &'a CertificateDer<'a>>,
    ) -> Result<Option<String>, Rustls> {
        Ok(refusal(&self.list.current(), &self.serials(chain)?))
    }

    fn serials<'a>(
        &self,
        chain: impl IntoIterator<Item = &'a CertificateDer<'a>>,
    ) -> Result<Vec<Serial>, Rustls> {
        let serial = |certificate| {
            let certificate = certificate::parse(certificate)?;
            // etcd compares only the serial number of a client. Servers may have another CA, which uses the same numbers.
            let issuer = (self.usage == Usage::Server).then(|| certificate.issuer().to_string());
            Ok(Serial { issuer, number: trimmed(certificate.raw_serial()) })
        };
        chain.into_iter().map(serial).collect()
    }

    /// Makes a socket fail once the list has a certificate of the chain that its handshake has verified.
    pub(crate) fn watch<S>(
        self: &Arc<Self>,
        socket: &mut Revocable<S>,
        chain: Option<&[CertificateDer<'_>]>,
    ) {
        let Some(Ok(serials)) = chain.map(|chain| self.serials(chain)) else { return };
        let (sender, receiver) = oneshot::channel();
        socket.state = State::Watched(receiver);
        let mut open = self.open();
        open.chains.push((serials, sender));
        // The task also ends with its runtime, which need not be that of this connection.
        if open.task.as_ref().is_none_or(JoinHandle::is_finished) {
            open.task = Some(tokio::spawn(Arc::clone(self).check_while_open()));
        }
    }

    async fn check_while_open(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let (list, mut open) = (self.list.current(), self.open());
            for (serials, sender) in std::mem::take(&mut open.chains) {
                match refusal(&list, &serials) {
                    _ if sender.is_closed() => {}
                    Some(error) => {
                        tracing::warn!(error, "closing the connection of a revoked certificate");
                        drop(sender.send(error));
                    }
                    None => open.chains.push((serials, sender)),
                }
            }
            if open.chains.is_empty() {
                open.task = None;
                return;
            }
        }
    }

    fn open(&self) -> MutexGuard<'_, OpenConnections> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn refusal(list: &Revoked, chain: &[Serial]) -> Option<String> {
    let revoked = chain.iter().find(|serial| list.contains(serial.issuer.as_deref(), &serial.number))?;
    let hex: String = revoked.number.iter().map(|byte| format!("{byte:02x}")).collect();
    Some(format!("transport: certificate serial {hex} revoked"))
}

/// The socket below a TLS connection. Its reads and writes fail once the other side's certificate is revoked.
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
    /// The socket, unless the certificate is revoked. A later revocation wakes the task.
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
