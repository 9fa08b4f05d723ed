//! Opens connections to the URLs of a member.
//!
//! Members may turn on TLS before the membership has their `https` URLs. Host and port stay the same then, so the
//! process there is no [copy](super::callers). Once a member is known to have done so, each `http` URL is tried with
//! `https` first.
//!
//! The kernel of a busy host responds at once, and its process late. So a host has an election timeout to accept a connection,
//! and its process five for a handshake or a keepalive ping. No election waits for either: followers notice a silent leader by
//! its heartbeats, and a dead one by its closed port.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint, Uri};

use super::channel_task::{ChannelTask, LateFlush};
use super::counted::Counted;
use super::tunnels::Tunnels;
use crate::dial::{Dial, Io};
use crate::metrics::Traffic;

/// The receive windows of a stream and of a connection.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// Why no connection could be opened.
#[derive(Debug, thiserror::Error)]
#[error("member {member:x} cannot be reached at {}: {reason}", urls.join(" or "))]
pub(super) struct NoConnection {
    pub(super) member: u64,
    pub(super) urls: Vec<String>,
    pub(super) reason: io::Error,
}

/// The URLs that one channel tries. The lock is only held to copy or change the values.
#[derive(Debug, Clone, Default)]
pub(super) struct Urls(Arc<Mutex<Rotation>>);

#[derive(Debug, Default)]
struct Rotation {
    urls: Vec<String>,
    /// The number of the URL with which the next attempt starts, modulo the number of URLs.
    next: usize,
    /// Whether the channel has connected to another URL than the one that its calls name.
    is_misnamed: bool,
}

impl Urls {
    pub(super) fn set(&self, urls: &[String]) {
        self.0.lock().urls = urls.to_vec();
    }

    /// The URLs with their numbers, in the order of the next attempt.
    fn in_order(&self) -> Vec<(usize, String)> {
        let rotation = self.0.lock();
        let mut urls: Vec<_> = rotation.urls.iter().cloned().enumerate().collect();
        urls.rotate_left(rotation.next.checked_rem(rotation.urls.len()).unwrap_or_default());
        urls
    }

    /// Whether the channel must be replaced, because its calls name another host than the one that it is connected
    /// to. A proxy may route calls by that name, and a channel cannot change it.
    pub(super) fn take_misnamed(&self) -> bool {
        std::mem::take(&mut self.0.lock().is_misnamed)
    }
}

/// How a channel may reach its member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// Only at its URLs.
    Direct,
    /// Also through [tunnels](super::tunnels).
    Any,
}

/// Creates the channels of one member.
#[derive(Debug)]
pub(crate) struct Connector {
    dial: Arc<dyn Dial>,
    /// How long a host may take to accept a connection, and the interval of keepalive pings.
    pub(super) timeout: Duration,
    /// How long a process may take for a handshake, or to respond to a keepalive ping.
    pub(super) busy_timeout: Duration,
    tries_tls: AtomicBool,
    pub(super) tunnels: Tunnels,
}

impl Connector {
    pub(crate) fn new(dial: Arc<dyn Dial>, timeout: Duration, busy_timeout: Duration) -> Arc<Self> {
        Arc::new(Self {
            dial,
            timeout,
            busy_timeout,
            tries_tls: AtomicBool::new(false),
            tunnels: Tunnels::default(),
        })
    }

    /// Returns a member's URLs in the membership, each with `https` if the member has `reported` it so.
    pub(super) fn follow_tls(&self, in_membership: &[String], reported: &[String]) -> Vec<String> {
        let follow = |url: &String| {
            let secure = with_tls(url).filter(|secure| reported.contains(secure) && !reported.contains(url));
            if secure.is_some() && !self.tries_tls.swap(true, Ordering::Relaxed) {
                tracing::warn!(%url, "a member uses TLS at this peer URL; update its peer URLs");
            }
            secure.unwrap_or_else(|| url.clone())
        };
        in_membership.iter().map(follow).collect()
    }

    /// A channel that connects at its first use, and again after its connection has broken.
    pub(super) fn channel(
        self: &Arc<Self>,
        member: u64,
        urls: Urls,
        route: Route,
        traffic: Arc<Traffic>,
    ) -> Channel {
        let named = urls.in_order().into_iter().next().map(|(_, url)| url).unwrap_or_default();
        let mut endpoint = Endpoint::from_static("http://member");
        if let Some(origin) = origin(&named) {
            endpoint = endpoint.origin(origin);
        }
        let connector = Arc::clone(self);
        let skipped = Arc::default();
        let task = ChannelTask::spawn(Arc::clone(&skipped));
        let connect = tower::service_fn(move |_: Uri| {
            let connector = Arc::clone(&connector);
            let traffic = Arc::clone(&traffic);
            let urls = urls.clone();
            let named = named.clone();
            let skipped = Arc::clone(&skipped);
            async move {
                let io = match connector.tunnel(member, &urls, route).await? {
                    Some(io) => io,
                    None => connector.connect(member, &urls, &named).await?,
                };
                Ok::<_, NoConnection>(TokioIo::new(LateFlush::new(Counted { io, traffic }, skipped)))
            }
        });
        endpoint
            .executor(task)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .http2_keep_alive_interval(self.timeout)
            .keep_alive_timeout(self.busy_timeout)
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(connect)
    }

    /// Takes a tunnel if the member cannot be called. Its URLs are not tried then, because a proxy may accept there.
    async fn tunnel(
        &self,
        member: u64,
        urls: &Urls,
        route: Route,
    ) -> Result<Option<Box<dyn Io>>, NoConnection> {
        if route == Route::Direct {
            return Ok(None);
        }
        match attempt(self.timeout, self.timeout, || async { Ok(self.tunnels.take(member).await) }).await {
            Ok(tunnel) => Ok(tunnel.map(|io| Box::new(io) as Box<dyn Io>)),
            Err(reason) => Err(NoConnection { member, urls: urls.0.lock().urls.clone(), reason }),
        }
    }

    /// Connects to the first URL that accepts.
    async fn connect(&self, member: u64, urls: &Urls, named: &str) -> Result<Box<dyn Io>, NoConnection> {
        let mut reason = io::Error::new(io::ErrorKind::NotFound, "the member has no URLs");
        let mut tried = Vec::new();
        for (number, url) in urls.in_order() {
            match attempt(self.timeout, self.busy_timeout, || self.open(&url)).await {
                Ok(io) => {
                    let mut rotation = urls.0.lock();
                    rotation.is_misnamed = origin(&url) != origin(named);
                    // The channel that replaces a misnamed one starts with the same URL.
                    rotation.next = number + usize::from(!rotation.is_misnamed);
                    return Ok(io);
                }
                // A refusal at one URL says little about a member that may respond at another.
                Err(error) if tried.is_empty() || error.kind() != io::ErrorKind::ConnectionRefused => {
                    reason = error;
                }
                Err(_) => {}
            }
            tried.push(url);
        }
        Err(NoConnection { member, urls: tried, reason })
    }

    async fn open(&self, url: &str) -> io::Result<Box<dyn Io>> {
        if self.tries_tls.load(Ordering::Relaxed)
            && let Some(secure) = with_tls(url)
        {
            let dialed = self.dial.dial_within(secure, self.timeout).await;
            if !dialed.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::TimedOut) {
                return dialed;
            }
        }
        self.dial.dial_within(url.to_owned(), self.timeout).await
    }
}

fn with_tls(url: &str) -> Option<String> {
    url.strip_prefix("http://").map(|address| format!("https://{address}"))
}

/// The scheme and the host that calls to this URL name. A Unix socket has none.
fn origin(url: &str) -> Option<Uri> {
    url.parse().ok().filter(|uri: &Uri| matches!(uri.scheme_str(), Some("http" | "https")))
}

/// Opens a connection within `limit`; `open` may time out by itself after `timeout`. A channel polls this only while a call
/// waits. So the attempt for a call that has given up goes on with the next call, maybe hours later, and is then made again.
async fn attempt<T, F: Future<Output = io::Result<T>>>(
    timeout: Duration,
    limit: Duration,
    open: impl Fn() -> F,
) -> io::Result<T> {
    let began = Instant::now();
    let mut opened = tokio::time::timeout(limit, open()).await;
    let has_timed_out = matches!(&opened, Ok(Err(error)) if error.kind() == io::ErrorKind::TimedOut);
    let due = if has_timed_out { timeout } else { limit };
    if began.elapsed() > due + due / 10 {
        opened = tokio::time::timeout(limit, open()).await;
    }
    opened.unwrap_or_else(|_| {
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("connection or handshake timeout after {limit:?}"),
        ))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use futures_util::{FutureExt as _, future};
    use tokio::io::DuplexStream;
    use tokio::sync::mpsc;
    use tower::ServiceExt as _;

    use super::super::channel_task::tests::Writes;
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    /// Connects to a member that never responds.
    #[derive(Debug)]
    struct RecordingDial {
        writes: mpsc::UnboundedSender<Vec<u8>>,
        far_ends: Mutex<Vec<DuplexStream>>,
    }

    impl Dial for RecordingDial {
        fn dial(&self, _: String) -> future::BoxFuture<'static, io::Result<Box<dyn Io>>> {
            let (near, far) = tokio::io::duplex(1);
            self.far_ends.lock().push(far);
            future::ok(Box::new(tokio::io::join(near, Writes(self.writes.clone()))) as Box<dyn Io>).boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_call_takes_one_write() {
        let (writes, mut written) = mpsc::unbounded_channel();
        let urls = Urls::default();
        urls.set(&["http://member".to_owned()]);
        let dial = Arc::new(RecordingDial { writes, far_ends: Mutex::default() });
        let channel = Connector::new(dial, TIMEOUT, TIMEOUT).channel(2, urls, Route::Direct, Arc::default());
        let mut counts = Vec::new();
        for _ in 0..3 {
            let body = tonic::body::Body::new("message".to_owned());
            tokio::spawn(channel.clone().oneshot(http::Request::new(body)));
            tokio::time::sleep(TIMEOUT / 10).await;
            counts.push(std::iter::from_fn(|| written.try_recv().ok()).count());
        }
        // The first call also opens the connection.
        assert_eq!(counts[1..], [1, 1]);
    }

    /// Regression: a call got the timeout of the connection attempt of an earlier, cancelled call.
    #[tokio::test(start_paused = true)]
    async fn an_abandoned_connection_attempt_is_made_again() {
        let attempts = &AtomicUsize::new(0);
        let open = || async move {
            if attempts.fetch_add(1, Ordering::Relaxed) == 0 { future::pending().await } else { Ok(()) }
        };
        let mut abandoned = Box::pin(attempt(TIMEOUT, 5 * TIMEOUT, open));
        assert!((&mut abandoned).now_or_never().is_none());
        tokio::time::advance(10 * TIMEOUT).await;
        abandoned.await.unwrap();

        attempts.store(0, Ordering::Relaxed);
        assert_eq!(attempt(TIMEOUT, 5 * TIMEOUT, open).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
