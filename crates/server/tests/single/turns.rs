//! A client that reads nothing does not delay the others.

use api::etcdserverpb as pb;
use api::etcdserverpb::request_op::Request;
use api::status;
use etcd_rs_server::{Config, Server};
use futures_util::future::join_all;
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::common::{self, Client, config};

const MIB: usize = 1024 * 1024;
const RANGE: &str = "/etcdserverpb.KV/Range";

async fn put(client: &Client, key: String, bytes: usize) {
    let value = vec![7; bytes].into();
    let request = pb::PutRequest { key: key.into(), value, prev_kv: true, ..Default::default() };
    client.call::<pb::PutResponse>("/etcdserverpb.KV/Put", &request).await.expect("a put");
}

/// Sends a plain HTTP request. `line` has its method and its path.
async fn send(server: &Server, line: &str, body: &str) -> TcpStream {
    let mut socket = TcpStream::connect(server.client_addresses()[0]).await.expect("the server listens");
    let form = "content-type: application/x-www-form-urlencoded";
    let request = format!("{line} HTTP/1.0\r\n{form}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    socket.write_all(request.as_bytes()).await.expect("the server reads the request");
    socket
}

/// Returns the size of a successful response with JSON.
async fn receive(mut socket: TcpStream) -> usize {
    let mut response = String::new();
    socket.read_to_string(&mut response).await.expect("text");
    assert!(response.starts_with("HTTP/1.0 20") && response.trim_end().ends_with('}'), "{response:.300}");
    response.len()
}

/// Returns the size of the response of the JSON gateway for one key, given in base64.
async fn json_get(server: &Server, key: &str) -> usize {
    receive(send(server, "POST /v3/kv/range", &format!(r#"{{"key":"{key}"}}"#)).await).await
}

/// Regression: the reads of a v2 request were not counted until it had reserved memory for its response.
#[tokio::test(flavor = "multi_thread")]
async fn a_v2_request_with_a_small_response_waits_for_the_memory_of_its_reads() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { answer_bytes_max: Some(MIB), enable_v2: true, ..config(dir.path()) };
    let server = Server::start(config).await.unwrap();
    // A listing reads a hidden node, and leaves it out.
    receive(send(&server, "PUT /v2/keys/d/_hidden", &format!("value={}", "x".repeat(200_000))).await).await;
    let paused = Client::connect(&server).await;
    put(&paused, "k".into(), MIB).await;
    let (response, mut request) = paused.open(common::post(RANGE)).await;
    let get = pb::RangeRequest { key: "k".into(), ..Default::default() };
    request.send_data(common::frame(&get.encode_to_vec()), true).unwrap();
    let unread = response.await.unwrap();
    let listing = tokio::spawn(receive(send(&server, "GET /v2/keys/d", "").await));
    for _ in 0..20 {
        receive(send(&server, "PUT /v2/keys/small", "value=1").await).await;
    }
    assert!(!listing.is_finished());
    assert_eq!(common::finish(unread).await.0.code, Some(0));
    assert!(listing.await.unwrap() < 1000);
    server.shutdown().await.unwrap();
}

/// Regression: an update of 40 kB waited until all paused readers were cut off.
#[tokio::test(flavor = "multi_thread")]
async fn others_are_served_without_cutting_off_a_paused_reader() {
    let dir = tempfile::tempdir().unwrap();
    // Large responses get 9 MiB.
    let server =
        Server::start(Config { answer_bytes_max: Some(12 * MIB), ..config(dir.path()) }).await.unwrap();
    let paused = Client::connect(&server).await;
    let other = Client::connect(&server).await;
    let list = pb::RangeRequest { key: "0".into(), range_end: ":".into(), ..Default::default() };
    // A list in this order is created whole. It takes more than half of the memory for large responses, and then
    // exceeds it.
    let list = pb::RangeRequest { sort_target: pb::range_request::SortTarget::Value.into(), ..list };
    for keys in [0..5, 5..10] {
        for key in keys.clone() {
            put(&other, key.to_string(), MIB).await;
        }
        let (response, mut send) = paused.open(common::post(RANGE)).await;
        send.send_data(common::frame(&list.encode_to_vec()), true).unwrap();
        let response = response.await.unwrap();
        for _ in 0..2 {
            put(&other, "obj".into(), 40_000).await;
        }
        assert!(json_get(&server, "b2Jq").await > 40_000);
        if keys.start == 0 {
            let get = pb::RangeRequest { key: "0".into(), ..Default::default() };
            other.call::<pb::RangeResponse>(RANGE, &get).await.unwrap();
            assert!(json_get(&server, "MA==").await > MIB);
        }
        let (status, body) = common::finish(response).await;
        assert_eq!((status.code, body.len() / MIB), (Some(0), keys.end));
    }
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_that_share_large_events_get_them_whole_and_in_order() {
    const SIZES: [usize; 5] = [10, 70_000, MIB, 10, 200_000];
    let dir = tempfile::tempdir().unwrap();
    let server = common::start(dir.path()).await;
    let writer = Client::connect(&server).await;
    let mut watchers = Vec::new();
    // One more watcher starts before each put. Each reads the earlier events from the history.
    for (watch_id, bytes) in (1..).zip(SIZES) {
        let create =
            pb::WatchCreateRequest { key: "k".into(), start_revision: 1, watch_id, ..Default::default() };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let client = Client::connect(&server).await;
        let stream = client.stream("/etcdserverpb.Watch/Watch", &pb::WatchRequest { request_union }).await;
        watchers.push((watch_id, client, stream));
        put(&writer, "k".into(), bytes).await;
    }
    for (watch_id, _client, mut stream) in watchers {
        let mut values = Vec::new();
        while values.len() < SIZES.len() {
            let response: pb::WatchResponse = stream.next().await.unwrap();
            assert_eq!(response.watch_id, watch_id);
            values.extend(response.events.into_iter().map(|event| event.kv.unwrap().value));
        }
        assert!(values == SIZES.map(|bytes| vec![7; bytes]));
    }
    server.shutdown().await.unwrap();
}

/// Regression: an export reserved its whole size, and any range at an old revision an eighth of all memory.
#[tokio::test(flavor = "multi_thread")]
async fn paused_exports_delay_no_page_and_outlast_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    // Large responses get 10.5 MiB, which three lists nearly fill.
    let server =
        Server::start(Config { answer_bytes_max: Some(14 * MIB), ..config(dir.path()) }).await.unwrap();
    let other = Client::connect(&server).await;
    put(&other, "small".into(), 1).await;
    for key in 0..12 {
        put(&other, format!("k{key}"), MIB).await;
    }
    let export = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let page = pb::RangeRequest { limit: 3, ..export.clone() };
    let mut paused = Vec::new();
    for _ in 0..3 {
        assert_eq!(other.call::<pb::RangeResponse>(RANGE, &page).await.unwrap().kvs.len(), 3);
        let client = Client::connect(&server).await;
        let (response, mut send) = client.open(common::post(RANGE)).await;
        send.send_data(common::frame(&export.encode_to_vec()), true).unwrap();
        paused.push((response.await.unwrap(), client));
    }
    let old = pb::RangeRequest { key: "s".into(), range_end: "t".into(), revision: 2, ..Default::default() };
    assert_eq!(other.call::<pb::RangeResponse>(RANGE, &old).await.unwrap().count, 1);
    let success = vec![pb::RequestOp { request: Some(Request::RequestRange(old)) }];
    let txn = pb::TxnRequest { success, ..Default::default() };
    other.call::<pb::TxnResponse>("/etcdserverpb.KV/Txn", &txn).await.unwrap();

    let delete = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let deleted: pb::DeleteRangeResponse = other.call("/etcdserverpb.KV/DeleteRange", &delete).await.unwrap();
    let compaction = pb::CompactionRequest { revision: deleted.header.unwrap().revision, physical: true };
    other.call::<pb::CompactionResponse>("/etcdserverpb.KV/Compact", &compaction).await.unwrap();
    for (response, _client) in paused {
        let (status, body) = common::finish(response).await;
        assert_eq!(status.code, Some(0), "no export was cut off");
        let kvs = pb::RangeResponse::decode(&body[5..]).unwrap().kvs;
        assert!(kvs.len() == 12 && kvs.iter().all(|kv| kv.value == vec![7; MIB]));
    }
    server.shutdown().await.unwrap();
}

/// Leaves the response to a request unread until the member aborts it, and returns its status. The key `k` has this size.
#[cfg(test)]
async fn aborted(method: &str, request: Vec<u8>, value_bytes: usize) -> common::Status {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(Config { answer_bytes_max: Some(MIB), ..config(dir.path()) }).await.unwrap();
    let paused = Client::connect(&server).await;
    let other = Client::connect(&server).await;
    put(&other, "k".into(), value_bytes).await;
    put(&other, "other".into(), MIB).await;
    let (response, mut send) = paused.open(common::post(&format!("/etcdserverpb.KV/{method}"))).await;
    send.send_data(common::frame(&request), true).unwrap();
    let unread = response.await.unwrap();
    let get = pb::RangeRequest { key: "other".into(), ..Default::default() };
    other.call::<pb::RangeResponse>(RANGE, &get).await.unwrap();
    let (status, _) = common::finish(unread).await;
    server.shutdown().await.unwrap();
    status
}

/// Regression: the write had run, but failed with `too many requests`, which says that nothing has happened.
#[tokio::test(flavor = "multi_thread")]
async fn an_aborted_response_leaves_the_outcome_of_a_write_unknown() {
    let get = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let put = pb::PutRequest { key: "k".into(), prev_kv: true, ..Default::default() };
    let delete = pb::DeleteRangeRequest { key: "k".into(), prev_kv: true, ..Default::default() };
    let txn = |request| {
        let success = vec![pb::RequestOp { request: Some(request) }];
        pb::TxnRequest { success, ..Default::default() }.encode_to_vec()
    };
    let calls = [
        ("Put", put.encode_to_vec(), MIB, status::TIMEOUT),
        ("Txn", txn(Request::RequestPut(put)), MIB, status::TIMEOUT),
        // Only the second of these responses is encoded while it is sent.
        ("DeleteRange", delete.encode_to_vec(), MIB - 1000, status::TIMEOUT),
        ("DeleteRange", delete.encode_to_vec(), MIB + 1000, status::TIMEOUT),
        ("Range", get.encode_to_vec(), MIB, status::REQUEST_TOO_MANY_REQUESTS),
        ("Txn", txn(Request::RequestRange(get)), MIB, status::REQUEST_TOO_MANY_REQUESTS),
    ];
    join_all(calls.map(|(method, request, value_bytes, expected)| async move {
        let status = aborted(method, request, value_bytes).await;
        assert!(status.is(expected), "{method}, {value_bytes} bytes: {status:?}");
    }))
    .await;
}
