//! How the client handles failing servers, tested with fake ones.

#![expect(clippy::unwrap_used, reason = "helpers of tests are tests")]

use std::convert::Infallible;
use std::error::Error as _;
use std::iter::repeat_n;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::kv_server::{Kv, KvServer};
use api::etcdserverpb::lease_server::{Lease, LeaseServer};
use api::etcdserverpb::request_op;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::watch_server::{Watch, WatchServer};
use api::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest,
    LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RangeStreamResponse,
    ResponseHeader, TxnRequest, TxnResponse, WatchRequest, WatchResponse,
};
use api::mvccpb::{Event, KeyValue};
use bytes::Bytes;
use etcd_rs_client::{Client, Code, ConnectOptions, Error, LeaseId};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use prost::Message as _;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::{Request, Response, Status, Streaming};
use tower::service_fn;

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// A received transaction. Dropping the sender lets the server respond.
type Held = (TxnRequest, oneshot::Sender<()>);

/// The timeout for events that must happen.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// A fake server. Its reads and writes fail a given number of times, its watch streams break after one event,
/// and its keep-alive streams end after one response.
#[derive(Clone, Default)]
struct Fake {
    failures_left: Arc<AtomicU32>,
    calls: Arc<AtomicU32>,
    streams: Arc<AtomicU32>,
    /// Receives the start revision of each created watch.
    created: Option<mpsc::UnboundedSender<i64>>,
    /// Receives each transaction. The response is held back until the test drops the sender.
    txns: Option<mpsc::UnboundedSender<Held>>,
    /// Receives the lease id of each renewal.
    renewals: Option<mpsc::UnboundedSender<i64>>,
    /// Whether the server reports leases as expired.
    expired: Arc<AtomicBool>,
    /// Whether another session holds every lock.
    taken: bool,
    /// The keys that reads return.
    store: Option<Arc<Store>>,
}

/// Numbered keys at revision 9. A range stream ends with `stream_error` after one key.
struct Store {
    kvs: Vec<KeyValue>,
    /// The size of the largest response that the server sends.
    send_bytes_max: usize,
    stream_error: Code,
    /// The limit of each read.
    limits: Mutex<Vec<i64>>,
}

impl Store {
    /// Each run is a number of keys and the size of their values.
    fn new(runs: &[(usize, usize)]) -> Self {
        let values = runs.iter().flat_map(|&(keys, bytes)| repeat_n(Bytes::from(vec![0; bytes]), keys));
        let kv = |(at, value)| KeyValue { key: format!("k{at:06}").into(), value, ..Default::default() };
        Self {
            kvs: values.enumerate().map(kv).collect(),
            send_bytes_max: usize::MAX,
            stream_error: Code::Unimplemented,
            limits: Mutex::default(),
        }
    }

    fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Status> {
        let first = self.kvs.partition_point(|kv| kv.key < request.key);
        assert_eq!(request.revision, if first == 0 { 0 } else { 9 });
        let rest = &self.kvs[first..];
        let kvs = rest[..rest.len().min(request.limit.try_into().unwrap())].to_vec();
        let header = Some(ResponseHeader { revision: 9, ..Default::default() });
        let page = RangeResponse {
            header,
            more: kvs.len() < rest.len(),
            count: rest.len().try_into().unwrap(),
            kvs,
        };
        if page.encoded_len() > self.send_bytes_max {
            return Err(Status::resource_exhausted("grpc: trying to send message larger than max"));
        }
        Ok(page)
    }

    /// Reads all keys from a first page of 10. Returns the limit of each request, and the size of the largest page.
    async fn read(
        self,
        budget: Option<usize>,
        receive_limit: Option<usize>,
    ) -> Result<(Vec<i64>, usize), Error> {
        let store = Arc::new(self);
        let address = Fake { store: Some(Arc::clone(&store)), ..Fake::default() }.start().await;
        let client =
            Client::connect(ConnectOptions::new([address.to_string()]).max_recv_bytes(receive_limit)).await?;
        let mut pages = client.get("k").prefix().pages(10);
        if let Some(bytes) = budget {
            pages = pages.byte_budget(bytes);
        }
        let mut kvs = Vec::new();
        let mut largest = 0;
        while let Some(page) = pages.next().await? {
            largest = largest.max(page.encoded_len());
            kvs.extend(page.kvs);
        }
        assert!(kvs == store.kvs, "keys are lost or repeated");
        Ok((store.limits.lock().unwrap().clone(), largest))
    }
}

impl Fake {
    fn failing(times: u32) -> Self {
        Self { failures_left: Arc::new(AtomicU32::new(times)), ..Self::default() }
    }

    async fn start(&self) -> SocketAddr {
        let kv = KvServer::new(self.clone());
        let lease = LeaseServer::new(self.clone());
        let watch = WatchServer::new(self.clone());
        let service = service_fn(move |request: http::Request<Incoming>| match request.uri().path() {
            "/etcdserverpb.Lease/LeaseKeepAlive" => lease.clone().call(request),
            "/etcdserverpb.Watch/Watch" => watch.clone().call(request),
            _ => kv.clone().call(request),
        });
        serve(service).await
    }

    fn answer<T: Default>(&self) -> Result<Response<T>, Status> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        let left =
            self.failures_left.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1));
        match left {
            Ok(_) => Err(Status::unavailable("etcdserver: no leader")),
            Err(_) => Ok(Response::new(T::default())),
        }
    }

    fn calls(&self) -> u32 {
        self.calls.load(Ordering::SeqCst)
    }
}

#[tonic::async_trait]
impl Kv for Fake {
    type RangeStreamStream = Answers<RangeStreamResponse>;

    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        if let Some(store) = &self.store {
            store.limits.lock().unwrap().push(request.get_ref().limit);
            return store.range(request.get_ref()).map(Response::new);
        }
        let mut answer = self.answer::<RangeResponse>()?;
        if self.taken {
            answer.get_mut().kvs.push(KeyValue { key: "l/1".into(), ..Default::default() });
        }
        Ok(answer)
    }

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let piece = |range: RangeResponse| Ok(RangeStreamResponse { range_response: Some(range) });
        if let Some(store) = &self.store {
            let error = Status::new(store.stream_error, "no stream");
            if store.stream_error == Code::Unimplemented {
                return Err(error);
            }
            let first = store.range(&RangeRequest { limit: 1, ..request.into_inner() })?;
            return Ok(Response::new(Box::pin(tokio_stream::iter([piece(first), Err(error)]))));
        }
        let keys = |names: &[&'static str]| {
            names.iter().map(|name| KeyValue { key: (*name).into(), ..Default::default() }).collect()
        };
        let header = Some(ResponseHeader { revision: 9, ..Default::default() });
        let mut pieces = [
            piece(RangeResponse { kvs: keys(&["a", "b"]), ..Default::default() }),
            piece(RangeResponse { header, kvs: keys(&["c"]), more: true, count: 5 }),
        ];
        if let Err(broken) = self.answer::<()>() {
            pieces[1] = Err(broken);
        }
        Ok(Response::new(Box::pin(tokio_stream::iter(pieces))))
    }

    async fn put(&self, _: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        self.answer()
    }

    async fn delete_range(
        &self,
        _: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        self.answer()
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        if let Some(txns) = &self.txns {
            let (holding, let_go) = oneshot::channel();
            txns.send((request.into_inner(), holding)).unwrap_or(());
            let_go.await.unwrap_or(());
        }
        let header = Some(ResponseHeader { revision: 5, ..Default::default() });
        Ok(self.answer::<()>()?.map(|()| TxnResponse { header, succeeded: true, ..Default::default() }))
    }

    async fn compact(&self, _: Request<CompactionRequest>) -> Result<Response<CompactionResponse>, Status> {
        self.answer()
    }
}

#[tonic::async_trait]
impl Lease for Fake {
    type LeaseKeepAliveStream = Answers<LeaseKeepAliveResponse>;

    async fn lease_grant(
        &self,
        _: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        self.answer()
    }

    async fn lease_revoke(
        &self,
        _: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        self.answer()
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let renewals = self.renewals.clone();
        let expired = self.expired.clone();
        let renew = move |LeaseKeepAliveRequest { id }| {
            renewals.iter().for_each(|renewals| renewals.send(id).unwrap_or(()));
            let ttl = if expired.load(Ordering::SeqCst) { 0 } else { 60 };
            LeaseKeepAliveResponse { id, ttl, ..Default::default() }
        };
        Ok(Response::new(Box::pin(request.into_inner().take(1).map(move |asked| asked.map(&renew)))))
    }

    async fn lease_time_to_live(
        &self,
        _: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        self.answer()
    }

    async fn lease_leases(
        &self,
        _: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        self.answer()
    }
}

#[tonic::async_trait]
impl Watch for Fake {
    type WatchStream = Answers<WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let revision = i64::from(self.streams.fetch_add(1, Ordering::SeqCst)) + 10;
        let mut requests = request.into_inner();
        let (answers, stream) = mpsc::channel(8);
        let created = self.created.clone();
        tokio::spawn(async move {
            while let Some(Ok(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })) =
                requests.next().await
            {
                created.as_ref().unwrap().send(create.start_revision).unwrap();
                let header = Some(ResponseHeader { revision, ..Default::default() });
                let confirmed = WatchResponse { header, created: true, ..Default::default() };
                let kv = Some(KeyValue { mod_revision: revision, ..Default::default() });
                let events = vec![Event { kv, ..Default::default() }];
                let event = WatchResponse { header, events, ..Default::default() };
                let broken = Status::unavailable("etcdserver: server stopped");
                for answer in [Ok(confirmed), Ok(event), Err(broken)] {
                    answers.send(answer).await.unwrap_or(());
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }
}

async fn serve<S>(service: S) -> SocketAddr
where
    S: Service<http::Request<Incoming>, Response = http::Response<Body>, Error = Infallible>,
    S: Clone + Send + 'static,
    S::Future: Send,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let service = TowerToHyperService::new(service.clone());
            let connection = http2::Builder::new(TokioExecutor::new());
            tokio::spawn(connection.serve_connection(TokioIo::new(socket), service));
        }
    });
    address
}

/// An address that refuses connections. The socket reserves it.
fn nowhere() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

async fn connect(addresses: &[SocketAddr]) -> Client {
    let options = ConnectOptions::new(addresses.iter().map(ToString::to_string));
    Client::connect(options).await.unwrap()
}

#[tokio::test]
async fn the_resolver_of_the_system_finds_the_host_of_an_endpoint() {
    let fake = Fake::default();
    let port = fake.start().await.port();
    // Only the C library reads `127.1` as an address.
    for host in ["localhost", "127.1"] {
        let client = Client::connect(ConnectOptions::new([format!("{host}:{port}")])).await.unwrap();
        client.get("k").await.unwrap();
    }
    assert_eq!(fake.calls(), 2);
}

#[tokio::test]
async fn reads_are_retried_while_the_server_is_unavailable() {
    let fake = Fake::failing(3);
    let client = connect(&[fake.start().await]).await;
    client.get("k").await.unwrap();
    assert_eq!(fake.calls(), 4);
}

/// A fenced cluster answers only the call of a standby.
#[tokio::test]
async fn only_the_call_for_stored_limits_names_a_standby() {
    let (marks, mut seen) = mpsc::unbounded_channel();
    let address = serve(service_fn(move |request: http::Request<Incoming>| {
        marks.send(request.headers().contains_key(api::STANDBY)).unwrap();
        std::future::ready(Ok::<_, Infallible>(Status::unimplemented("no limits").into_http::<Body>()))
    }));
    let client = connect(&[address.await]).await;
    client.stored_limits().await.unwrap_err();
    assert_eq!(seen.recv().await, Some(true));
    client.limits().await.unwrap_err();
    assert_eq!(seen.recv().await, Some(false));
}

#[tokio::test]
async fn writes_are_not_retried() {
    let fake = Fake::failing(1);
    let client = connect(&[fake.start().await]).await;
    let error = client.put("k", "v").await.unwrap_err();
    assert_eq!(error.code(), Some(Code::Unavailable));
    assert!(error.is(api::status::NO_LEADER), "{error}");
    assert_eq!(fake.calls(), 1);
}

#[tokio::test]
async fn writes_succeed_although_one_endpoint_is_unreachable() {
    let fake = Fake::failing(0);
    let (_socket, nowhere) = nowhere();
    let client = connect(&[nowhere, fake.start().await]).await;
    for _ in 0..4 {
        client.put("k", "v").await.unwrap();
    }
    assert_eq!(fake.calls(), 4);
}

#[tokio::test]
async fn endpoints_are_used_in_turn() {
    let fakes = [Fake::failing(0), Fake::failing(0)];
    let client = connect(&[fakes[0].start().await, fakes[1].start().await]).await;
    for _ in 0..6 {
        client.get("k").await.unwrap();
    }
    assert_eq!(fakes.map(|fake| fake.calls()), [3, 3]);
}

#[tokio::test]
async fn an_unreachable_cluster_is_reported_after_the_ready_timeout() {
    let (_socket, nowhere) = nowhere();
    let options = ConnectOptions::new([nowhere.to_string()]).ready_timeout(Duration::from_millis(50));
    let client = Client::connect(options).await.unwrap();
    let error = client.put("k", "v").await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
}

/// Behind the gRPC proxy, whose calls go through the transport, clients got `Unknown` when a member ended. They do
/// not repeat a read then.
#[tokio::test]
async fn calls_through_the_transport_without_an_answer_are_unavailable() {
    let closing = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = closing.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = closing.accept().await {
            // The client has begun to send.
            socket.read_u8().await.unwrap();
        }
    });
    let (_reserved, refusing) = nowhere();
    for (address, is_sent) in [(address, true), (refusing, false)] {
        let mut kv = KvClient::new(connect(&[address]).await.transport());
        let status = kv.range(RangeRequest::default()).await.unwrap_err();
        assert_eq!(status.code(), Code::Unavailable, "{status:?}");
        let error = status.source().and_then(|source| source.downcast_ref::<Error>());
        assert_eq!(matches!(error, Some(Error::Unreachable { .. })), !is_sent, "{status:?}");
    }
}

#[tokio::test]
async fn the_request_timeout_includes_retries() {
    let fake = Fake::failing(u32::MAX);
    let options =
        ConnectOptions::new([fake.start().await.to_string()]).request_timeout(Duration::from_millis(60));
    let error = Client::connect(options).await.unwrap().get("k").await.unwrap_err();
    assert!(matches!(error, Error::DeadlineExceeded), "{error}");
}

#[tokio::test]
async fn a_request_above_the_size_limit_is_not_sent() {
    let fake = Fake::failing(0);
    let options = ConnectOptions::new([fake.start().await.to_string()]).max_send_bytes(100);
    let client = Client::connect(options).await.unwrap();
    let error = client.put("k", vec![0; 100]).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "rpc error: code = ResourceExhausted desc = trying to send message larger than max (105 vs. 100)"
    );
    assert_eq!(fake.calls(), 0);
}

#[tokio::test]
async fn the_chunks_of_a_streamed_read_are_joined() {
    let client = connect(&[Fake::failing(0).start().await]).await;
    let whole = client.get("a").prefix().streamed().await.unwrap();
    let keys: Vec<&[u8]> = whole.kvs.iter().map(|kv| kv.key.as_ref()).collect();
    assert_eq!(keys, [b"a", b"b", b"c"]);
    assert_eq!((whole.header.unwrap().revision, whole.more, whole.count), (9, true, 5));
}

/// The whole read must be retried, not only opening the stream.
#[tokio::test]
async fn a_streamed_read_is_retried_if_its_stream_breaks() {
    let fake = Fake::failing(1);
    let client = connect(&[fake.start().await]).await;
    let whole = client.get("a").prefix().streamed().await.unwrap();
    assert_eq!((whole.kvs.len(), fake.calls()), (3, 2));
}

#[tokio::test]
async fn pages_without_a_budget_keep_their_size() {
    assert_eq!(Store::new(&[(35, 1)]).read(None, None).await.unwrap().0, [10; 4]);
}

/// Regression: pages had a fixed size, and etcd counted all later keys for each.
#[tokio::test]
async fn pages_double_up_to_a_number_of_keys() {
    let (limits, _) = Store::new(&[(4000, 1)]).read(Some(usize::MAX), None).await.unwrap();
    assert_eq!(limits, Vec::from_iter((0..7).map(|page| 10 << page).chain([1000; 3])));
}

#[tokio::test]
async fn the_pages_of_a_huge_range_grow_to_a_part_of_it() {
    let (limits, _) = Store::new(&[(40_000, 0)]).read(Some(usize::MAX), None).await.unwrap();
    assert_eq!(limits.last(), Some(&2500));
}

#[tokio::test]
async fn pages_follow_the_size_of_the_values() {
    let (limits, _) = Store::new(&[(14, 2400), (200, 480)]).read(Some(10_000), None).await.unwrap();
    assert_eq!(limits[..6], [10, 4, 4, 8, 16, 20]);
}

/// Regression: the server had built the whole page, and the client discarded it.
#[tokio::test]
async fn a_grown_page_that_only_exceeds_the_budget_is_read_once() {
    let (limits, largest) = Store::new(&[(700, 1), (100, 10_000)]).read(Some(50_000), None).await.unwrap();
    assert_eq!(limits, Vec::from_iter((0..7).map(|page| 10 << page)));
    assert!(largest > 1_000_000, "{largest}");
}

/// Either the client or the server limits the size of a message.
#[tokio::test]
async fn a_grown_page_that_meets_huge_values_is_read_again_in_small_ones() {
    const LIMIT: usize = 200_000;
    for (receive_limit, send_bytes_max) in [(Some(LIMIT), usize::MAX), (None, LIMIT)] {
        let store = Store { send_bytes_max, ..Store::new(&[(700, 1), (100, 10_000)]) };
        let (limits, largest) = store.read(Some(usize::MAX), receive_limit).await.unwrap();
        assert_eq!(limits[6..8], [640, 10]);
        assert!(largest <= LIMIT, "{largest}");
    }
}

/// Regression: on a slow link, a grown page exceeded the timeout that small ones had met.
#[tokio::test]
async fn a_page_gets_the_time_of_the_small_pages_that_it_replaces() {
    let store = Store::new(&[(70, 1), (80, 2400), (5, 1)]);
    let address = Fake { store: Some(Arc::new(store)), ..Fake::default() }.start().await;
    let client = Client::connect(ConnectOptions::new([address.to_string()])).await.unwrap();
    let mut pages = client.get("k").prefix().pages(10).byte_budget(100_000);
    let mut seconds = Vec::new();
    for _ in 0..5 {
        seconds.push(pages.timeout(Duration::from_secs(5)).as_secs());
        pages.next().await.unwrap().unwrap();
    }
    assert_eq!(seconds, [5, 10, 20, 40, 25]);
}

#[tokio::test]
async fn a_page_of_the_first_size_that_exceeds_a_limit_is_an_error() {
    let store = Store { send_bytes_max: 5000, ..Store::new(&[(100, 1), (1, 10_000)]) };
    assert_eq!(store.read(Some(usize::MAX), None).await.unwrap_err().code(), Some(Code::ResourceExhausted));
}

#[tokio::test]
async fn pages_with_a_budget_continue_a_broken_stream() {
    let store = || Store { stream_error: Code::Unavailable, ..Store::new(&[(50, 1)]) };
    assert_eq!(store().read(Some(usize::MAX), None).await.unwrap().0, [10, 20, 40]);
    assert_eq!(store().read(None, None).await.unwrap_err().code(), Some(Code::Unavailable));
}

#[tokio::test]
async fn a_watch_resumes_after_its_stream_broke_without_lost_or_repeated_events() {
    let (created, mut starts) = mpsc::unbounded_channel();
    let fake = Fake { created: Some(created), ..Fake::default() };
    let client = connect(&[serve(WatchServer::new(fake)).await]).await;

    let mut watch = client.watch("k").await.unwrap();
    assert_eq!(watch.created().revision, 10);
    let mut seen = Vec::new();
    while seen.len() < 3 {
        let response = watch.next().await.unwrap().unwrap();
        seen.extend(response.events.into_iter().map(|event| event.kv.unwrap().mod_revision));
    }
    assert_eq!(seen, [10, 11, 12]);
    // The first watch starts at the current revision, the others after the last event.
    for start in [0, 11, 12] {
        assert_eq!(starts.recv().await, Some(start));
    }
}

/// Without the connect timeout the watch would wait until keepalive pings fail.
#[tokio::test]
async fn a_watch_leaves_an_endpoint_that_never_responds() {
    // The kernel accepts its connections, but no data is read.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (created, _starts) = mpsc::unbounded_channel();
    let fake = Fake { created: Some(created), ..Fake::default() };
    let endpoints = [silent.local_addr().unwrap(), serve(WatchServer::new(fake)).await];
    let options = ConnectOptions::new(endpoints.iter().map(ToString::to_string))
        .connect_timeout(Duration::from_millis(50))
        .keepalive_time(None)
        .ready_timeout(TEST_TIMEOUT);
    let client = Client::connect(options).await.unwrap();
    client.watch("k").await.unwrap();
}

/// The session stays alive, so a lock that is not released would block all others.
#[tokio::test]
async fn an_unlock_is_retried_during_an_election() {
    let fake = Fake::failing(0);
    let client = connect(&[fake.start().await]).await;
    let session = client.session_of(LeaseId::new(7));
    let lock = session.lock("l").await.unwrap();
    let before = fake.calls();
    fake.failures_left.store(2, Ordering::SeqCst);
    lock.unlock().await.unwrap();
    assert_eq!(fake.calls() - before, 3);
}

/// The server creates the key although the client never gets the response.
#[tokio::test]
async fn a_lock_dropped_before_its_first_response_leaves_no_key() {
    let (sender, mut txns) = mpsc::unbounded_channel();
    let fake = Fake { txns: Some(sender), ..Fake::default() };
    let client = connect(&[fake.start().await]).await;
    let session = client.session_of(LeaseId::new(7));
    let (_, answer) = tokio::select! {
        lock = session.lock("l") => panic!("without an answer there is {lock:?}"),
        txn = txns.recv() => txn.unwrap(),
    };
    drop(answer);
    let (removal, _) = txns.recv().await.unwrap();
    let deletion = removal.success.into_iter().next().unwrap().request.unwrap();
    assert!(matches!(deletion, request_op::Request::RequestDeleteRange(range) if range.key == "l/7"));
}

/// A session may be created only to acquire one lock.
#[tokio::test]
async fn a_lock_keeps_its_lease_alive_after_the_session_is_dropped() {
    let (sender, mut renewals) = mpsc::unbounded_channel();
    let fake = Fake { renewals: Some(sender), ..Fake::default() };
    let client = connect(&[fake.start().await]).await;
    let lock = client.session_of(LeaseId::new(7)).lock("l").await.unwrap();
    while renewals.try_recv().is_ok() {}
    // The first renewal may have been sent before the session was dropped.
    for _ in 0..3 {
        let renewed = tokio::time::timeout(TEST_TIMEOUT, renewals.recv()).await;
        assert_eq!(renewed.unwrap(), Some(7));
    }
    drop(lock);
}

/// The wait must end with the session, not when the lock is released.
#[tokio::test]
async fn waiting_for_a_lock_ends_with_the_session() {
    let (created, mut watches) = mpsc::unbounded_channel();
    let fake = Fake { created: Some(created), taken: true, ..Fake::default() };
    let client = connect(&[fake.start().await]).await;
    let session = client.session_of(LeaseId::new(7));
    let end = async {
        watches.recv().await.unwrap();
        fake.expired.store(true, Ordering::SeqCst);
    };
    let (waited, ()) = tokio::join!(tokio::time::timeout(TEST_TIMEOUT, session.lock("l")), end);
    let refused = waited.unwrap().unwrap_err();
    assert!(matches!(refused, Error::LeaseExpired { .. }), "{refused}");
}

/// Regression: calls reported a transport error, and a keeper reported an expired lease.
#[test]
fn a_client_whose_runtime_is_gone_says_so() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (client, session) = runtime().block_on(async {
        let client = connect(&[Fake::default().start().await]).await;
        client.get("k").await.unwrap();
        (client.clone(), client.session_of(LeaseId::new(7)))
    });
    runtime().block_on(async {
        let errors = [
            client.get("k").await.unwrap_err(),
            client.get("k").streamed().await.unwrap_err(),
            client.put("k", "v").await.unwrap_err(),
            client.snapshot().await.unwrap_err(),
            client.watch("k").await.unwrap_err(),
            client.watch("k").direct().await.unwrap_err(),
            client.lease_keep_alive(session.lease()).next().await.unwrap().unwrap_err(),
            session.lock_guard("l").await.unwrap_err(),
            session.lost().await,
        ];
        assert!(errors.iter().all(|error| matches!(error, Error::Closed)), "{errors:?}");
        let status = KvClient::new(client.transport()).range(RangeRequest::default()).await.unwrap_err();
        assert_eq!(status.message(), Error::Closed.to_string());
    });
}
