//! One client of the gRPC proxy cannot stall the others.

use std::collections::BTreeSet;

use api::etcdserverpb as pb;
use api::etcdserverpb::WatchCreateRequest as Create;
use api::etcdserverpb::watch_request::RequestUnion;
use api::v3lockpb::LockRequest;
use e2e::{
    CONDITION_TIMEOUT, Http, Member, Proxied, Settings, Target, Watcher, eventually, get, prefix_end, range,
};
use prost::Message;

use etcd_rs_e2e as e2e;

use super::{behind_proxy, keep_alive, on, values};
use crate::raw::{ACK, Connection, DATA, HEADERS, SETTINGS};

const END_STREAM: u8 = 1;
const WINDOW_UPDATE: u8 = 8;
const LEASE: i64 = 7;

/// A proxy whose member allows 10 calls on a connection. Their receive windows exceed that of the connection.
async fn start(flags: &[&str]) -> Proxied {
    let settings = Settings { flags: &["--max-concurrent-streams=10"], ..Settings::default() };
    let member = Member::start_with(Target::Binary, settings).await;
    member.grant(LEASE, 10_000).await;
    behind_proxy(member, flags).await
}

async fn connect(proxy: &Proxied) -> Connection {
    Connection::open(proxy.url().trim_start_matches("http://").parse().unwrap()).await
}

fn framed(message: &impl Message) -> Vec<u8> {
    let message = message.encode_to_vec();
    [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat()
}

/// Makes more calls than the member allows on a connection. The client takes nothing beyond its first window.
async fn paused(proxy: &Proxied, path: &str, request: &[u8]) -> Connection {
    let mut client = connect(proxy).await;
    for stream in (1..24).step_by(2) {
        client.begin_call(stream, path).await;
        client.send(DATA, END_STREAM, stream, request).await;
    }
    client
}

/// Checks every kind of call of another client.
async fn serves(proxy: &Proxied) {
    let calls = async {
        let (mut watcher, _) = Watcher::open(proxy, on("small")).await;
        proxy.put("small", "1").await;
        assert_eq!(values(&watcher.events(1).await), ["small=1"]);
        for serializable in [false, true] {
            assert_eq!(proxy.range(pb::RangeRequest { serializable, ..get("big/0") }).await.count, 1);
        }
        assert_eq!(keep_alive(proxy, &[LEASE]).await, [(LEASE, 10_000)]);
    };
    tokio::time::timeout(CONDITION_TIMEOUT, calls).await.expect("the other client is served");
}

async fn metric(proxy: &Proxied, name: &str) -> String {
    let metrics = Http::send(proxy, "GET", "/metrics", &[], "").await.body().await;
    metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap().to_owned()
}

/// Regression: the unread responses of one client filled the receive window of the only connection to the member.
#[test]
fn a_paused_client_stalls_no_other() {
    e2e::run_alone(async {
        for flags in [&[][..], &["--namespace=app/"]] {
            let proxy = start(flags).await;
            for key in 0..3 {
                proxy.put(&format!("big/{key}"), &"x".repeat(1_000_000)).await;
            }
            let all = range("big/", "big0");
            let history = Create { start_revision: 1, range_end: prefix_end("big/"), ..on("big/") };
            let history = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(history)) };
            for (path, request) in [
                ("/etcdserverpb.KV/RangeStream", framed(&all)),
                ("/etcdserverpb.KV/Range", framed(&all)),
                ("/etcdserverpb.KV/Range", framed(&pb::RangeRequest { serializable: true, ..all.clone() })),
                ("/etcdserverpb.Watch/Watch", framed(&history)),
            ] {
                let mut client = paused(&proxy, path, &request).await;
                let mut window = 65_535;
                while window > 0 {
                    let frame = client.next().await.expect("the connection stays open");
                    window -= if frame.kind == DATA { frame.payload.len() } else { 0 };
                }
                serves(&proxy).await;
            }
        }
    });
}

/// Regression: calls that wait took all concurrent streams of the only connection to the member.
#[test]
fn calls_that_wait_stall_no_other_client() {
    e2e::run_alone(async {
        let proxy = start(&[]).await;
        proxy.put("big/0", "").await;
        proxy.grant(1, 10_000).await;
        proxy.locks().lock(LockRequest { name: "lock".into(), lease: 1 }).await.unwrap();
        let request = framed(&LockRequest { name: "lock".into(), lease: LEASE });
        let _waiting = paused(&proxy, "/v3lockpb.Lock/Lock", &request).await;
        eventually("a call that waits", async || proxy.get("lock/7").await).await;
        serves(&proxy).await;
    });
}

/// Regression: each distinct watch was a stream of its own, and other calls hung at the member's limit.
#[test]
fn distinct_watches_share_one_stream_to_a_member() {
    e2e::run_alone(async {
        let proxy = start(&[]).await;
        proxy.put("big/0", "").await;
        let mut watchers = Vec::new();
        for client in 0..20 {
            let (mut watcher, _) = Watcher::open(&proxy, on(&format!("{client}/0"))).await;
            for key in 1..5 {
                watcher.create(on(&format!("{client}/{key}"))).await;
            }
            watchers.push(watcher);
        }
        serves(&proxy).await;
        let streams = async || metric(&proxy, "etcd_debugging_mvcc_watch_stream_total").await;
        eventually("one stream", async || (streams().await == "1").then_some(())).await;
        for (client, watcher) in (0..).zip(&mut watchers) {
            let key = format!("{client}/{}", client % 5);
            proxy.put(&key, "1").await;
            let response = watcher.next().await;
            assert_eq!((response.watch_id, values(&response.events)), (client % 5, vec![format!("{key}=1")]));
        }
    });
}

/// A member answers no progress request on a stream with such watches.
#[test]
fn future_and_compacted_watches_of_others_do_not_block_progress() {
    e2e::run_alone(async {
        let proxy = start(&[]).await;
        for value in ["1", "2", "3"] {
            proxy.put("a", value).await;
        }
        proxy.compact(4).await;
        let (mut watcher, _) = Watcher::open(&proxy, on("b")).await;
        let (_future, _) = Watcher::open(&proxy, Create { start_revision: 1000, ..on("c") }).await;
        let (mut compacted, _) = Watcher::open(&proxy, Create { start_revision: 2, ..on("a") }).await;
        assert_eq!(compacted.next().await.compact_revision, 4);
        watcher.progress().await;
        let progress = watcher.next().await;
        assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 4));
    });
}

/// Regression: the proxy read 64 renewals at a time, and h2 closed the connection for the frames that waited.
#[test]
fn a_client_may_send_30_000_renewals_at_once() {
    const COUNT: i64 = 30_000;
    e2e::run_alone(async {
        let proxy = start(&[]).await;
        let mut client = connect(&proxy).await;
        while client.next().await.unwrap().kind != SETTINGS {}
        client.send(SETTINGS, ACK, 0, &[]).await;
        client.begin_call(1, "/etcdserverpb.Lease/LeaseKeepAlive").await;
        for stream in [0, 1] {
            client.send(WINDOW_UPDATE, 0, stream, &(1_u32 << 30).to_be_bytes()).await;
        }
        for id in 1..=COUNT {
            let flags = if id == COUNT { END_STREAM } else { 0 };
            client.send(DATA, flags, 1, &framed(&pb::LeaseKeepAliveRequest { id })).await;
        }
        let mut data = Vec::new();
        loop {
            let frame = client.next().await.expect("the connection stays open");
            match frame.kind {
                DATA => data.extend(frame.payload),
                HEADERS if frame.flags & END_STREAM != 0 => break,
                _ => {}
            }
        }
        let mut rest = &data[..];
        let mut alive = BTreeSet::new();
        for id in 1..=COUNT {
            let message;
            (message, rest) = rest[5..].split_at(rest[4].into());
            let response = pb::LeaseKeepAliveResponse::decode(message).unwrap();
            assert_eq!(response.id, id);
            alive.extend((response.ttl > 0).then_some(id));
        }
        assert_eq!(alive, BTreeSet::from([LEASE]));
    });
}
