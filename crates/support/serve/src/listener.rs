//! Where a port gets its connections from.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tls::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// After this time without data, the kernel probes the connection; it repeats the probe at the same interval.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

/// A source of connections.
pub trait Listen: Send + Sync {
    /// A connection that does not use TCP.
    type Other: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static;

    /// Whether the connections use TLS.
    fn wire(&self) -> &Wire;

    /// Accepts a connection. Dropping the future must lose none.
    fn accept(&self) -> impl Future<Output = io::Result<Accepted<Self::Other>>> + Send;
}

/// Whether connections use TLS.
#[derive(Clone, Debug)]
pub enum Wire {
    /// No connection uses TLS.
    Plain,
    /// Every connection uses TLS.
    Tls(Arc<Acceptor>),
    /// The first byte of each connection decides, because the address is in a URL with TLS and in one
    /// without.
    Either(Arc<Acceptor>),
}

/// An accepted connection.
#[derive(Debug)]
pub enum Accepted<I> {
    /// A TCP connection. The port sets its options.
    Tcp(TcpStream),
    /// A connection without a remote address.
    Other(I),
}

/// The connections of a TCP socket.
#[derive(Debug)]
pub struct TcpSource {
    listener: TcpListener,
    wire: Wire,
}

impl TcpSource {
    /// With an acceptor, all connections use TLS.
    #[must_use]
    pub fn new(listener: TcpListener, acceptor: Option<Arc<Acceptor>>) -> Self {
        Self { listener, wire: acceptor.map_or(Wire::Plain, Wire::Tls) }
    }
}

impl Listen for TcpSource {
    type Other = TcpStream;

    fn wire(&self) -> &Wire {
        &self.wire
    }

    async fn accept(&self) -> io::Result<Accepted<TcpStream>> {
        self.listener.accept().await.map(|(stream, _)| Accepted::Tcp(stream))
    }
}

/// Sends small packets at once, and detects a client that has disappeared.
pub(crate) fn tune(stream: &TcpStream, unsent_bytes_max: Option<u32>) -> io::Result<()> {
    net::tune(stream, TCP_KEEPALIVE)?;
    match unsent_bytes_max {
        #[cfg(target_os = "linux")]
        Some(bytes) => socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes),
        _ => Ok(()),
    }
}
