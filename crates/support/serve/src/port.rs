//! Accepts, limits, serves and closes the connections of a port.

mod calls;
mod connections;
mod memory;
mod upgrade;
mod writes;

use std::convert::Infallible;
use std::error::Error as StdError;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Aborted, Either, FutureExt as _, join_all, ready};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tls::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;

use self::calls::{Accept, Calls};
use self::connections::Connections;
pub use self::memory::{ClientMemory, MemoryLimit, Reservation};
use self::memory::{ConnectionMemory, CountedBody};
pub use self::upgrade::Upgrade;
use self::writes::{Hold, JoinedWrites};
use crate::guard::{Guarded, HEAD_TIMEOUT};
use crate::listener::{Accepted, Listen, Wire, tune};
use crate::request::{CertificateUri, CommonName, Encrypted, Origin, is_grpc};

/// How long open calls may continue after the port begins to stop.
const GRACE: Duration = Duration::from_millis(500);
/// How long a plain HTTP client may be idle between two requests. hyper applies one timeout to idle time and
/// request heads together, so [`Guarded`] limits the heads. If there are too many connections, idle ones are
/// closed earlier.
const SILENCE_MAX: Duration = Duration::from_secs(60 * 60);
/// The time within which a client must send the first byte, on a port with and without TLS.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte of a TLS handshake. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;
/// The receive window of a stream.
const STREAM_WINDOW: u32 = 1024 * 1024;
/// The receive window of a connection. It also determines how many small frames a client may pipeline before
/// h2 treats it as an attacker.
const CONNECTION_WINDOW: u32 = 8 * 1024 * 1024;
/// The default for the number of concurrent calls on a connection. h2 keeps the headers of each call until
/// its response is sent.
const CALLS_MAX: u32 = 100_000;
/// How many of each of these events h2 accepts on a connection before it closes it with all its calls: calls
/// that are canceled before the server has accepted them, and, over the connection's whole life, frames for
/// calls that are over. h2's defaults are 20 and 1024. A client that cancels all its calls at once, or is
/// often refused, needs more, and Go's server has no such limits. Also, after a pause a member finds that all
/// heartbeats of that time were canceled, and must not close the connection of its leader.
const RESET_STREAMS_MAX: usize = 10_000;
/// The largest header list of a call, or head of a request, from a client, in bytes. Tokens can be long, and
/// hyper's default for a call is only 16 KiB.
const HEAD_BYTES: u32 = 64 * 1024;

/// The maximum number of connections on a port for metrics. They use the file descriptors that the process
/// reserves for itself.
const METRICS_MAX: usize = 16;
/// When all connections are in use and the limit is reached, how often to check whether one can be closed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Responds to the requests on a port.
pub trait Respond: Fn(Request<Incoming>) -> Self::Answer + Clone + Send + Sync + 'static {
    /// The future of a response.
    type Answer: Future<Output = Response<Self::Body>> + Send + 'static;
    /// The body of a response.
    type Body: http_body::Body<Data = Bytes, Error: Into<Box<dyn StdError + Send + Sync>>>
        + Send
        + Unpin
        + 'static;
}

impl<R, F, B> Respond for R
where
    R: Fn(Request<Incoming>) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
    B: http_body::Body<Data = Bytes, Error: Into<Box<dyn StdError + Send + Sync>>> + Send + Unpin + 'static,
{
    type Answer = F;
    type Body = B;
}

/// How the connections of a port are served.
#[derive(Clone, Debug)]
pub struct Port {
    http: auto::Builder<Accept>,
    /// A connection without calls is closed after this time, at the latest after twice that. `None` keeps it.
    idle: Option<Duration>,
    /// Whether the port serves gRPC clients, some of whose requests h2 would refuse.
    is_grpc: bool,
    connections_max: usize,
    /// Whether all calls are short.
    is_brief: bool,
    /// Whether requests have the extension [`ClientMemory`].
    lends_memory: bool,
    unsent_bytes_max: Option<u32>,
}

impl Port {
    /// The settings that all ports share.
    fn new(connections_max: usize) -> Self {
        let mut http = auto::Builder::new(Accept);
        // Headers are written as etcd writes them, since scripts search for `X-Etcd-Index`.
        http.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).title_case_headers(true);
        http.http2()
            .timer(TokioTimer::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_pending_accept_reset_streams(RESET_STREAMS_MAX)
            .max_local_error_reset_streams(RESET_STREAMS_MAX);
        Self {
            http,
            idle: None,
            is_grpc: false,
            connections_max,
            is_brief: false,
            lends_memory: false,
            unsent_bytes_max: None,
        }
    }

    /// A port for clients. `calls_max` limits the concurrent calls of a connection; `u32::MAX` selects the
    /// default.
    #[must_use]
    pub fn clients(connections_max: usize, calls_max: u32) -> Self {
        let mut port = Self::new(connections_max);
        port.http.http1().header_read_timeout(SILENCE_MAX).max_buf_size(HEAD_BYTES as usize);
        let calls_max = if calls_max == u32::MAX { CALLS_MAX } else { calls_max };
        port.http.http2().max_concurrent_streams(calls_max).max_header_list_size(HEAD_BYTES);
        port
    }

    /// Accepts the gRPC clients that h2 would refuse. Requests over HTTP/2 then have no `:authority`.
    #[must_use]
    pub fn for_grpc(self) -> Self {
        Self { is_grpc: true, ..self }
    }

    /// Sets the receive window of a call. `paused_calls` may leave their windows unread without holding back the other
    /// calls of their connection.
    #[must_use]
    pub fn receive_window(mut self, bytes: usize, paused_calls: usize) -> Self {
        let window = |bytes: usize| i32::try_from(bytes).unwrap_or(i32::MAX).cast_unsigned();
        let connection = bytes.saturating_mul(paused_calls).saturating_add(CONNECTION_WINDOW as usize);
        self.http
            .http2()
            .initial_stream_window_size(window(bytes))
            .initial_connection_window_size(window(connection));
        self
    }

    /// Limits the data that waits in the kernel for a client that does not read. A cgroup counts that memory, which is
    /// otherwise up to 4 MiB for each connection. Data in flight is not limited. This has an effect only on Linux.
    #[must_use]
    pub fn limit_unsent(self, bytes: usize) -> Self {
        Self { unsent_bytes_max: u32::try_from(bytes).ok(), ..self }
    }

    /// Adds [`ClientMemory`] to the extensions of each request, for handlers that buffer data.
    #[must_use]
    pub fn lending_memory(self) -> Self {
        Self { lends_memory: true, ..self }
    }

    /// A port for other members. They close no connection, so idle ones are closed here.
    #[must_use]
    pub fn peers(connections_max: usize, idle: Duration, keepalive: Duration) -> Self {
        let mut port = Self { idle: Some(idle), ..Self::new(connections_max) };
        // Each frame costs the sender a call of the kernel.
        port.http.http2().max_frame_size(128 * 1024);
        port.ping(keepalive, keepalive)
    }

    /// A port for metrics and health checks.
    fn metrics() -> Self {
        Self { idle: Some(HEAD_TIMEOUT), is_brief: true, ..Self::new(METRICS_MAX) }
    }

    /// Pings clients at this interval, and closes the connection if there is no response in time. A zero
    /// turns pings off.
    #[must_use]
    pub fn ping(mut self, interval: Duration, timeout: Duration) -> Self {
        if !interval.is_zero() && !timeout.is_zero() {
            self.http.http2().keep_alive_interval(interval).keep_alive_timeout(timeout);
        }
        self
    }

    /// Serves all connections until `stopping` is true. Then open calls may continue for half a second, and all
    /// connections are closed before this returns.
    pub async fn serve(
        self,
        listener: impl Listen,
        total: MemoryLimit,
        answer: impl Respond,
        mut stopping: watch::Receiver<bool>,
    ) {
        let mut open = Connections::new(self.connections_max, self.is_brief);
        tokio::select! {
            never = self.accept(&listener, &total, answer, &mut open, stopping.clone()) => match never {},
            _ = stopping.wait_for(|stop| *stop) => {}
        }
        drop(listener);
        open.shutdown(GRACE).await;
    }

    /// Accepts connections and starts a task for each.
    async fn accept(
        &self,
        listener: &impl Listen,
        total: &MemoryLimit,
        answer: impl Respond,
        open: &mut Connections,
        stopping: watch::Receiver<bool>,
    ) -> Infallible {
        let port = Arc::new(self.clone());
        loop {
            let has_room = open.has_room();
            let accepted = tokio::select! {
                // If there is no room, new connections wait in the listener's queue.
                accepted = listener.accept(), if has_room => accepted,
                Some(()) = open.ended() => continue,
                () = tokio::time::sleep(RETRY_INTERVAL), if !has_room => continue,
            };
            let (memory, end) = ConnectionMemory::new(total.clone());
            let port = Arc::clone(&port);
            let stopping = stopping.clone();
            let serving =
                ServedConnection { port, answer: answer.clone(), stopping, memory: Arc::clone(&memory) };
            match accepted {
                Ok(Accepted::Tcp(socket)) => {
                    if let Err(error) = tune(&socket, self.unsent_bytes_max) {
                        tracing::debug!(%error, "cannot set the options of a connection");
                    }
                    let remote = socket.peer_addr().ok();
                    match listener.wire().clone() {
                        Wire::Either(acceptor) => {
                            open.add(memory, end, serving.guess(acceptor, socket, remote));
                        }
                        wire => open.add(memory, end, serving.serve(wire, socket, remote)),
                    }
                }
                Ok(Accepted::Other(socket)) => {
                    open.add(memory, end, serving.serve(listener.wire().clone(), socket, None));
                }
                // The process may have no free file descriptor, or the client has closed the connection. The
                // port keeps serving.
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
        }
    }
}

/// Serves metrics and health checks until `stopping` is true.
pub async fn metrics(
    listener: impl Listen,
    total: MemoryLimit,
    answer: impl Respond,
    stopping: watch::Receiver<bool>,
) {
    Port::metrics().serve(listener, total, answer, stopping).await;
}

/// Serves metrics and health checks until `work` ends. Open connections then get half a second for their
/// responses, so that no probe fails because another server takes over the listeners.
pub async fn metrics_during<T>(
    listeners: &[impl Listen],
    total: &MemoryLimit,
    answer: impl Respond,
    work: impl Future<Output = T>,
) -> T {
    let (_running, stopping) = watch::channel(false);
    let port = Port::metrics();
    let mut open: Vec<_> = listeners.iter().map(|_| Connections::new(METRICS_MAX, true)).collect();
    let accepting = listeners
        .iter()
        .zip(&mut open)
        .map(|(listener, open)| port.accept(listener, total, answer.clone(), open, stopping.clone()));
    let output = tokio::select! {
        biased;
        output = work => output,
        _ = join_all(accepting), if !listeners.is_empty() => unreachable!("accepting does not end"),
    };
    join_all(open.into_iter().map(|open| open.shutdown(GRACE))).await;
    output
}

/// Whether a connection uses TLS.
enum Via {
    Plain,
    /// With the names in the client's verified certificate, if any.
    Tls(Option<CommonName>, Option<CertificateUri>),
}

/// The bytes of a connection. It is boxed, so that hyper is not compiled again for each kind of socket.
trait Transport: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Transport for T {}

/// Serves one connection.
struct ServedConnection<R> {
    port: Arc<Port>,
    answer: R,
    stopping: watch::Receiver<bool>,
    memory: Arc<ConnectionMemory>,
}

impl<R: Respond> ServedConnection<R> {
    /// Serves a connection that begins with a TLS handshake or in plain text. It is closed if the client
    /// sends nothing in time.
    async fn guess(self, acceptor: Arc<Acceptor>, socket: TcpStream, remote: Option<SocketAddr>) {
        let mut first = [0];
        let seen = tokio::time::timeout(FIRST_BYTE_TIMEOUT, socket.peek(&mut first)).await;
        match (seen, first) {
            (Ok(Ok(1)), [TLS_HANDSHAKE]) => self.serve(Wire::Tls(acceptor), socket, remote).await,
            (Ok(Ok(1)), _) => self.serve(Wire::Plain, socket, remote).await,
            (_, _) => tracing::debug!("closing connection: the client sent nothing in time"),
        }
    }

    /// Serves a connection with or without TLS. If the handshake fails, the acceptor has logged it and the
    /// connection is closed.
    async fn serve(self, wire: Wire, io: impl Transport + 'static, remote: Option<SocketAddr>) {
        let (io, via): (Box<dyn Transport>, _) = match wire {
            Wire::Plain => (Box::new(io), Via::Plain),
            Wire::Tls(acceptor) | Wire::Either(acceptor) => {
                let Some(stream) = acceptor.accept(io, remote).await else { return };
                let name = acceptor.common_name(&stream).map(|name| CommonName(name.into()));
                let uri = acceptor.uri(&stream).map(|uri| CertificateUri(uri.into()));
                (Box::new(stream), Via::Tls(name, uri))
            }
        };
        self.connection(io, via, remote).boxed().await;
    }

    async fn connection(self, io: impl Transport + 'static, via: Via, remote: Option<SocketAddr>) {
        let Self { port, answer, mut stopping, memory } = self;
        let writes = Arc::<Hold>::default();
        let io = JoinedWrites::new(io, Arc::clone(&writes), Arc::clone(&memory));
        let calls = Arc::clone(&memory);
        let io = Guarded::new(io, port.is_grpc, move || calls.is_idle());
        let calls = Arc::clone(&memory);
        let origin = Origin::new(memory.id, remote);
        let lent = port.lends_memory.then(|| ClientMemory(Arc::clone(&memory)));
        let upgrade = Upgrade::default();
        let offered = upgrade.clone();
        let service = service_fn(move |mut request: Request<Incoming>| {
            offered.offer(&mut request);
            request.extensions_mut().insert(origin);
            if let Some(lent) = &lent {
                request.extensions_mut().insert(lent.clone());
            }
            if let Via::Tls(name, uri) = &via {
                if let Some(name) = name {
                    request.extensions_mut().insert(name.clone());
                }
                if let Some(uri) = uri {
                    request.extensions_mut().insert(uri.clone());
                }
                if !is_grpc(&request) {
                    request.extensions_mut().insert(Encrypted);
                }
            }
            let call = calls.call(&request);
            // The connection was closed because of this call or an earlier one. Further requests that arrived
            // with it are not handled.
            if calls.has_ended() {
                return Either::Left(ready(Err(Aborted)));
            }
            Either::Right(
                answer(request).map(|response| Ok(response.map(|body| CountedBody::new(body, call)))),
            )
        });
        let mut connection =
            pin!(port.http.serve_connection_with_upgrades(TokioIo::new(io), service).into_owned());
        let closing = async {
            tokio::select! {
                // An error means that the listener's task has ended.
                _ = stopping.wait_for(|stop| *stop) => {}
                () = memory.unused(port.idle) => tracing::debug!("closing idle connection"),
            }
        };
        let mut calls = Calls::new(Arc::clone(&writes));
        let ended = tokio::select! {
            biased;
            ended = calls.serve(connection.as_mut()) => Some(ended),
            () = closing => None,
        };
        let ended = match ended {
            Some(ended) => ended,
            None => {
                connection.as_mut().graceful_shutdown();
                calls.serve(connection).await
            }
        };
        writes.release();
        match ended {
            Ok(()) => upgrade.finish(&memory).await,
            Err(error) => tracing::debug!(%error, "connection closed with an error"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::pin::Pin;
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Poll};

    use futures_util::future::Abortable;
    use http_body_util::Full;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufWriter, DuplexStream, ReadBuf};
    use tokio::net::TcpListener;

    use super::*;
    use crate::listener::TcpSource;

    /// Longer than any operation in these tests, but shorter than [`HEAD_TIMEOUT`].
    const TEST_TIMEOUT: Duration = Duration::from_secs(30);

    /// The client has a receive window of zero and sends one request after the other.
    #[tokio::test(start_paused = true)]
    async fn connections_with_too_many_unread_responses_are_closed() {
        let page = |_: Request<Incoming>| async { Response::new(Full::new(Bytes::from(vec![0; 10_000]))) };
        let mut port = Port::new(1);
        port.http.http2().max_concurrent_streams(1000);
        let (held, end) = ConnectionMemory::new(MemoryLimit::of_steps(16));
        let (_running, stopping) = watch::channel(false);
        let serving =
            ServedConnection { port: Arc::new(port), answer: page, stopping, memory: Arc::clone(&held) };
        let (client, server) = tokio::io::duplex(64 * 1024);
        let serving = tokio::spawn(Abortable::new(serving.serve(Wire::Plain, server, None), end));
        let mut without_room = h2::client::Builder::new();
        without_room.initial_window_size(0);
        let (requests, connection) = without_room.handshake::<_, Bytes>(client).await.unwrap();
        tokio::spawn(connection);
        let mut answers = Vec::new();
        while answers.len() < 500
            && let Ok(mut requests) = requests.clone().ready().await
        {
            let request = Request::get("http://localhost/metrics").body(()).unwrap();
            let Ok((answer, _)) = requests.send_request(request, true) else { break };
            answers.push(answer);
        }
        let ended =
            tokio::time::timeout(TEST_TIMEOUT, serving).await.expect("the connection holds too much memory");
        assert_eq!(ended.unwrap(), Err(Aborted));
        // Its tasks end when they are polled next.
        for _ in 0..1000 {
            tokio::task::yield_now().await;
        }
        assert!(held.is_idle(), "its memory is released");
    }

    /// Regression: if the socket was full, the end of a response stayed in the buffer of TLS until the next response.
    #[tokio::test(start_paused = true)]
    async fn responses_of_all_sizes_leave_a_buffering_transport_with_a_full_socket() {
        for bytes in (0..300_000).step_by(4099) {
            let answer = move |_| async move { Response::new(Full::new(Bytes::from(vec![1; bytes]))) };
            let (memory, _end) = ConnectionMemory::new(MemoryLimit::default());
            let (_running, stopping) = watch::channel(false);
            let serving = ServedConnection { port: Arc::new(Port::new(1)), answer, stopping, memory };
            let (mut client, server) = tokio::io::duplex(4096);
            tokio::spawn(serving.serve(Wire::Plain, BufWriter::with_capacity(64 << 10, server), None));
            client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
            let mut read = Vec::new();
            while !read.ends_with(&[b"\r\n\r\n".to_vec(), vec![1; bytes]].concat()) {
                let more = tokio::time::timeout(TEST_TIMEOUT, client.read_buf(&mut read)).await;
                assert!(matches!(more, Ok(Ok(1..))), "{} of {bytes} bytes have arrived", read.len());
            }
        }
    }

    /// A connection that counts its writes.
    struct Counted(DuplexStream, Arc<AtomicUsize>);

    impl AsyncRead for Counted {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            buf: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_read(cx, buf)
        }
    }

    impl AsyncWrite for Counted {
        fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
            self.1.fetch_add(1, Ordering::Relaxed);
            Pin::new(&mut self.0).poll_write(cx, buf)
        }

        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_flush(cx)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_shutdown(cx)
        }
    }

    /// An HTTP/2 client, and the number of writes of its server.
    struct Client {
        requests: h2::client::SendRequest<Bytes>,
        connection: h2::client::Connection<DuplexStream>,
        writes: Arc<AtomicUsize>,
    }

    async fn client(answer: impl Respond) -> Client {
        let (memory, _end) = ConnectionMemory::new(MemoryLimit::default());
        let (running, stopping) = watch::channel(false);
        let serving = ServedConnection { port: Arc::new(Port::new(1)), answer, stopping, memory };
        let (client, server) = tokio::io::duplex(1024 * 1024);
        let writes = Arc::<AtomicUsize>::default();
        let server = Counted(server, Arc::clone(&writes));
        tokio::spawn(async move {
            serving.serve(Wire::Plain, server, None).await;
            drop(running);
        });
        let (requests, connection) = h2::client::handshake(client).await.unwrap();
        Client { requests, connection, writes }
    }

    impl Client {
        /// Sends these requests together, and returns the status codes of their responses.
        async fn ask(&mut self, paths: &[&str]) -> Vec<u16> {
            let answers = paths.iter().map(|path| {
                let request = Request::get(format!("http://localhost{path}")).body(()).unwrap();
                self.requests.send_request(request, true).unwrap().0
            });
            let answers = join_all(answers.collect::<Vec<_>>());
            let answers = tokio::select! {
                answers = answers => answers,
                ended = &mut self.connection => panic!("the connection ended: {ended:?}"),
            };
            answers.into_iter().map(|answer| answer.unwrap().status().as_u16()).collect()
        }
    }

    /// Each response was a write of its own, which took more CPU time than the rest of a small read.
    #[tokio::test]
    async fn responses_to_concurrent_calls_are_sent_together() {
        let answer = |request: Request<Incoming>| async move {
            if request.uri().path() == "/wait" {
                tokio::task::yield_now().await;
            }
            Response::new(Full::new(Bytes::from(vec![0; 300])))
        };
        let mut client = client(answer).await;
        assert_eq!(client.ask(&["/"]).await, [200]);
        let before = client.writes.load(Ordering::Relaxed);
        assert_eq!(client.ask(&["/", "/wait"].repeat(50)).await, [200; 100]);
        let writes = client.writes.load(Ordering::Relaxed) - before;
        assert!(writes < 10, "{writes} writes for 100 responses");
    }

    /// Each of the last two calls blocks its thread until the other one runs.
    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn calls_behind_a_long_one_run_in_parallel() {
        let left = std::sync::mpsc::channel();
        let right = std::sync::mpsc::channel();
        let ends = Arc::new(Mutex::new(vec![(left.0, right.1), (right.0, left.1)]));
        let answer = move |request: Request<Incoming>| {
            let ends = Arc::clone(&ends);
            async move {
                let mut response = Response::new(Full::new(Bytes::new()));
                if request.uri().path() == "/long" {
                    let begun = std::time::Instant::now();
                    while begun.elapsed() < 2 * calls::LONG_CALL {}
                } else {
                    let (here, there) = ends.lock().unwrap().pop().unwrap();
                    here.send(()).unwrap();
                    if there.recv_timeout(TEST_TIMEOUT).is_err() {
                        *response.status_mut() = http::StatusCode::REQUEST_TIMEOUT;
                    }
                }
                response
            }
        };
        assert_eq!(client(answer).await.ask(&["/long", "/", "/"]).await, [200; 3]);
    }

    /// Connects a plain HTTP client to a server that takes this long for each request.
    fn plain_client(took: Duration) -> DuplexStream {
        let (memory, _end) = ConnectionMemory::new(MemoryLimit::default());
        let (running, stopping) = watch::channel(false);
        let answer = move |_: Request<Incoming>| async move {
            tokio::time::sleep(took).await;
            Response::new(Full::new(Bytes::from_static(b"here")))
        };
        let port = Arc::new(Port::clients(1, u32::MAX).for_grpc());
        let serving = ServedConnection { port, answer, stopping, memory };
        let (client, server) = tokio::io::duplex(1024);
        tokio::spawn(async move {
            serving.serve(Wire::Plain, server, None).await;
            drop(running);
        });
        client
    }

    /// Returns the head of the response.
    async fn ask(client: &mut DuplexStream) -> String {
        client.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\nhere") {
            assert_ne!(client.read_buf(&mut answer).await.unwrap(), 0, "the connection is open");
        }
        String::from_utf8(answer).unwrap()
    }

    #[tokio::test]
    async fn headers_are_capitalised() {
        let head = ask(&mut plain_client(Duration::ZERO)).await;
        assert!(head.contains("\r\nContent-Length: 4\r\n"), "{head}");
    }

    /// Connections of plain HTTP clients were closed after a minute without a request.
    #[tokio::test(start_paused = true)]
    async fn plain_http_connections_may_be_idle_between_requests() {
        let mut client = plain_client(Duration::ZERO);
        for _ in 0..3 {
            ask(&mut client).await;
            let silence = tokio::time::timeout(30 * HEAD_TIMEOUT, client.read_u8()).await;
            silence.expect_err("the connection stays open");
        }
    }

    /// An incomplete request head kept a connection open for an hour. Only the head is limited: handling the
    /// request may take longer, for example to wait for a lock.
    #[tokio::test(start_paused = true)]
    async fn connections_with_an_incomplete_request_head_are_closed() {
        let mut client = plain_client(2 * HEAD_TIMEOUT);
        ask(&mut client).await;
        client.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        let ended = tokio::time::timeout(2 * HEAD_TIMEOUT, client.read_u8()).await;
        ended.expect("the head is late").expect_err("the server sends nothing");
    }

    /// Regression: hyper tried plain HTTP after an unfinished preface, and then waited for an hour.
    #[tokio::test(start_paused = true)]
    async fn connections_with_any_part_of_a_preface_are_closed() {
        let preface = [crate::guard::filter::PREFACE, &[0, 0, 0, 4, 0, 0, 0, 0, 0]].concat();
        for length in 0..=preface.len() {
            let mut client = plain_client(Duration::ZERO);
            client.write_all(&preface[..length]).await.unwrap();
            let ended = tokio::time::timeout(HEAD_TIMEOUT + GRACE, client.read_to_end(&mut Vec::new())).await;
            assert_eq!(ended.is_ok(), length < preface.len(), "after {length} bytes");
        }
    }

    /// The client answers pings but makes no calls. A connection with an open call may be silent for any
    /// time.
    #[tokio::test(start_paused = true)]
    async fn idle_connections_are_closed_unless_a_call_is_open() {
        let idle = Duration::from_secs(300);
        let answer = move |_: Request<Incoming>| async move {
            tokio::time::sleep(10 * idle).await;
            Response::new(Full::new(Bytes::from_static(b"here")))
        };
        let (memory, _end) = ConnectionMemory::new(MemoryLimit::default());
        let (_running, stopping) = watch::channel(false);
        let port = Arc::new(Port::peers(1, idle, HEAD_TIMEOUT));
        let (client, server) = tokio::io::duplex(1024);
        let serving = ServedConnection { port, answer, stopping, memory };
        let serving = tokio::spawn(serving.serve(Wire::Plain, server, None));
        let (requests, connection) = h2::client::handshake(client).await.unwrap();
        let connection = tokio::spawn(connection);
        let request = Request::get("http://localhost/").body(()).unwrap();
        let (answered, _) = requests.ready().await.unwrap().send_request(request, true).unwrap();
        assert_eq!(answered.await.expect("the call is open").status(), 200);
        tokio::time::timeout(3 * idle, serving).await.expect("the connection is idle").unwrap();
        connection.await.unwrap().expect("the server says goodbye");
    }

    async fn listen() -> (TcpSource, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (TcpSource::new(listener, None), address)
    }

    #[tokio::test]
    async fn requests_have_the_address_and_an_id_that_is_unique_among_ports() {
        let (_running, stopping) = watch::channel(false);
        let total = MemoryLimit::default();
        let answer = |request: Request<Incoming>| {
            let Origin { connection, address } = Origin::of(request.extensions());
            ready(Response::new(Full::<Bytes>::from(format!("{} {address:?}", connection.get()))))
        };
        for id in 1..=2 {
            let (listener, address) = listen().await;
            tokio::spawn(Port::new(2).serve(listener, total.clone(), answer, stopping.clone()));
            let mut socket = TcpStream::connect(address).await.unwrap();
            let expected = format!("\r\n{id} {:?}", socket.local_addr().ok());
            socket.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
            let mut response = String::new();
            socket.read_to_string(&mut response).await.unwrap();
            assert!(response.ends_with(&expected), "{response}");
        }
    }

    #[tokio::test]
    async fn idle_connections_do_not_block_new_ones() {
        let (listener, address) = listen().await;
        let (stop, stopping) = watch::channel(false);
        let answer = |_: Request<Incoming>| async { Response::new(Full::new(Bytes::from_static(b"here"))) };
        let serving = tokio::spawn(Port::new(2).serve(listener, MemoryLimit::default(), answer, stopping));
        let mut silent = Vec::new();
        for _ in 0..5 {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        let read = tokio::time::timeout(TEST_TIMEOUT, socket.read_to_string(&mut answer)).await;
        read.expect("there is room").unwrap();
        assert!(answer.ends_with("\r\n\r\nhere"), "{answer}");
        stop.send_replace(true);
        serving.await.unwrap();
    }

    /// Regression: when the member had found its cluster, it closed the connections of probes without a response.
    #[tokio::test]
    async fn a_probe_is_answered_if_the_wait_for_the_cluster_ends_meanwhile() {
        let (listener, address) = listen().await;
        let asked = watch::Sender::new(false);
        let ended = watch::Sender::new(false);
        let mut is_asked = asked.subscribe();
        let has_ended = ended.subscribe();
        let answer = move |_: Request<Incoming>| {
            asked.send_replace(true);
            let mut has_ended = has_ended.clone();
            async move {
                has_ended.wait_for(|ended| *ended).await.unwrap();
                Response::new(Full::new(Bytes::from_static(b"alive")))
            }
        };
        let wait = async {
            is_asked.wait_for(|asked| *asked).await.unwrap();
            ended.send_replace(true);
        };
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket.write_all(b"GET /livez HTTP/1.0\r\n\r\n").await.unwrap();
        metrics_during(&[listener], &MemoryLimit::default(), answer, wait).await;
        let mut response = String::new();
        socket.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with("alive"), "{response:?}");
    }
}
