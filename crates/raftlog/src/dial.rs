//! The interfaces that an application implements to connect members and to handle their requests.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::error::Error;

/// A connection of any kind.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Creates connections to other members.
///
/// The log uses HTTP/2 on them. Encryption is up to the implementation.
pub trait Dial: fmt::Debug + Send + Sync + 'static {
    /// Connects to the URL of a member. No timeout is needed here: the caller has one.
    fn dial(&self, url: String) -> BoxFuture<'static, io::Result<Box<dyn Io>>>;

    /// Like [`dial`](Self::dial), but fails with [`io::ErrorKind::TimedOut`] if the host does not accept within `timeout`.
    ///
    /// By default, all of `dial` must fit into that time. Override this to leave out a handshake, which a busy host may
    /// delay: the caller waits at least five seconds for it.
    fn dial_within(&self, url: String, timeout: Duration) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "connection timeout"));
        let dialed = self.dial(url);
        async move { tokio::time::timeout(timeout, dialed).await.unwrap_or_else(late) }.boxed()
    }
}

async fn connect(address: &str, timeout: Option<Duration>) -> io::Result<TcpStream> {
    match timeout {
        Some(timeout) => net::connect_to_peer_within(address, timeout).await,
        None => net::connect_to_peer(address).await,
    }
}

/// Plain TCP connections, for URLs of the form `http://host:port`. While DNS fails, a host keeps its last addresses.
#[derive(Debug, Clone, Copy, Default)]
pub struct Tcp;

impl Tcp {
    async fn open(url: String, timeout: Option<Duration>) -> io::Result<Box<dyn Io>> {
        let address = url.strip_prefix("http://").ok_or_else(|| {
            let text = format!("{url} is not an http:// URL, and only plain TCP is supported");
            io::Error::new(io::ErrorKind::Unsupported, text)
        })?;
        Ok(Box::new(connect(address, timeout).await?))
    }
}

impl Dial for Tcp {
    fn dial(&self, url: String) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        Self::open(url, None).boxed()
    }

    fn dial_within(&self, url: String, timeout: Duration) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        Self::open(url, Some(timeout)).boxed()
    }
}

/// TLS connections, for URLs of the form `https://host:port`.
#[derive(Debug, Clone)]
pub struct Tls(Arc<tls::Connector>);

impl Tls {
    /// Reads the certificates. They are read again when their files change.
    ///
    /// # Errors
    ///
    /// Fails if they cannot be loaded.
    pub fn new(settings: tls::Settings) -> Result<Self, Error> {
        let connector = tls::Connector::new(settings).map_err(|error| Error::Config(error.to_string()))?;
        Ok(Self(Arc::new(connector)))
    }

    async fn open(self, url: String, timeout: Option<Duration>) -> io::Result<Box<dyn Io>> {
        let unsupported =
            || io::Error::new(io::ErrorKind::Unsupported, format!("{url} is not an https:// URL"));
        let address = url.strip_prefix("https://").ok_or_else(unsupported)?;
        let socket = connect(address, timeout).await?;
        Ok(Box::new(self.0.connect(net::host(address), socket).await?))
    }
}

impl Dial for Tls {
    fn dial(&self, url: String) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        self.clone().open(url, None).boxed()
    }

    fn dial_within(&self, url: String, timeout: Duration) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        self.clone().open(url, Some(timeout)).boxed()
    }
}

/// Handles requests from the applications on other members.
pub trait RequestHandler: Send + Sync + 'static {
    /// Handles a request that member `from` sent with [`Node::call`](crate::Node::call). Only the text of an
    /// error is returned to it.
    fn answer(&self, from: u64, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>>;

    /// Whether a member was removed from the cluster. All its requests are then refused with an error that
    /// tells it to stop.
    fn is_removed(&self, member: u64) -> bool {
        let _ = member;
        false
    }

    /// Returns the incarnation of this member: a number that the log stores, and that tells it from other logs with
    /// the same ids. Called once, before the log is replayed. `stored` is `None` for a new log, and 0 for one that
    /// has no incarnation. `new` is a number for such a log: random, not 0, and the same for all copies of its
    /// directory.
    ///
    /// With 0, the log itself refuses members that were removed or have lost their logs. Any other number leaves that
    /// to [`admit`](Self::admit) and [`is_removed`](Self::is_removed).
    ///
    /// # Errors
    ///
    /// Refuses the log, with the reason. The node then does not open.
    fn incarnation(&self, stored: Option<u64>, new: u64) -> Result<u64, String> {
        let _ = new;
        Ok(stored.unwrap_or(0))
    }

    /// What other members need to [`admit`](Self::admit) this one. It is sent with each call, so it must be small.
    fn introduction(&self) -> Bytes {
        Bytes::new()
    }

    /// Checks the [`introduction`](Self::introduction) of member `from` before each of its calls.
    ///
    /// # Errors
    ///
    /// Refuses the call, with the reason. The caller logs it.
    fn admit(&self, from: u64, introduction: &[u8]) -> Result<(), String> {
        let _ = (from, introduction);
        Ok(())
    }

    /// A leader hands over to a voter with a higher number that has kept up for ten seconds. Elections ignore it.
    fn leader_priority(&self) -> u32 {
        0
    }

    /// A short description of this member's state for the leader. It is sent with each response to a
    /// heartbeat, so this must be fast.
    fn beacon(&self) -> Bytes {
        Bytes::new()
    }

    /// Called when member `from` has responded to a heartbeat of this member, with its
    /// [`beacon`](Self::beacon).
    fn heard(&self, from: u64, beacon: Bytes) {
        let _ = (from, beacon);
    }

    /// What another member needs to know about this one's state before it replaces its own with it. Called
    /// after the state was [written](crate::Application::snapshot) to be sent.
    fn offer(&self) -> Bytes {
        Bytes::new()
    }

    /// Checks the [`offer`](Self::offer) of member `from` before its snapshot is sent.
    ///
    /// # Errors
    ///
    /// Refuses the snapshot, with the reason. It will be offered again.
    fn offered(&self, from: u64, offer: Bytes) -> Result<(), String> {
        let _ = (from, offer);
        Ok(())
    }
}

impl fmt::Debug for dyn RequestHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RequestHandler")
    }
}

/// The default implementation, which refuses all requests.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NoHandler;

impl RequestHandler for NoHandler {
    fn answer(&self, _from: u64, _request: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        async { Err("this application does not support calls".to_owned()) }.boxed()
    }
}
