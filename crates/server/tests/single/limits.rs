//! Limits on requests. Each is tested at its exact value and one above, with etcd's error.

use std::io::Write as _;
use std::time::Duration;

use api::etcdserverpb as pb;
use api::status;
use api::v3lockpb::{LockRequest, LockResponse};
use bytes::{BufMut as _, BytesMut};
use etcd_rs_server::{Config, Server};
use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message as _;

use crate::common::{self, Client, Status, config, raw};

/// Longer than any step here takes.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

async fn with(edit: impl FnOnce(&mut Config)) -> (tempfile::TempDir, Server, Client) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut config = config(dir.path());
    edit(&mut config);
    let server = Server::start(config).await.expect("the member starts");
    let client = Client::connect(&server).await;
    (dir, server, client)
}

async fn put(client: &Client, bytes: usize) -> Result<pb::PutResponse, Status> {
    let request = pb::PutRequest { key: "k".into(), value: vec![0; bytes].into(), ..Default::default() };
    client.call("/etcdserverpb.KV/Put", &request).await
}

/// An upper bound for the fields that a request has in the log in addition to its value.
const OVERHEAD: usize = 64;

#[tokio::test(flavor = "multi_thread")]
async fn requests_above_max_request_bytes_are_rejected() {
    const LIMIT: usize = 10_000;
    let (_dir, server, client) = with(|config| config.max_request_bytes = LIMIT).await;
    let mut largest = LIMIT - OVERHEAD;
    while put(&client, largest + 1).await.is_ok() {
        largest += 1;
        assert!(largest < LIMIT, "the limit applies to the whole request");
    }
    put(&client, largest).await.expect("the largest allowed request");
    for bytes in [largest + 1, largest + 2, LIMIT, 2 * LIMIT] {
        let refusal = put(&client, bytes).await.unwrap_err();
        assert!(refusal.is(status::REQUEST_TOO_LARGE), "{bytes}: {refusal:?}");
    }
    // The limit of the transport for a message is 512 KiB higher.
    let message_max = LIMIT + 512 * 1024;
    for (bytes, code, text) in [
        (message_max, 3, "etcdserver: request is too large".to_owned()),
        (
            message_max + 1,
            8,
            format!("grpc: received message larger than max ({} vs. {message_max})", message_max + 1),
        ),
    ] {
        let mut message = BytesMut::from(&[10, 1, b'k', 18][..]);
        prost::encoding::encode_varint((bytes - 7) as u64, &mut message);
        message.put_bytes(0, bytes - message.len());
        let (refusal, _) = client.raw("/etcdserverpb.KV/Put", common::frame(&message)).await;
        assert_eq!((refusal.code, refusal.text), (Some(code), text));
    }
    server.shutdown().await.unwrap();
}

/// Puts a value in a gzip-compressed message that is declared as `encoding`. Returns the status, and the
/// encodings that the server accepts.
async fn put_compressed(client: &Client, bytes: usize, encoding: &'static str) -> (Status, Option<String>) {
    let put = pb::PutRequest { key: "k".into(), value: vec![0; bytes].into(), ..Default::default() };
    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    gzip.write_all(&put.encode_to_vec()).expect("a vector takes it");
    let mut frame = BytesMut::from(&common::frame(&gzip.finish().expect("a vector takes it"))[..]);
    frame[0] = 1;
    let mut request = common::post("/etcdserverpb.KV/Put");
    request.headers_mut().insert("grpc-encoding", http::HeaderValue::from_static(encoding));
    let (response, mut send) = client.open(request).await;
    // The server may respond before it has read the whole request.
    drop(send.send_data(frame.freeze(), true));
    let response = response.await.expect("a response");
    let accepted = response.headers().get("grpc-accept-encoding");
    let accepted = accepted.map(|value| value.to_str().expect("printable").to_owned());
    (common::finish(response).await.0, accepted)
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_requests_are_limited_by_their_decompressed_size() {
    let (_dir, server, client) = with(|_| {}).await;
    assert_eq!(put_compressed(&client, 1_500_000, "gzip").await.0.code, Some(0));
    let (refusal, _) = put_compressed(&client, 1_600_000, "gzip").await;
    assert!(refusal.is(status::REQUEST_TOO_LARGE), "{refusal:?}");
    let bomb = "grpc: received message after decompression larger than max 2097152";
    let identity = "grpc: compressed flag set with identity or empty encoding";
    let snappy = "grpc: Decompressor is not installed for grpc-encoding \"snappy\"";
    for (bytes, encoding, code, text, accepted) in [
        (10_000_000, "gzip", 8, bomb, None),
        (1, "identity", 13, identity, None),
        (1, "snappy", 12, snappy, Some("gzip")),
    ] {
        let (refusal, accepts) = put_compressed(&client, bytes, encoding).await;
        assert_eq!((refusal.code, refusal.text.as_str(), accepts.as_deref()), (Some(code), text, accepted));
    }
    server.shutdown().await.unwrap();
}

/// Headers may hold long tokens. hyper's default limit is 16 KiB.
#[tokio::test(flavor = "multi_thread")]
async fn long_headers_are_accepted() {
    let (_dir, server, client) = with(|_| {}).await;
    let mut request = common::post("/etcdserverpb.KV/Range");
    request.headers_mut().insert("x-long", "a".repeat(50_000).parse().expect("printable"));
    let (response, mut send) = client.open(request).await;
    drop(send.send_data(common::frame(&[10, 1, b'k']), true));
    let (status, _) = common::finish(response.await.expect("a response")).await;
    assert_eq!((status.http, status.code), (200, Some(0)));
    server.shutdown().await.unwrap();
}

fn get() -> pb::RequestOp {
    let request = pb::RangeRequest { key: "k".into(), ..Default::default() };
    pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(request)) }
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_above_max_txn_ops_are_rejected() {
    let (_dir, server, client) = with(|config| config.max_txn_ops = 5).await;
    let compares = |count| vec![pb::Compare { key: "k".into(), ..Default::default() }; count];
    let lists: [fn(usize) -> pb::TxnRequest; 2] = [
        |count| pb::TxnRequest { success: vec![get(); count], ..Default::default() },
        |count| pb::TxnRequest { failure: vec![get(); count], ..Default::default() },
    ];
    let compared = |count| pb::TxnRequest { compare: compares(count), ..Default::default() };
    for (allowed, beyond) in lists.iter().map(|list| (list(5), list(6))).chain([(compared(5), compared(6))]) {
        let path = "/etcdserverpb.KV/Txn";
        client.call::<pb::TxnResponse>(path, &allowed).await.expect("the largest allowed transaction");
        let refusal = client.call::<pb::TxnResponse>(path, &beyond).await.unwrap_err();
        assert!(refusal.is(status::TOO_MANY_OPS), "{refusal:?}");
    }
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_above_max_concurrent_streams_are_rejected() {
    let (_dir, server, _client) = with(|config| config.max_concurrent_streams = 3).await;
    let mut client = raw::Connection::open(server.client_addresses()[0]).await;
    let mut told = None;
    while told.is_none() {
        let frame = client.next().await.expect("the connection is up");
        assert_eq!(frame.kind, raw::SETTINGS, "settings come first");
        let settings = frame.payload.chunks_exact(6).map(|one| (one[1], one[5]));
        // Setting 3 is MAX_CONCURRENT_STREAMS.
        told = settings.into_iter().find(|(name, _)| *name == 3).map(|(_, value)| value);
    }
    assert_eq!(told, Some(3), "the settings announce the limit");
    client.send(raw::SETTINGS, raw::ACK, 0, &[]).await;
    for stream in [1, 3, 5, 7] {
        client.begin_call(stream, "/etcdserverpb.Watch/Watch").await;
    }
    let refused = async {
        loop {
            let frame = client.next().await.expect("the connection stays");
            if frame.kind == raw::RST_STREAM {
                break frame;
            }
        }
    };
    let refused = refused.await;
    assert_eq!((refused.stream, &refused.payload[..]), (7, &[0, 0, 0, 7][..]), "REFUSED_STREAM");
    // A finished call makes room for another.
    client.send(raw::RST_STREAM, 0, 1, &[0, 0, 0, 8]).await;
    client.begin_call(9, "/etcdserverpb.KV/Invented").await;
    let answered = async {
        loop {
            let frame = client.next().await.expect("the connection stays");
            if frame.stream == 9 {
                break frame.kind;
            }
        }
    };
    assert_eq!(answered.await, raw::HEADERS);
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_version_header_may_be_any_text_but_not_binary() {
    let (_dir, server, client) = with(|_| {}).await;
    let ask = async |version: &[u8]| {
        let mut request = common::post("/etcdserverpb.KV/Range");
        let version = http::HeaderValue::from_bytes(version).expect("HTTP takes such bytes");
        request.headers_mut().insert("client-api-version", version);
        let (response, mut send) = client.open(request).await;
        // The server may respond before it has read the whole request.
        drop(send.send_data(common::frame(&[10, 1, b'k']), true));
        common::finish(response.await.expect("a response")).await.0
    };
    assert_eq!(ask("3.7-\u{e4}".as_bytes()).await.code, Some(0));
    let refusal = ask(b"3.7-\xe4").await;
    assert!(refusal.is(status::INVALID_CLIENT_API_VERSION), "{refusal:?}");
    server.shutdown().await.unwrap();
}

/// A request with this `grpc-timeout`.
fn with_timeout(timeout: &str, path: &str) -> http::Request<()> {
    let mut request = common::post(path);
    request.headers_mut().insert("grpc-timeout", timeout.parse().expect("printable"));
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_ends_at_its_deadline() {
    let (_dir, server, client) = with(|_| {}).await;
    let path = "/v3lockpb.Lock/Lock";
    let lock = LockRequest { name: "l".into(), lease: 0 };
    client.call::<LockResponse>(path, &lock).await.expect("the lock is free");
    let mut waiting = client.stream_of(with_timeout("50m", path), &lock).await;
    let ended = waiting.next::<LockResponse>().await.unwrap_err();
    assert!(ended.is(status::CONTEXT_DEADLINE_EXCEEDED), "{ended:?}");
    let keys =
        pb::RangeRequest { key: "l/".into(), range_end: "l0".into(), count_only: true, ..Default::default() };
    let left = async {
        while client.call::<pb::RangeResponse>("/etcdserverpb.KV/Range", &keys).await.unwrap().count > 1 {}
    };
    tokio::time::timeout(TEST_TIMEOUT, left).await.expect("the timed-out call leaves the queue");

    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let create =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let mut watch = client.stream_of(with_timeout("300m", "/etcdserverpb.Watch/Watch"), &create).await;
    let ended = loop {
        if let Err(ended) = watch.next::<pb::WatchResponse>().await {
            break ended;
        }
    };
    assert!(ended.is(status::CONTEXT_DEADLINE_EXCEEDED), "{ended:?}");
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_and_expired_timeouts_are_rejected_before_the_request() {
    let (_dir, server, client) = with(|_| {}).await;
    let malformed = r#"malformed grpc-timeout: transport: timeout unit is not recognized: "5x""#;
    for (timeout, http, code, text) in
        [("99999999H", 200, 0, ""), ("0S", 200, 4, "context deadline exceeded"), ("5x", 400, 13, malformed)]
    {
        let (response, mut send) = client.open(with_timeout(timeout, "/etcdserverpb.KV/Range")).await;
        // The server may respond before it has read the whole request.
        drop(send.send_data(common::frame(&[10, 1, b'k']), true));
        let (status, _) = common::finish(response.await.expect("a response")).await;
        assert_eq!(status, Status { http, code: Some(code), text: text.to_owned() }, "{timeout}");
    }
    server.shutdown().await.unwrap();
}
