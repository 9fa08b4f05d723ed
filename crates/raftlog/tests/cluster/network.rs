//! Members in one process with their own listeners, and connections that can be cut.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU16, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use hyper::body::{Bytes, Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use raftlog::{Dial, Io, Member, PeerService};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Simulated network faults. Cut connections are stored as pairs of caller and called member.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cuts {
    cuts: Arc<watch::Sender<BTreeSet<(u64, u64)>>>,
    /// The member that cannot open connections, but keeps its open ones.
    pub(crate) cannot_connect: Arc<Mutex<Option<u64>>>,
    /// The number of connection attempts that were refused because of a cut.
    attempts: Arc<watch::Sender<usize>>,
    /// The latency in one direction.
    delay: Arc<Mutex<Duration>>,
    /// Incremented to stall all existing connections.
    stalls: Arc<watch::Sender<u64>>,
    /// The member that receives large messages slowly.
    slow: Arc<Mutex<Option<u64>>>,
}

/// A slow member receives at most this many bytes at a time, with a pause after each. Smaller messages, such
/// as heartbeats, are not delayed.
const PIECE: usize = 64 << 10;
const SMALL: usize = 4 << 10;
const PAUSE: Duration = Duration::from_millis(50);

/// Forwards bytes with a delay until the reader ends.
async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    delay: Duration,
    is_slow: impl Fn() -> bool,
) -> io::Result<()> {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let reading = async {
        loop {
            let mut bytes = Vec::with_capacity(PIECE);
            let read = from.read_buf(&mut bytes).await?;
            if read == 0 || sender.send((Instant::now() + delay, bytes)).is_err() {
                return Ok(());
            }
            if read > SMALL && is_slow() {
                tokio::time::sleep_until(Instant::now() + PAUSE).await;
            }
        }
    };
    let writing = async {
        while let Some((at, bytes)) = receiver.recv().await {
            tokio::time::sleep_until(at).await;
            to.write_all(&bytes).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = reading => ended,
        ended = writing => ended,
    }
}

impl Cuts {
    /// Cuts existing and future connections from one member to another.
    pub(crate) fn cut(&self, from: u64, to: u64) {
        self.cuts.send_if_modified(|cuts| cuts.insert((from, to)));
    }

    /// Cuts all connections of a member to others, in both directions.
    pub(crate) fn isolate(&self, member: u64, others: impl IntoIterator<Item = u64>) {
        for other in others {
            if other != member {
                self.cut(member, other);
                self.cut(other, member);
            }
        }
    }

    /// Sets the latency of new connections in one direction.
    pub(crate) fn delay(&self, delay: Duration) {
        *self.delay.lock().unwrap() = delay;
    }

    /// Stalls all existing connections. New ones work.
    pub(crate) fn stall(&self) {
        self.stalls.send_modify(|stalls| *stalls += 1);
    }

    /// Sets the member that receives large messages slowly.
    pub(crate) fn slow(&self, member: Option<u64>) {
        *self.slow.lock().unwrap() = member;
    }

    pub(crate) fn heal(&self) {
        self.cuts.send_replace(BTreeSet::new());
    }

    /// Waits for this many more refused connection attempts.
    pub(crate) async fn attempts(&self, more: usize) {
        let mut attempts = self.attempts.subscribe();
        let wanted = *attempts.borrow() + more;
        attempts.wait_for(|attempts| *attempts >= wanted).await.unwrap();
    }

    fn is_cut(&self, from: u64, to: u64) -> bool {
        self.cuts.borrow().contains(&(from, to)) || *self.cannot_connect.lock().unwrap() == Some(from)
    }
}

/// Connects one member to the others, unless the connection is cut.
#[derive(Debug, Clone)]
pub(crate) struct Dialer {
    pub(crate) from: u64,
    pub(crate) cuts: Cuts,
    /// The member that listens at each URL.
    pub(crate) listeners: Arc<Mutex<BTreeMap<String, u64>>>,
}

impl Dial for Dialer {
    fn dial(&self, url: String) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        let this = self.clone();
        async move {
            let to = this.listeners.lock().unwrap().get(&url).copied().unwrap_or_default();
            if this.cuts.is_cut(this.from, to) {
                this.cuts.attempts.send_modify(|attempts| *attempts += 1);
                return Err(io::Error::new(io::ErrorKind::HostUnreachable, "the connection is cut"));
            }
            let socket = TcpStream::connect(url.trim_start_matches("http://")).await?;
            socket.set_nodelay(true)?;
            let (ours, theirs) = tokio::io::duplex(1 << 20);
            let delay = *this.cuts.delay.lock().unwrap();
            let mut cuts = this.cuts.cuts.subscribe();
            let mut stalls = this.cuts.stalls.subscribe();
            let begun = *stalls.borrow();
            tokio::spawn(async move {
                let is_cut = cuts.wait_for(|cuts| cuts.contains(&(this.from, to)));
                let (mut ours, mut our_end) = tokio::io::split(theirs);
                let (mut theirs, mut their_end) = tokio::io::split(socket);
                let passed = async {
                    let is_slow = || *this.cuts.slow.lock().unwrap() == Some(to);
                    tokio::select! {
                        _ = pump(&mut ours, &mut their_end, delay, is_slow) => return,
                        _ = pump(&mut theirs, &mut our_end, delay, || false) => return,
                        _ = stalls.wait_for(|stalls| *stalls > begun) => {}
                    }
                    // Both ends stay open, but no data arrives.
                    std::future::pending::<()>().await;
                };
                tokio::select! {
                    () = passed => {}
                    _ = is_cut => {}
                }
            });
            Ok(Box::new(ours) as Box<dyn Io>)
        }
        .boxed()
    }
}

/// The listener of a member. It is bound before the service exists, so that its URL is known.
#[derive(Debug)]
pub(crate) struct Listener {
    pub(crate) url: String,
    /// The number of next streams of entries that get no response.
    pub(crate) mute: Arc<AtomicUsize>,
    /// The number of next snapshots that are not read.
    pub(crate) deaf: Arc<AtomicUsize>,
    /// The next snapshot is interrupted after this many bytes.
    pub(crate) torn: Arc<AtomicUsize>,
    /// The next snapshot begins, but neither data nor its end arrives.
    pub(crate) silent: Arc<AtomicUsize>,
    /// The next snapshot is installed, but its response is lost.
    pub(crate) lost: Arc<AtomicUsize>,
    /// The number of snapshot bytes received.
    pub(crate) arrived: Arc<AtomicUsize>,
    /// The hosts that calls have named.
    pub(crate) hosts: Arc<Mutex<Vec<String>>>,
    socket: Option<TcpListener>,
    serving: Option<JoinHandle<()>>,
}

impl Listener {
    pub(crate) async fn bind() -> Self {
        // Each test process uses its own part of the loopback addresses, so that no other process takes the
        // port of a stopped member.
        static NEXT: AtomicU16 = AtomicU16::new(10_000);
        let [_, high, middle, low] = std::process::id().to_be_bytes();
        let address = Ipv4Addr::new(127, high + 1, middle, low);
        let socket = TcpListener::bind((address, NEXT.fetch_add(1, SeqCst))).await.unwrap();
        let url = format!("http://{}", socket.local_addr().unwrap());
        Self {
            url,
            mute: Arc::default(),
            deaf: Arc::default(),
            torn: Arc::new(AtomicUsize::new(usize::MAX)),
            silent: Arc::default(),
            lost: Arc::default(),
            arrived: Arc::default(),
            hosts: Arc::default(),
            socket: Some(socket),
            serving: None,
        }
    }

    pub(crate) fn member(&self) -> Member {
        Member { peer_urls: vec![self.url.clone()] }
    }

    /// Serves until [`stop`](Self::stop).
    pub(crate) async fn serve(&mut self, peers: PeerService) {
        let socket = match self.socket.take() {
            Some(socket) => socket,
            // The port may not be free at once.
            None => loop {
                match TcpListener::bind(self.url.trim_start_matches("http://")).await {
                    Ok(socket) => break socket,
                    Err(_) => tokio::task::yield_now().await,
                }
            },
        };
        let in_vain = [("/Append", Arc::clone(&self.mute)), ("/SnapshotSend", Arc::clone(&self.deaf))];
        let torn = Arc::clone(&self.torn);
        let arrived = Arc::clone(&self.arrived);
        let hosts = Arc::clone(&self.hosts);
        let silent = Arc::clone(&self.silent);
        let lost = Arc::clone(&self.lost);
        self.serving = Some(tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = socket.accept().await {
                let peers = peers.clone();
                let in_vain = in_vain.clone();
                let torn = Arc::clone(&torn);
                let arrived = Arc::clone(&arrived);
                let hosts = Arc::clone(&hosts);
                let silent = Arc::clone(&silent);
                let lost = Arc::clone(&lost);
                let service = service_fn(move |request: http::Request<Incoming>| {
                    hosts.lock().unwrap().push(request.uri().authority().unwrap().to_string());
                    let peers = peers.clone();
                    let in_vain = in_vain.clone();
                    let is_snapshot = request.uri().path().ends_with("/SnapshotSend");
                    let most = if is_snapshot { torn.swap(usize::MAX, SeqCst) } else { usize::MAX };
                    let arrived = Arc::clone(&arrived);
                    let count = move |frame: Frame<Bytes>| {
                        let bytes = frame.data_ref().filter(|_| is_snapshot).map_or(0, Bytes::len);
                        arrived.fetch_add(bytes, SeqCst);
                        frame
                    };
                    let request = request.map(|body| Limited::new(body, most).map_frame(count));
                    let is_lost = is_snapshot && most == usize::MAX && lost.swap(0, SeqCst) > 0;
                    let is_silent = is_snapshot && silent.swap(0, SeqCst) > 0;
                    async move {
                        if is_silent {
                            let (head, _unread) = request.into_parts();
                            let nothing = futures_util::stream::pending::<io::Result<Frame<Bytes>>>();
                            let body = http_body_util::StreamBody::new(nothing);
                            return Ok(peers.serve(http::Request::from_parts(head, body)).await);
                        }
                        let one_less = |left: usize| left.checked_sub(1);
                        let is_in_vain = in_vain.iter().any(|(method, left)| {
                            request.uri().path().ends_with(method)
                                && left.fetch_update(SeqCst, SeqCst, one_less).is_ok()
                        });
                        if is_in_vain {
                            std::future::pending::<()>().await;
                        }
                        let response = peers.serve(request).await;
                        if is_lost { Err(io::Error::other("the response is lost")) } else { Ok(response) }
                    }
                });
                connections.spawn(async move {
                    let builder = auto::Builder::new(TokioExecutor::new());
                    builder.serve_connection(TokioIo::new(stream), service).await.ok();
                });
            }
        }));
    }

    /// Closes the listener and all its connections.
    pub(crate) async fn stop(&mut self) {
        if let Some(serving) = self.serving.take() {
            serving.abort();
            serving.await.ok();
        }
    }
}
