//! Connections to the other members, and unary calls over them.
//!
//! There are up to three connections to each member: one for the stream of entries, one for small messages
//! that must not wait behind entries (heartbeats, votes, read indexes), and one for large messages
//! (snapshots, forwarded proposals, calls of the application). Each is opened at its first use and again
//! after it has broken. The address is looked up for each connection, because the URLs of the member may
//! change. Open connections are kept until [another process](super::callers) is found at those URLs.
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
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use http::uri::PathAndQuery;
use parking_lot::Mutex;
use prost::Message;
use tokio::io::DuplexStream;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use super::connector::{Connector, NoConnection, Route, Urls};
use super::headers::{Greeting, INTRODUCTION, Location, Parties, write_logs};
use super::refusals::{COPY, is_foreign, is_mismatch, is_misplaced, is_removal};
use super::tunnels::HalfTunnel;
use super::wire::{self, IdentifyResponse, MESSAGE_BYTES, PingMessage, PingResponse, TunnelBytes};
use crate::application::LogId;
use crate::config::{Config, Member};
use crate::dial::RequestHandler;
use crate::failure::Failure;
use crate::log_store::roster::Roster;
use crate::metrics::{PeerMetrics, SnapshotMetrics, Snapshots, Stopwatch, Traffic};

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

/// Finds the cause of this type.
fn cause<E: Error + 'static>(status: &Status) -> Option<&E> {
    let mut causes = iter::successors(status.source(), |&error| error.source());
    causes.find_map(|error| error.downcast_ref())
}

/// Whether a call failed before anything was sent, or was refused unread.
pub(crate) fn never_sent(status: &Status) -> bool {
    cause::<tonic::ConnectError>(status).is_some()
        || cause::<NoConnection>(status).is_some()
        || net::is_unsent(status)
        || is_misplaced(status)
}

/// Whether a call failed because no process listens at any URL of the member.
pub(crate) fn is_refused(status: &Status) -> bool {
    cause::<NoConnection>(status).is_some_and(|error| error.reason.kind() == io::ErrorKind::ConnectionRefused)
}

/// The error for a call to an unknown or removed member. Nothing is sent.
fn unknown(member: u64) -> Status {
    let reason = io::Error::new(io::ErrorKind::NotFound, "it is not a member");
    let mut status = Status::not_found(format!("unknown member {member:x}"));
    status.set_source(Arc::new(NoConnection { member, urls: Vec::new(), reason }));
    status
}

/// A connection to a member.
#[derive(Debug, Clone)]
pub(crate) struct Link {
    pub(crate) channel: Channel,
    /// Closed when the member is removed or has a new process, which ends long streams.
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
    urls: Urls,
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
    urls: Vec<String>,
    /// The headers of each call; created by the first one after a change of the membership.
    headers: Option<MetadataMap>,
    /// The connections, indexed by [`Purpose`].
    channels: [PeerChannel; 3],
    tunnel_urls: Urls,
    known: watch::Sender<()>,
    /// Whether the last message was delivered; `None` before the first.
    is_active: Option<bool>,
    /// Whether the last message was refused because of the ids in it, or because of this member's address.
    is_mismatched: bool,
    /// Whether the last greeting was refused because it came from a copy of a member.
    is_copy: bool,
    /// When the member last responded to a greeting.
    greeted: Option<Instant>,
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
    fn learn(&mut self, member: &Member) {
        self.urls.clone_from(&member.peer_urls);
        self.channels.iter().for_each(|channel| channel.urls.set(&member.peer_urls));
        self.tunnel_urls.set(&member.peer_urls);
        self.headers = None;
    }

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
    /// The random number of this process.
    pub(crate) process: u64,
    started: Instant,
    pub(super) connector: Arc<Connector>,
    handler: Arc<dyn RequestHandler>,
    /// `None` if the application checks the [incarnations](RequestHandler::incarnation) itself.
    pub(crate) roster: Option<Arc<Roster>>,
    failure: Failure,
    advertised_urls: Vec<String>,
    /// The members that are known until a membership lists this one. It is locked after `known`.
    contacts: Mutex<BTreeMap<u64, Member>>,
    /// Where the newest membership has this member. It is locked after `known`.
    location: Mutex<Location>,
    known: Mutex<BTreeMap<u64, Known>>,
    pub(crate) snapshots_sent: Snapshots,
    pub(crate) snapshots_received: Snapshots,
    /// The bytes of snapshot files that have arrived, also in transfers that failed.
    pub(crate) snapshot_bytes_received: AtomicU64,
    /// The number of heartbeats that were sent too late.
    pub(crate) late_heartbeats: AtomicU64,
}

impl Links {
    pub(crate) fn new(config: &Config, random: u64, failure: Failure) -> Self {
        let links = Self {
            cluster: config.cluster_id,
            member: config.id,
            process: random,
            started: Instant::now(),
            connector: Connector::new(
                Arc::clone(&config.dial),
                config.election_timeout,
                config.confirm_timeout(),
            ),
            handler: config.handler(),
            roster: None,
            failure,
            advertised_urls: config.advertised_urls.clone(),
            contacts: Mutex::new(config.contacts.clone()),
            location: Mutex::default(),
            known: Mutex::default(),
            snapshots_sent: Snapshots::default(),
            snapshots_received: Snapshots::default(),
            snapshot_bytes_received: AtomicU64::new(0),
            late_heartbeats: AtomicU64::new(0),
        };
        links.learn(None, &config.bootstrap);
        links
    }

    /// Takes the URLs of all members from the membership at `position`, and forgets members that it does not list.
    pub(crate) fn learn(&self, position: Option<LogId>, members: &BTreeMap<u64, Member>) {
        let mut known = self.known.lock();
        let mut contacts = self.contacts.lock();
        if members.contains_key(&self.member) {
            contacts.clear();
        }
        // Dropping an entry ends the streams that use it.
        known.retain(|id, _| members.contains_key(id) || contacts.contains_key(id));
        for (id, member) in members.iter().chain(&*contacts) {
            known.entry(*id).or_default().learn(member);
        }
        let mut location = self.location.lock();
        location.membership = position;
        if let Some(own) = members.get(&self.member) {
            // The initial members may have had other URLs long ago.
            let advertised: &[String] = if position.is_some() { &self.advertised_urls } else { &[] };
            location.urls = self.connector.follow_tls(&own.peer_urls, advertised);
        }
    }

    /// Like [`learn`](Self::learn), for a single member if it is not known yet.
    pub(crate) fn introduce(&self, id: u64, member: &Member) {
        self.known.lock().entry(id).or_insert_with(|| {
            let mut entry = Known::default();
            entry.learn(member);
            entry
        });
    }

    /// The ids of the other members.
    pub(crate) fn others(&self) -> Vec<u64> {
        self.known.lock().keys().copied().filter(|id| *id != self.member).collect()
    }

    pub(crate) fn urls_of(&self, member: u64) -> Vec<String> {
        self.location_of(member).urls
    }

    /// Where the newest membership has a member. An unknown member has no URLs.
    pub(super) fn location_of(&self, member: u64) -> Location {
        let known = self.known.lock();
        let urls = known.get(&member).map(|entry| entry.urls.clone()).unwrap_or_default();
        Location { urls, membership: self.location.lock().membership }
    }

    /// Ends the streams to a member, and makes the next calls open new connections.
    pub(super) fn disconnect(&self, member: u64) {
        if let Some(entry) = self.known.lock().get_mut(&member) {
            entry.channels.iter_mut().for_each(|channel| channel.channel = None);
            entry.known = watch::Sender::default();
        }
    }

    /// The connection to a member. It may not be open yet.
    pub(crate) fn link(&self, to: u64, purpose: Purpose) -> Result<Link, Status> {
        let mut known = self.known.lock();
        let entry = known.get_mut(&to).ok_or_else(|| unknown(to))?;
        let still_known = entry.known.subscribe();
        let PeerChannel { channel, urls, .. } = &mut entry.channels[purpose as usize];
        if urls.take_misnamed() {
            *channel = None;
        }
        let new = || self.connector.channel(to, urls.clone(), Route::Any, Arc::clone(&entry.traffic));
        let channel = channel.get_or_insert_with(new).clone();
        let headers = entry.headers.get_or_insert_with(|| self.headers(to)).clone();
        drop(known);
        Ok(Link { channel, known: still_known, headers: self.with_introduction(headers) })
    }

    fn with_introduction(&self, mut headers: MetadataMap) -> MetadataMap {
        let introduction = self.handler.introduction();
        if !introduction.is_empty() {
            headers.insert_bin(INTRODUCTION, MetadataValue::from_bytes(&introduction));
        }
        if let Some(roster) = &self.roster {
            write_logs(&mut headers, &roster.logs());
        }
        headers
    }

    fn headers(&self, to: u64) -> MetadataMap {
        let mut headers =
            Parties { cluster: self.cluster, from: self.member, process: self.process, to }.headers();
        self.location.lock().write(&mut headers);
        MetadataMap::from_headers(headers)
    }

    fn request<T>(&self, to: u64, message: T) -> Request<T> {
        let mut request = Request::new(message);
        *request.metadata_mut() = self.with_introduction(self.headers(to));
        request
    }

    /// Opens a [tunnel](super::tunnels) on a connection of its own. Returns it when the other member begins to use it.
    pub(crate) async fn offer_tunnel(&self, to: u64) -> Option<DuplexStream> {
        let urls = self.known.lock().get(&to)?.tunnel_urls.clone();
        // The calls in the tunnel count its bytes.
        let mut grpc = client(self.connector.channel(to, urls, Route::Direct, Arc::default()));
        grpc.ready().await.ok()?;
        let (half, sent) = HalfTunnel::new();
        let path = PathAndQuery::from_static(wire::TUNNEL);
        let codec = ProstCodec::<TunnelBytes, TunnelBytes>::default();
        let call = grpc.streaming(self.request(to, sent), path, codec).boxed();
        let mut received = call.await.ok()?.into_inner();
        let first = received.message().await.ok()??;
        Some(half.receive(stream::iter([Ok(first)]).chain(received)).io)
    }

    /// Returns if a member that is called through tunnels has no spare one after `pause`, and its URLs refuse connections.
    /// A call would wait for the next tunnel instead. A slow or paused process keeps its spare open.
    pub(crate) async fn tunnels_and_port_closed(&self, member: u64, pause: Duration) {
        loop {
            tokio::time::sleep(pause).await;
            let urls = self.known.lock().get(&member).map(|entry| entry.tunnel_urls.clone());
            let Some(urls) = urls.filter(|_| self.connector.tunnels.lack_spare(member)) else { continue };
            let channel = self.connector.channel(member, urls, Route::Direct, Arc::default());
            let pong = call::<_, PingMessage>(channel, wire::PING, self.request(member, PingMessage {}))
                .boxed()
                .await;
            if pong.is_err_and(|status| is_refused(&status)) {
                return;
            }
        }
    }

    /// Ends the calls that carry tunnels, so that the port can close.
    pub(crate) fn close_tunnels(&self) {
        for member in self.connector.tunnels.members() {
            self.connector.tunnels.end(member);
            self.disconnect(member);
        }
    }

    /// Returns the number of the process that runs a member at this URL. An open connection may lead to an earlier
    /// process, so the call has a new one.
    pub(super) async fn identify(&self, member: u64, url: &str) -> Result<u64, String> {
        let response = self.unary_at(member, url, wire::IDENTIFY, PingMessage {});
        let response = tokio::time::timeout(self.connector.busy_timeout, response);
        match response.await.map_err(|_| format!("member {member:x} does not respond at {url}"))? {
            Ok(IdentifyResponse { process }) => Ok(process),
            Err(status) if cause::<NoConnection>(&status).is_some() => Err(Reasons(&status).to_string()),
            Err(status) => Err(format!("member {member:x} does not respond at {url} ({:?})", status.code())),
        }
    }

    /// Like [`unary`](Self::unary), on a new connection to this URL.
    pub(crate) async fn unary_at<Q, A>(
        &self,
        to: u64,
        url: &str,
        path: &'static str,
        message: Q,
    ) -> Result<A, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let urls = Urls::default();
        urls.set(&[url.to_owned()]);
        let channel = self.connector.channel(to, urls, Route::Direct, self.traffic(to));
        call(channel, path, self.request(to, message)).await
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
        self.unary_on(self.link(to, purpose)?, to, purpose, path, message).await
    }

    /// Sends a ping with a greeting.
    pub(super) async fn greet(&self, to: u64, greeting: Greeting) -> Result<PingResponse, Status> {
        let mut link = self.link(to, Purpose::Control)?;
        greeting.write(&mut link.headers);
        let mut response = pin!(self.unary_on(link, to, Purpose::Control, wire::PING, PingMessage {}));
        // The connection of a silent member stays open for longer.
        let silence = self.connector.timeout * 3 / 2;
        let response = match tokio::time::timeout(silence, &mut response).await {
            Ok(response) => response,
            Err(_) => {
                self.note(to, silence, Some(&Status::unavailable(format!("no response within {silence:?}"))));
                response.await
            }
        };
        let refusal = response.as_ref().err().map(Status::message).filter(|message| message.contains(COPY));
        let was_copy = self.known.lock().get_mut(&to).map(|entry| {
            entry.greeted = response.is_ok().then(Instant::now);
            std::mem::replace(&mut entry.is_copy, refusal.is_some())
        });
        if let (Some(error), Some(false)) = (refusal, was_copy) {
            tracing::warn!(
                peer_id = %format!("{to:x}"),
                error,
                "peer cannot call this process at its peer URLs, and takes it for a copy of its member: run only the process \
                 with the newest data, let the peer connect to those URLs, and keep this data directory"
            );
        }
        response
    }

    /// Whether a member responds to the greetings, which leave once per election timeout.
    pub(crate) fn reaches(&self, member: u64) -> bool {
        let greeted = self.known.lock().get(&member).and_then(|entry| entry.greeted);
        member == self.member || greeted.is_some_and(|at| at.elapsed() < 3 * self.connector.timeout)
    }

    async fn unary_on<Q, A>(
        &self,
        link: Link,
        to: u64,
        purpose: Purpose,
        path: &'static str,
        message: Q,
    ) -> Result<A, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let request = link.request(message);
        let watch = Stopwatch::start();
        let answer = call(link.channel, path, request).await;
        if purpose == Purpose::Control {
            self.note(to, watch.elapsed(), answer.as_ref().err());
        }
        answer.map_err(|status| self.heard(to, purpose, status))
    }

    /// Updates the metrics of a member. Logs when it becomes unreachable or another program or member
    /// responds, and when it is reachable again.
    fn note(&self, to: u64, took: Duration, failure: Option<&Status>) {
        if failure.is_some_and(is_misplaced) && self.started.elapsed() < self.connector.timeout {
            // The first calls leave before the application serves this node, so no member can find it yet.
            return;
        }
        let is_active = failure.is_none_or(|status| {
            status.code() != Code::Unavailable && !is_mismatch(status) && !is_foreign(status)
        });
        let mut known = self.known.lock();
        let Some(entry) = known.get_mut(&to) else { return };
        let was_active = entry.is_active.replace(is_active);
        entry.counts.failures += u64::from(!is_active);
        entry.counts.disconnects += u64::from(was_active == Some(true) && !is_active);
        if failure.is_none() {
            entry.traffic.round_trips.add(took);
        }
        let is_mismatched = failure.is_some_and(|status| is_mismatch(status) || is_misplaced(status));
        let was_mismatched = std::mem::replace(&mut entry.is_mismatched, is_mismatched);
        if was_active == Some(is_active) && (was_mismatched || !is_mismatched) {
            return;
        }
        drop(known);
        match failure.filter(|_| !is_active) {
            None => tracing::info!(peer_id = %format!("{to:x}"), "peer became active"),
            // Applications with a roster have none of the server's flags.
            Some(status) if is_misplaced(status) && self.roster.is_some() => tracing::warn!(
                peer_id = %format!("{to:x}"),
                error = status.message(),
                "peer does not find this process at the URL of its member: if the member has moved, use \
                 `Replica::update_url` or `Change::Update` on the others; if this is a copy of its directory, stop it"
            ),
            Some(status) if is_misplaced(status) => tracing::warn!(
                peer_id = %format!("{to:x}"),
                error = status.message(),
                "peer does not find this process at the peer URLs of its member: if the member has moved, check where it \
                 listens (--listen-peer-urls), and run `member update` through a majority of the others; without such a \
                 majority, or behind NAT, start the others with --peer-skip-url-verification; if this is a copy of \
                 its data, restore the copy as a cluster of its own"
            ),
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
        let known = self.known.lock();
        let others = known.iter().filter(|(id, _)| **id != self.member);
        let metrics =
            |id, entry: &Known| entry.metrics(self.snapshots_sent.get(id), self.snapshots_received.get(id));
        others.map(|(&id, entry)| (id, metrics(id, entry))).collect()
    }

    /// The byte counters of a member. The counters of an unknown member are not kept.
    pub(crate) fn traffic(&self, member: u64) -> Arc<Traffic> {
        self.known.lock().get(&member).map(|entry| Arc::clone(&entry.traffic)).unwrap_or_default()
    }

    /// Handles an error response. If this member was removed from the cluster, it stops. If another member
    /// responded, the next call uses another URL.
    pub(crate) fn heard(&self, from: u64, purpose: Purpose, status: Status) -> Status {
        if is_mismatch(&status)
            && let Some(entry) = self.known.lock().get_mut(&from)
        {
            entry.channels[purpose as usize].give_up(self.connector.timeout);
        }
        if is_removal(&status) {
            self.failure.set(crate::Error::Removed { member: self.member });
        }
        status
    }
}

async fn call<Q, A>(channel: Channel, path: &'static str, request: Request<Q>) -> Result<A, Status>
where
    Q: Message + Send + Sync + 'static,
    A: Message + Default + Send + Sync + 'static,
{
    let mut grpc = client(channel);
    grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
    Ok(grpc
        .unary(request, PathAndQuery::from_static(path), ProstCodec::<Q, A>::default())
        .await?
        .into_inner())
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
    use crate::dial::{Dial, Io};
    use crate::network::refusals::MISMATCH;

    const TIMEOUT: Duration = Duration::from_secs(1);

    /// Connects to any URL. The other side closes the connection at once.
    #[derive(Debug, Default)]
    struct ClosingDialer {
        dialed: Mutex<Vec<String>>,
    }

    impl Dial for ClosingDialer {
        fn dial(&self, url: String) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
            self.dialed.lock().push(url);
            let (ours, theirs) = tokio::io::duplex(1);
            drop(theirs);
            future::ready(Ok(Box::new(ours) as Box<dyn Io>)).boxed()
        }
    }

    /// The connections from member 1 to member 2.
    fn links(dial: &Arc<ClosingDialer>) -> Links {
        let dial = Arc::clone(dial) as Arc<dyn Dial>;
        let config = Config { dial, election_timeout: TIMEOUT, ..Config::new(1, 7, "unused") };
        let links = Links::new(&config, 1, Failure::new());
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
        assert_eq!(dial.dialed.lock()[..3], ["a", "b", "a"]);
    }

    /// An address may belong to another member for a short time.
    #[tokio::test(start_paused = true)]
    async fn a_connection_to_another_member_is_closed_but_not_too_often() {
        let links = links(&Arc::default());
        let is_connected =
            |purpose: Purpose| links.known.lock()[&2].channels[purpose as usize].channel.is_some();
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
