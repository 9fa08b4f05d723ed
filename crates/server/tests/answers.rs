//! The memory that large responses use. This is a test program of its own, because it measures the memory of
//! its process.

#![cfg(target_os = "linux")]

mod common;

use std::time::Duration;

use api::etcdserverpb as pb;
use api::v3electionpb::{CampaignRequest, CampaignResponse};
use bytes::Bytes;
use common::{Client, config, frame, post};
use etcd_rs_server::{Config, Server};
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const MIB: usize = 1024 * 1024;
/// The size of a response with all keys.
const LIST_BYTES: usize = 8 * MIB;
const CLIENTS: usize = 40;
/// How long a client reads slowly at most. The member may abort a slow response once a request has waited 20 s.
const SLOW_MAX: Duration = Duration::from_secs(5);

/// The peak resident memory of this process, in bytes.
fn memory_peak() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux has this file");
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).expect("it contains the peak");
    let kilobytes: usize =
        line.split_whitespace().nth(1).and_then(|number| number.parse().ok()).expect("a number");
    kilobytes * 1024
}

fn list() -> Bytes {
    let request = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    frame(&request.encode_to_vec())
}

/// Reads the next chunk of a body and returns its length.
async fn read(body: &mut h2::RecvStream) -> Option<usize> {
    let data = body.data().await?.expect("the response continues");
    drop(body.flow_control().release_capacity(data.len()));
    Some(data.len())
}

/// etcd #12342, #8483: a hundred clients that list all keys at the same time exhaust the server's memory and
/// crash it.
#[tokio::test(flavor = "multi_thread")]
async fn many_concurrent_full_lists_complete_in_bounded_memory() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(Config { answer_bytes_max: Some(32 * MIB), ..config(dir.path()) })
        .await
        .expect("a member");
    let writer = Client::connect(&server).await;
    for n in 0..LIST_BYTES / MIB {
        let put =
            pb::PutRequest { key: format!("k{n}").into(), value: vec![7; MIB].into(), ..Default::default() };
        writer.call::<pb::PutResponse>("/etcdserverpb.KV/Put", &put).await.expect("a put");
    }
    let before = memory_peak();

    let mut lists = Vec::new();
    let begun = tokio::time::Instant::now();
    for _ in 0..CLIENTS {
        let client = Client::connect(&server).await;
        let (response, mut send) = client.open(post("/etcdserverpb.KV/Range")).await;
        send.send_data(list(), true).expect("the request is sent");
        lists.push((client, response));
    }
    // All requests are sent. One client reads slowly while the others read.
    let slow = lists.remove(0);
    let others = futures_util::future::join_all(lists.into_iter().map(|(client, response)| async move {
        let mut body = response.await.expect("a response").into_body();
        let mut received = 0;
        while let Some(bytes) = read(&mut body).await {
            received += bytes;
        }
        drop(client);
        received
    }));
    let others = tokio::spawn(async { assert!(others.await.iter().all(|received| *received > LIST_BYTES)) });
    let (_slow_client, response) = slow;
    let mut body = response.await.expect("a response").into_body();
    let mut interval = tokio::time::interval(Duration::from_millis(50));
    let mut received = 0;
    while let Some(bytes) = read(&mut body).await {
        received += bytes;
        if !others.is_finished() && begun.elapsed() < SLOW_MAX {
            interval.tick().await;
        }
    }
    let trailers = body.trailers().await.expect("the response ends").expect("a status");
    assert!(received > LIST_BYTES && trailers["grpc-status"] == "0", "{received} bytes, {trailers:?}");
    others.await.expect("each reads the whole response");
    let grown = memory_peak() - before;
    assert!(grown < CLIENTS * LIST_BYTES / 2, "{} MiB more", grown / MIB);
    server.shutdown().await.unwrap();
}

/// The number of open watch streams.
async fn watch_streams(server: &Server) -> usize {
    let mut socket = TcpStream::connect(server.client_addresses()[0]).await.expect("the server listens");
    let request = "GET /metrics HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    socket.write_all(request.as_bytes()).await.expect("the server reads the request");
    let mut metrics = String::new();
    socket.read_to_string(&mut metrics).await.expect("text");
    let streams =
        metrics.lines().find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watch_stream_total "));
    streams.and_then(|number| number.parse().ok()).expect("the metric exists")
}

/// A waiting candidate kept the response with the key and value of the candidate before it, and so a share of
/// the memory for large responses. A few candidates with large values blocked all other reads until the
/// leader resigned.
#[tokio::test(flavor = "multi_thread")]
async fn waiting_candidates_hold_no_response_memory() {
    const WAITING: usize = 8;
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(Config { answer_bytes_max: Some(4 * MIB), ..config(dir.path()) })
        .await
        .expect("a member");
    let client = Client::connect(&server).await;
    let campaign = CampaignRequest { name: "e".into(), lease: 0, value: vec![7; MIB].into() };
    client.call::<CampaignResponse>("/v3electionpb.Election/Campaign", &campaign).await.expect("a leader");
    let mut candidates = Vec::new();
    for _ in 0..WAITING {
        let candidate = Client::connect(&server).await;
        let (response, mut send) = candidate.open(post("/v3electionpb.Election/Campaign")).await;
        send.send_data(frame(&campaign.encode_to_vec()), true).expect("the request is sent");
        candidates.push((candidate, response));
    }
    let mut interval = tokio::time::interval(Duration::from_millis(10));
    let all_wait = async {
        while watch_streams(&server).await < WAITING {
            interval.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), all_wait)
        .await
        .expect("each candidate watches its predecessor");
    let (status, body) = client.raw("/etcdserverpb.KV/Range", list()).await;
    assert_eq!(status.code, Some(0));
    assert!(body.len() > (1 + WAITING) * MIB);
    drop((client, candidates));
    server.shutdown().await.unwrap();
}
