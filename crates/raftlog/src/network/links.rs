//! Connections to the other members, and unary calls over them.
//!
//! There are up to three connections to each member: one for the stream of entries, one for small messages
//! that must not wait behind entries (heartbeats, votes, read indexes), and one for large messages
//! (snapshots, forwarded proposals, calls of the application). Each is opened at its first use and again
//! after it has broken. The address is looked up for each connection, because the URLs of the member may
//! change, and it [may have moved](super::urls) before they do. Open connections are kept.
//!
//! Another member may respond at a URL, for example if an address was reused or a DNS entry is outdated. So a
//! connection that returns an ID mismatch is closed, and each new connection starts with the URL after the
//! one used last:
//!
//! ```text
//! URLs   a: another member   b: the member
//! call ──► a ── ID mismatch ──► closed
//! call ─────────────────────► b ── success; the connection is kept
//! ```
//!
//! Each connection does this on its own. If the connections shared the current URL, or were all closed
//! because of one, they might never all be right at the same time.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::io;
use std::iter;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue};
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use super::counted::Counted;
use super::dial::{Dial, NoHandler, RequestHandler};
use super::urls::{self, Urls};
use super::wire::{self, MESSAGE_BYTES, PingMessage};
use crate::config::Member;
use crate::failure::Failure;
use crate::metrics::{PeerMetrics, SnapshotMetrics, Snapshots, Stopwatch, Traffic};

/// The receive windows of a stream and of a connection.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// The headers of each call: the cluster, the caller and the called member.
const CLUSTER: &str = "raftlog-cluster";
const FROM: &str = "raftlog-from";
const TO: &str = "raftlog-to";
/// The header with the caller's [`RequestHandler::introduction`].
const INTRODUCTION: &str = "raftlog-introduction-bin";
/// The error message for a member that was removed.
const REMOVED: &str = "removed member";
/// The error message of a member that received a call for another member or cluster.
pub(crate) const MISMATCH: &str = "ID mismatch: ";

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The stream of entries.
    Entries,
    /// Small messages that must not wait.
    Control,
    /// Large messages.
    Bulk,
}

/// The cluster, caller and called member of a call, from its headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Parties {
    pub(crate) cluster: u64,
    pub(crate) from: u64,
    pub(crate) to: u64,
}

impl Parties {
    fn headers(self) -> HeaderMap {
        let ids = [(CLUSTER, self.cluster), (FROM, self.from), (TO, self.to)];
        let headers = ids.map(|(name, id)| {
            let value = HeaderValue::from_str(&format!("{id:x}")).expect("digits are a header's value");
            (HeaderName::from_static(name), value)
        });
        HeaderMap::from_iter(headers)
    }

    pub(crate) fn read(headers: &HeaderMap) -> Option<Self> {
        let id = |name: &str| {
            let text = headers.get(name)?.to_str().ok()?;
            u64::from_str_radix(text, 16).ok()
        };
        Some(Self { cluster: id(CLUSTER)?, from: id(FROM)?, to: id(TO)? })
    }
}

/// The introduction in the headers of a call; empty if there is none, and `None` if it is malformed.
pub(crate) fn introduction(headers: &HeaderMap) -> Option<Bytes> {
    let Some(value) = headers.get(INTRODUCTION) else { return Some(Bytes::new()) };
    let only = HeaderMap::from_iter([(HeaderName::from_static(INTRODUCTION), value.clone())]);
    MetadataMap::from_headers(only).get_bin(INTRODUCTION)?.to_bytes().ok()
}

/// The error for a caller that was removed from the cluster.
pub(crate) fn removed() -> Status {
    Status::permission_denied(REMOVED)
}

/// Whether a call was refused because the caller was removed from the cluster.
pub(crate) fn is_removal(status: &Status) -> bool {
    status.code() == Code::PermissionDenied && status.message() == REMOVED
}

/// Whether a call was refused because it was for another member, or came from another cluster.
fn is_mismatch(status: &Status) -> bool {
    status.message().contains(MISMATCH)
}

/// Whether another gRPC server answered, such as that of an etcd.
fn is_foreign(status: &Status) -> bool {
    status.code() == Code::Unimplemented && status.message().starts_with("unknown service")
}

/// Finds the cause of this type.
fn cause<E: Error + 'static>(status: &Status) -> Option<&E> {
    let mut causes = iter::successors(status.source(), |&error| error.source());
    causes.find_map(|error| error.downcast_ref())
}

/// Whether a call failed before anything was sent.
pub(crate) fn never_sent(status: &Status) -> bool {
    cause::<tonic::ConnectError>(status).is_some() || cause::<NoConnection>(status).is_some()
}

/// Whether a call failed because no process listens at any URL of the member.
pub(crate) fn is_refused(status: &Status) -> bool {
    cause::<NoConnection>(status).is_some_and(|error| error.reason.kind() == io::ErrorKind::ConnectionRefused)
}

/// Why no connection could be opened.
#[derive(Debug, thiserror::Error)]
#[error("member {member:x} cannot be reached at {}: {reason}", urls.join(" or "))]
struct NoConnection {
    member: u64,
    urls: Vec<String>,
    reason: io::Error,
}

/// The error for a call to an unknown or removed member. Nothing is sent.
fn unknown(member: u64) -> Status {
    let reason = io::Error::new(io::ErrorKind::NotFound, "it is not a member");
    let mut status = Status::not_found(format!("unknown member {member:x}"));
    status.set_source(Arc::new(NoConnection { member, urls: Vec::new(), reason }));
    status
}

/// Opens a connection within a timeout. A channel polls this only while a call waits. So the attempt for a call that has
/// given up goes on with the next call, maybe hours later, and is then made again.
async fn attempt<T, F: Future<Output = io::Result<T>>>(
    timeout: Duration,
    open: impl Fn() -> F,
) -> io::Result<T> {
    let began = Instant::now();
    let mut opened = tokio::time::timeout(timeout, open()).await;
    if began.elapsed() > timeout + timeout / 10 {
        opened = tokio::time::timeout(timeout, open()).await;
    }
    opened.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "connection timeout")))
}

/// A connection to a member.
#[derive(Debug, Clone)]
pub(crate) struct Link {
    pub(crate) channel: Channel,
    /// Closed when the member is removed, which ends long streams.
    pub(crate) known: watch::Receiver<()>,
    headers: MetadataMap,
}

impl Link {
    /// Creates a request with the headers of each call.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        *request.metadata_mut() = self.headers.clone();
        request
    }
}

/// The connection for one purpose.
#[derive(Debug, Default)]
struct PeerChannel {
    channel: Option<Channel>,
    /// The number of the URL with which the next connection attempt starts. It is taken modulo the number of
    /// URLs.
    next: Arc<AtomicUsize>,
    /// When the connection was last closed because another member responded.
    given_up: Option<Instant>,
}

impl PeerChannel {
    /// Closes the connection, so that the next call opens a new one. Does so only once per `pause`, to avoid
    /// flooding the other side.
    fn give_up(&mut self, pause: Duration) {
        if self.given_up.is_none_or(|last| last.elapsed() >= pause) {
            self.channel = None;
            self.given_up = Some(Instant::now());
        }
    }
}

#[derive(Debug, Default)]
struct Known {
    urls: Urls,
    /// The headers of each call; created by the first one.
    headers: Option<MetadataMap>,
    /// The connections, indexed by [`Purpose`].
    channels: [PeerChannel; 3],
    known: watch::Sender<()>,
    /// Whether the last message was delivered; `None` before the first.
    is_active: Option<bool>,
    /// Whether the last message was refused as one for another member or cluster.
    is_mismatched: bool,
    counts: Counts,
    traffic: Arc<Traffic>,
}

/// The counters for a member that are protected by the lock.
#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    disconnects: u64,
    failures: u64,
}

impl Known {
    fn metrics(&self, snapshots_sent: SnapshotMetrics, snapshots_received: SnapshotMetrics) -> PeerMetrics {
        let Counts { disconnects, failures } = self.counts;
        PeerMetrics {
            is_active: self.is_active == Some(true),
            disconnects,
            failures,
            snapshots_sent,
            snapshots_received,
            round_trips: self.traffic.round_trips.get(),
            bytes_sent: self.traffic.sent.load(Ordering::Relaxed),
            bytes_received: self.traffic.received.load(Ordering::Relaxed),
        }
    }
}

/// All connections from this member to others.
#[derive(Debug)]
pub(crate) struct Links {
    cluster: u64,
    member: u64,
    dial: Arc<dyn Dial>,
    handler: Arc<dyn RequestHandler>,
    /// The timeout for opening a connection, and the interval of keepalive pings.
    connect_timeout: Duration,
    failure: Failure,
    /// The header with the URLs at which this member says it can be reached.
    says: Option<HeaderValue>,
    known: Mutex<BTreeMap<u64, Known>>,
    pub(crate) snapshots_sent: Snapshots,
    pub(crate) snapshots_received: Snapshots,
    /// The number of heartbeats that were sent too late.
    pub(crate) late_heartbeats: AtomicU64,
}

impl Links {
    pub(crate) fn new(
        cluster: u64,
        member: u64,
        dial: Arc<dyn Dial>,
        connect_timeout: Duration,
        failure: Failure,
        advertised: &[String],
    ) -> Self {
        Self {
            cluster,
            member,
            dial,
            handler: Arc::new(NoHandler),
            connect_timeout,
            failure,
            says: urls::say(advertised),
            known: Mutex::default(),
            snapshots_sent: Snapshots::default(),
            snapshots_received: Snapshots::default(),
            late_heartbeats: AtomicU64::new(0),
        }
    }

    /// Sends the introduction of `handler` with each call.
    pub(crate) fn introduced_by(self, handler: Arc<dyn RequestHandler>) -> Self {
        Self { handler, ..self }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<u64, Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the URLs of all members, and forgets members that are not listed.
    pub(crate) fn learn<'a>(&self, members: impl Iterator<Item = (u64, &'a Member)>) {
        let mut known = self.known();
        // Dropping an entry ends the streams that use it.
        let mut old = std::mem::take(&mut *known);
        for (id, member) in members {
            let entry = old.remove(&id).unwrap_or_default();
            entry.urls.learn(&member.peer_urls);
            known.insert(id, entry);
        }
    }

    /// Like [`learn`](Self::learn), for a single member if it is not known yet.
    pub(crate) fn introduce(&self, id: u64, member: &Member) {
        let mut known = self.known();
        known.entry(id).or_insert_with(|| {
            let entry = Known::default();
            entry.urls.learn(&member.peer_urls);
            entry
        });
    }

    /// The connection to a member. It may not be open yet.
    pub(crate) fn link(&self, to: u64, purpose: Purpose) -> Result<Link, Status> {
        let introduction = self.handler.introduction();
        let mut known = self.known();
        let entry = known.get_mut(&to).ok_or_else(|| unknown(to))?;
        let still_known = entry.known.subscribe();
        let (urls, traffic) = (&entry.urls, &entry.traffic);
        let PeerChannel { channel, next, .. } = &mut entry.channels[purpose as usize];
        let headers = entry.headers.get_or_insert_with(|| self.headers(to));
        let channel = channel.get_or_insert_with(|| self.channel(to, urls, next, traffic, headers)).clone();
        let mut headers = headers.clone();
        drop(known);
        if !introduction.is_empty() {
            headers.insert_bin(INTRODUCTION, MetadataValue::from_bytes(&introduction));
        }
        Ok(Link { channel, known: still_known, headers })
    }

    fn headers(&self, to: u64) -> MetadataMap {
        let mut headers = Parties { cluster: self.cluster, from: self.member, to }.headers();
        if let Some(says) = &self.says {
            headers.insert(urls::AT, says.clone());
        }
        MetadataMap::from_headers(headers)
    }

    /// A channel that connects at its first use, to the first URL from `next` on that accepts.
    fn channel(
        &self,
        to: u64,
        urls: &Urls,
        next: &Arc<AtomicUsize>,
        traffic: &Arc<Traffic>,
        headers: &MetadataMap,
    ) -> Channel {
        let (dial, urls, connect_timeout) = (Arc::clone(&self.dial), urls.clone(), self.connect_timeout);
        let (next, traffic, headers) = (Arc::clone(next), Arc::clone(traffic), headers.clone());
        let connect = tower::service_fn(move |_: Uri| {
            let (dial, urls, headers) = (Arc::clone(&dial), urls.clone(), headers.clone());
            let (next, traffic) = (Arc::clone(&next), Arc::clone(&traffic));
            async move {
                let first = next.load(Ordering::Relaxed);
                let sought = urls.sought(first);
                let asked = sought.is_doubtful().then_some(&headers);
                let mut reason = io::Error::new(io::ErrorKind::NotFound, "the member has no URLs");
                for (tried, url) in sought.urls.iter().enumerate() {
                    match attempt(connect_timeout, || urls::reach(&*dial, url, asked)).await {
                        Ok(io) => {
                            next.store(first + tried + 1, Ordering::Relaxed);
                            if tried >= sought.known {
                                tracing::warn!(
                                    peer_id = %format!("{to:x}"), %url,
                                    "peer does not respond at its peer URLs, but at the URL that it reports; update its peer URLs"
                                );
                            }
                            return Ok::<_, NoConnection>(TokioIo::new(Counted { io, traffic }));
                        }
                        // A refusal at one URL says little about a member that may respond at another.
                        Err(error) if tried == 0 || error.kind() != io::ErrorKind::ConnectionRefused => {
                            reason = error;
                        }
                        Err(_) => {}
                    }
                }
                Err(NoConnection { member: to, urls: sought.urls, reason })
            }
        });
        Endpoint::from_static("http://member")
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .http2_keep_alive_interval(self.connect_timeout)
            .keep_alive_timeout(self.connect_timeout)
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(connect)
    }

    /// Makes a unary call, without a timeout.
    pub(crate) async fn unary<Q, A>(
        &self,
        to: u64,
        purpose: Purpose,
        path: &'static str,
        message: Q,
    ) -> Result<A, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let link = self.link(to, purpose)?;
        let request = link.request(message);
        let mut grpc = client(link.channel);
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let codec = ProstCodec::<Q, A>::default();
        let watch = Stopwatch::start();
        let answer = grpc.unary(request, PathAndQuery::from_static(path), codec).await;
        if purpose == Purpose::Control {
            self.note(to, watch.elapsed(), answer.as_ref().err());
        }
        Ok(answer.map_err(|status| self.heard(to, purpose, status))?.into_inner())
    }

    /// Updates the metrics of a member. Logs when it becomes unreachable or another program or member
    /// responds, and when it is reachable again.
    fn note(&self, to: u64, took: Duration, failure: Option<&Status>) {
        let is_active = failure.is_none_or(|status| {
            status.code() != Code::Unavailable && !is_mismatch(status) && !is_foreign(status)
        });
        let mut known = self.known();
        let Some(entry) = known.get_mut(&to) else { return };
        let was_active = entry.is_active.replace(is_active);
        entry.counts.failures += u64::from(!is_active);
        entry.counts.disconnects += u64::from(was_active == Some(true) && !is_active);
        if failure.is_none() {
            entry.traffic.round_trips.add(took);
        }
        let is_mismatched = failure.is_some_and(is_mismatch);
        let was_mismatched = std::mem::replace(&mut entry.is_mismatched, is_mismatched);
        if was_active == Some(is_active) && (was_mismatched || !is_mismatched) {
            return;
        }
        drop(known);
        match failure.filter(|_| !is_active) {
            None => tracing::info!(peer_id = %format!("{to:x}"), "peer became active"),
            Some(status) if is_mismatch(status) => tracing::warn!(
                peer_id = %format!("{to:x}"),
                // Start scripts look for etcd's `"error":"cluster ID mismatch"`.
                error = status.message().split(':').next(),
                reason = status.message(),
                "request sent was ignored by remote peer due to ID mismatch: either the peer URLs lead to another member, and must be \
                 corrected, or one of the two data directories is of another cluster; move that one aside and add its member again"
            ),
            Some(status) => tracing::warn!(
                peer_id = %format!("{to:x}"),
                error = %Reasons(status),
                "peer became inactive (message send to peer failed)"
            ),
        }
    }

    /// The metrics for each other member.
    pub(crate) fn metrics(&self) -> BTreeMap<u64, PeerMetrics> {
        let known = self.known();
        let others = known.iter().filter(|(id, _)| **id != self.member);
        let metrics =
            |id, entry: &Known| entry.metrics(self.snapshots_sent.get(id), self.snapshots_received.get(id));
        others.map(|(&id, entry)| (id, metrics(id, entry))).collect()
    }

    /// Handles the headers of a call from a member, which may contain its URLs. Returns the byte counters of
    /// the member if it is known.
    pub(crate) fn called(&self, from: u64, headers: &HeaderMap) -> Option<Arc<Traffic>> {
        // A member that reports the same URLs as this one, such as `localhost`, cannot be reached there.
        let said = headers.get(urls::AT).filter(|said| Some(*said) != self.says.as_ref());
        let known = self.known();
        let entry = known.get(&from)?;
        entry.urls.hear(said);
        Some(Arc::clone(&entry.traffic))
    }

    /// Calls each other member, which tells them the URLs of this one. Failures are recorded as usual.
    pub(crate) async fn greet(&self) {
        let others: Vec<u64> = self.known().keys().copied().filter(|id| *id != self.member).collect();
        let ping = |to| self.unary::<_, PingMessage>(to, Purpose::Control, wire::PING, PingMessage {});
        join_all(others.into_iter().map(ping)).await;
    }

    /// Handles an error response. If this member was removed from the cluster, it stops. If another member
    /// responded, the next call uses another URL.
    pub(crate) fn heard(&self, from: u64, purpose: Purpose, status: Status) -> Status {
        if is_mismatch(&status)
            && let Some(entry) = self.known().get_mut(&from)
        {
            entry.channels[purpose as usize].give_up(self.connect_timeout);
        }
        if is_removal(&status) {
            self.failure.set(crate::Error::Removed { member: self.member });
        }
        status
    }
}

/// Displays the innermost cause of an error, which is the most specific.
struct Reasons<'a>(&'a Status);

impl fmt::Display for Reasons<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match cause::<NoConnection>(self.0) {
            Some(reason) => fmt::Display::fmt(reason, f),
            None => f.write_str(self.0.message()),
        }
    }
}

/// A gRPC client without the default limits on message sizes: the log limits what is sent.
pub(crate) fn client(channel: Channel) -> Grpc<Channel> {
    Grpc::new(channel).max_decoding_message_size(MESSAGE_BYTES).max_encoding_message_size(MESSAGE_BYTES)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::{self, BoxFuture};

    use super::*;
    use crate::network::dial::Io;

    const TIMEOUT: Duration = Duration::from_secs(1);

    /// Connects to any URL. The other side closes the connection at once.
    #[derive(Debug, Default)]
    struct ClosingDialer {
        dialed: Mutex<Vec<String>>,
    }

    impl Dial for ClosingDialer {
        fn dial(&self, url: String) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
            self.dialed.lock().unwrap().push(url);
            let (ours, theirs) = tokio::io::duplex(1);
            drop(theirs);
            future::ready(Ok(Box::new(ours) as Box<dyn Io>)).boxed()
        }
    }

    /// The connections from member 1 to member 2.
    fn links(dial: &Arc<ClosingDialer>) -> Links {
        let links = Links::new(7, 1, Arc::clone(dial) as Arc<dyn Dial>, TIMEOUT, Failure::new(), &[]);
        links.introduce(2, &Member { peer_urls: vec!["a".to_owned(), "b".to_owned()] });
        links
    }

    /// A program that accepts connections at the first URL must not prevent the second from being tried.
    #[tokio::test]
    async fn each_connection_attempt_starts_with_the_next_url() {
        let dial = Arc::default();
        let links = links(&dial);
        for _ in 0..3 {
            let pong = links.unary::<_, PingMessage>(2, Purpose::Control, wire::PING, PingMessage {}).await;
            pong.unwrap_err();
        }
        assert_eq!(dial.dialed.lock().unwrap()[..3], ["a", "b", "a"]);
    }

    /// Regression: a call got the timeout of the connection attempt of an earlier, cancelled call.
    #[tokio::test(start_paused = true)]
    async fn an_abandoned_connection_attempt_is_made_again() {
        let attempts = &AtomicUsize::new(0);
        let open = || async move {
            if attempts.fetch_add(1, Ordering::Relaxed) == 0 { future::pending().await } else { Ok(()) }
        };
        let mut abandoned = Box::pin(attempt(TIMEOUT, open));
        assert!((&mut abandoned).now_or_never().is_none());
        tokio::time::advance(10 * TIMEOUT).await;
        abandoned.await.unwrap();

        attempts.store(0, Ordering::Relaxed);
        assert_eq!(attempt(TIMEOUT, open).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    /// An address may belong to another member for a short time.
    #[tokio::test(start_paused = true)]
    async fn a_connection_to_another_member_is_closed_but_not_too_often() {
        let links = links(&Arc::default());
        let is_connected = |purpose: Purpose| links.known()[&2].channels[purpose as usize].channel.is_some();
        let is_given_up = || {
            links.link(2, Purpose::Bulk).unwrap();
            let refusal = format!("member {MISMATCH}the call is for 2, this is 3");
            links.heard(2, Purpose::Bulk, Status::failed_precondition(refusal));
            !is_connected(Purpose::Bulk)
        };
        links.link(2, Purpose::Entries).unwrap();
        assert!(is_given_up());
        assert!(!is_given_up());
        tokio::time::advance(TIMEOUT).await;
        assert!(is_given_up());
        assert!(is_connected(Purpose::Entries), "this connection has returned no mismatch");
    }
}
