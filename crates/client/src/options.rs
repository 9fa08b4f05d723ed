//! Options for connecting to a cluster.

mod tls;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::net::TcpStream;

pub use tls::TlsOptions;

/// gRPC servers close connections with more frequent keepalive pings, and no gRPC client sends them more
/// often.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);
const FOLLOW_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The endpoints of a cluster, and how to connect to them.
///
/// ```
/// use std::time::Duration;
/// use etcd_rs_client::ConnectOptions;
///
/// let options = ConnectOptions::new(["10.0.0.1:2379", "10.0.0.2:2379"])
///     .user("app", "secret")
///     .request_timeout(Duration::from_secs(5));
/// assert_eq!(options.endpoints().len(), 2);
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct ConnectOptions {
    pub(crate) endpoints: Vec<String>,
    /// The time between two reads of the member list.
    pub(crate) follow_members: Option<Duration>,
    pub(crate) connect_timeout: Duration,
    pub(crate) ready_timeout: Option<Duration>,
    pub(crate) request_timeout: Option<Duration>,
    pub(crate) keepalive_time: Option<Duration>,
    pub(crate) keepalive_timeout: Duration,
    pub(crate) keepalive_while_idle: bool,
    pub(crate) max_send_bytes: Option<usize>,
    pub(crate) max_recv_bytes: Option<usize>,
    /// The receive window of a connection, if it must bound the memory of unread responses.
    pub(crate) connection_window: Option<u32>,
    pub(crate) credentials: Option<Credentials>,
    pub(crate) token: Option<String>,
    pub(crate) tls: Option<TlsOptions>,
    pub(crate) opener: Option<Opener>,
    pub(crate) connect_tcp: ConnectTcp,
}

/// Connects to `HOST:PORT`.
type ConnectTcp = fn(&str) -> Pin<Box<dyn Future<Output = io::Result<TcpStream>> + Send + '_>>;

/// The endpoint that stands for a server in this process.
const IN_PROCESS: &str = "in-process";

/// A connection that is no socket of the system.
pub(crate) trait Pipe: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Pipe for T {}

type PendingPipe = Pin<Box<dyn Future<Output = io::Result<Box<dyn Pipe>>> + Send>>;

/// Opens connections in place of the system.
#[derive(Clone)]
pub(crate) struct Opener {
    pub(crate) open: Arc<dyn Fn(String) -> PendingPipe + Send + Sync>,
    /// The only endpoint that it opens; `None` for all.
    pub(crate) only: Option<&'static str>,
}

impl Opener {
    fn new<F, S>(only: Option<&'static str>, open: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: Pipe + 'static,
    {
        let open = move |endpoint| -> PendingPipe {
            let opening = open(endpoint);
            Box::pin(async move { Ok(Box::new(opening.await?) as Box<dyn Pipe>) })
        };
        Self { open: Arc::new(open), only }
    }
}

impl std::fmt::Debug for Opener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Opener")
    }
}

/// A user name and password. `Debug` does not print the password.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) name: String,
    pub(crate) password: String,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").field("name", &self.name).finish_non_exhaustive()
    }
}

impl ConnectOptions {
    /// Connects to these endpoints, which are used in turn. An endpoint is `host:port`, `http://host:port` or
    /// `unix:path`, or with TLS `https://host:port` or `unixs:path`. The default host, as in `:2379`, is
    /// `localhost`.
    pub fn new<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            follow_members: None,
            connect_timeout: Duration::from_secs(2),
            ready_timeout: Some(Duration::from_secs(5)),
            request_timeout: None,
            keepalive_time: Some(KEEPALIVE_TIME_MIN),
            keepalive_timeout: Duration::from_secs(6),
            keepalive_while_idle: false,
            max_send_bytes: None,
            max_recv_bytes: None,
            connection_window: None,
            credentials: None,
            token: None,
            tls: None,
            opener: None,
            connect_tcp: |address| Box::pin(net::connect(address)),
        }
    }

    /// Connects to a server in this process, without a socket and without TLS. `open` returns the client's end of a
    /// new connection. The endpoint has the name `in-process`.
    pub fn in_process(open: impl Fn() -> io::Result<DuplexStream> + Send + Sync + 'static) -> Self {
        let opener = Opener::new(Some(IN_PROCESS), move |_| std::future::ready(open()));
        Self { opener: Some(opener), ..Self::new([IN_PROCESS]) }
    }

    /// Lets `open` make all connections, for example through a tunnel or a simulated network. It gets the endpoint as
    /// it was passed. The client adds no TLS.
    pub fn open_with<F, S>(mut self, open: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        self.opener = Some(Opener::new(None, open));
        self
    }

    /// Lets `connect` open the TCP connections, on which the client then uses TLS as usual.
    #[doc(hidden)]
    pub fn connect_tcp_with(mut self, connect: ConnectTcp) -> Self {
        self.connect_tcp = connect;
        self
    }

    /// The endpoints, as they were passed.
    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Reads the member list at once and then at this interval, and also calls the voters in it (default: `None`; at least
    /// 100 ms). The given endpoints always stay, because the client may be unable to reach the advertised ones.
    ///
    /// A member is added once it responds at one of its client URLs with the cluster's id. A URL is skipped if it lacks the
    /// TLS of a given endpoint, or if it leads to the client's own host and no given endpoint does.
    pub fn follow_members(mut self, interval: impl Into<Option<Duration>>) -> Self {
        self.follow_members = interval.into().map(|interval| interval.max(FOLLOW_INTERVAL_MIN));
        self
    }

    /// The timeout for opening a connection (default: 2 s; zero: no timeout). The same timeout applies to a
    /// login at each endpoint, and to the confirmation of a watch if another endpoint can be tried. The first
    /// response to a keep-alive may take one second longer.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// How long a call waits for a reachable endpoint, and a new watch for its confirmation, before it fails
    /// with [`Error::Unreachable`](crate::Error::Unreachable) (default: 5 s; `None`: no timeout). If the TLS
    /// handshake is rejected at every endpoint, calls fail at once.
    pub fn ready_timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.ready_timeout = timeout.into();
        self
    }

    /// The timeout for a unary call including all retries. By default there is none: a call that has reached
    /// a server waits as long as the connection answers keepalive pings.
    pub fn request_timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.request_timeout = timeout.into();
        self
    }

    /// How long a connection may be idle before a keepalive ping is sent; `None` disables pings. The minimum
    /// is 10 s, and without [`keepalive_while_idle`](Self::keepalive_while_idle) no ping is sent without an
    /// open call, because servers close the connections of clients that send more.
    pub fn keepalive_time(mut self, time: impl Into<Option<Duration>>) -> Self {
        self.keepalive_time = time.into().map(|time| time.max(KEEPALIVE_TIME_MIN));
        self
    }

    /// The timeout for the answer to a keepalive ping, after which the connection is closed (default: 6 s).
    pub fn keepalive_timeout(mut self, timeout: Duration) -> Self {
        self.keepalive_timeout = timeout;
        self
    }

    /// Whether keepalive pings are also sent without an open call (default: no). etcd closes the connections
    /// of clients that do so; etcd-rs does not.
    pub fn keepalive_while_idle(mut self, enabled: bool) -> Self {
        self.keepalive_while_idle = enabled;
        self
    }

    /// The maximum size of a request (default: no limit; servers have their own).
    pub fn max_send_bytes(mut self, limit: impl Into<Option<usize>>) -> Self {
        self.max_send_bytes = limit.into();
        self
    }

    /// The maximum size of a response (default: no limit).
    pub fn max_recv_bytes(mut self, limit: impl Into<Option<usize>>) -> Self {
        self.max_recv_bytes = limit.into();
        self
    }

    /// The user to log in as. The client logs in when it connects, and again when the token has expired.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.credentials = Some(Credentials { name: name.into(), password: password.into() });
        self
    }

    /// A token to send with every call. If it is set, the client does not log in when it connects.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(token.into());
        self
    }

    /// The TLS options. TLS is used for endpoints with `https:` or `unixs:`, and for those without a scheme
    /// unless the first endpoint begins with `http:`. Without this option, `https:` and `unixs:` endpoints
    /// are verified with the CAs that the system trusts.
    pub fn tls(mut self, tls: TlsOptions) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Replaces the endpoints.
    pub fn with_endpoints<E: Into<String>>(mut self, endpoints: impl IntoIterator<Item = E>) -> Self {
        self.endpoints = endpoints.into_iter().map(Into::into).collect();
        self
    }
}

impl Default for ConnectOptions {
    /// Connects to `localhost:2379`.
    fn default() -> Self {
        Self::new(["localhost:2379"])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_does_not_contain_the_password() {
        let shown = format!("{:?}", ConnectOptions::default().user("root", "hunter2"));
        assert!(shown.contains("root"), "{shown}");
        assert!(!shown.contains("hunter2"), "{shown}");
    }

    #[test]
    fn the_keepalive_time_has_a_minimum() {
        let options = ConnectOptions::default().keepalive_time(Duration::from_secs(2));
        assert_eq!(options.keepalive_time, Some(KEEPALIVE_TIME_MIN));
    }
}
