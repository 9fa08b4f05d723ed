//! The rows of the interfaces over HTTP/1.1: JSON, WebSocket, the v2 API, metrics and health.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use flate2::read::GzDecoder;
use futures_util::{TryStreamExt, stream};
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, HOST};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tungstenite::WebSocket;
use tungstenite::protocol::{Role, WebSocketConfig};

use super::data::Data;
use super::grpc::{grant, put};
use super::row::{Cost, Row, on, row};
use super::session::{Session, contains, occurrences};
use crate::data_set::ALL;
use crate::messages::{prefix_end, value};

/// Each key in JSON has this field.
const KEY: &str = "\"mod_revision\"";
/// Each node of the v2 API has this field.
const NODE: &str = "\"modifiedIndex\"";
const V2_DIRECTORIES: u64 = 5;
const V2_VALUE: &str = "value=0123456789abcdefghijklmnopqrstuvwxyz0123456789abcdefghijklmnopqrstuvwxyz";
const READ_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn rows() -> Vec<Row> {
    let mut rows = vec![
        on(Data::Few, "json", json()),
        on(Data::Few, "websocket", websocket()),
        on(Data::Few, "http", monitoring()),
        on(Data::V2, "v2", v2()),
    ];
    for data in [Data::Small, Data::Large] {
        let list = row("list", 1, async |s, _| {
            post(s, "kv/range", format!("{{{}}}", range(ALL)), KEY, s.set.keys).await
        });
        let replay = row("watch.replay", 1, async |s, _| {
            let mut socket = Socket::open(s, "watch")?;
            socket.ask(replay(s), KEY, s.set.keys)
        });
        rows.extend([on(data, "json", [list]), on(data, "websocket", [replay])]);
    }
    rows.into_iter().flatten().collect()
}

fn json() -> Vec<Row> {
    let key = |s: &Session<'_>, n| format!(r#"{{"key":"{}"}}"#, base64(s.key(n)));
    let pair = |n| format!(r#"{{"key":"{}","value":"{}"}}"#, base64(format!("/json/{n}")), base64(value(n)));
    let object = format!(r#"{{"key":"{}","value":"{}"}}"#, base64("/json/object"), base64([7; 100_000]));
    vec![
        row("get", 500, async move |s, n| post(s, "kv/range", key(s, n), KEY, 1).await),
        row("put", 200, async move |s, n| post(s, "kv/put", pair(n), "\"revision\"", 1).await),
        row("put.100k", 50, async move |s, _| post(s, "kv/put", object.clone(), "\"revision\"", 1).await),
        row("txn", 200, async move |s, n| {
            let put = pair(n);
            let get = key(s, n);
            let body = format!(r#"{{"success":[{{"request_put":{put}}},{{"request_range":{get}}}]}}"#);
            post(s, "kv/txn", body, KEY, 1).await
        }),
        row("lease.grant", 200, async |s, _| post(s, "lease/grant", r#"{"TTL":3600}"#, "\"ID\"", 1).await),
        row("lease.keep-alive", 200, async |s, _| post(s, "lease/keepalive", lease(s), "\"TTL\"", 1).await)
            .after(async |s, _| grant(s, 1).await),
        row("status", 500, async |s, _| post(s, "maintenance/status", "{}", "\"leader\"", 1).await),
        row("watch.replay", 10, async |s, _| {
            let mut body = send(s, "POST", "/v3/watch", replay(s).into(), false).await?;
            let mut seen = Vec::new();
            while !seen.ends_with(b"\n") || occurrences(&seen, KEY) < s.set.keys {
                let frame = body.frame().await.context("the watch has ended")??;
                seen.extend_from_slice(&frame.into_data().unwrap_or_default());
            }
            Ok(())
        }),
    ]
}

fn websocket() -> [Row; 3] {
    [
        row("get", 150, async |s, n| {
            Socket::open(s, "kv/range")?.ask(format!(r#"{{"key":"{}"}}"#, base64(s.key(n))), KEY, 1)
        })
        // etcd 3.7 does not answer a unary call on a WebSocket.
        .ours_only(),
        row("lease.keep-alive", 10, async |s, _| {
            let mut socket = Socket::open(s, "lease/keepalive")?;
            (0..200).try_for_each(|_| socket.ask(lease(s), "\"TTL\"", 1))
        })
        .after(async |s, _| grant(s, 1).await),
        row("watch", 4, async |s, _| {
            let mut socket = Socket::open(s, "watch")?;
            socket.ask(format!(r#"{{"create_request":{{{}}}}}"#, range("/socket/")), "\"created\"", 1)?;
            for number in 0..50 {
                put(s, "/socket/key".into(), value(number)).await?;
                socket.expect(KEY, 1)?;
            }
            Ok(())
        }),
    ]
}

fn monitoring() -> [Row; 7] {
    let metrics = |gzip| {
        async move |s: &Session<'_>, _| {
            let text = read(s, send(s, "GET", "/metrics", Bytes::new(), gzip).await?).await?;
            contains(&text, "\netcd_server_has_leader 1", 1)
        }
    };
    [
        row("metrics", 50, metrics(false)),
        row("metrics.gzip", 50, metrics(true)),
        row("metrics.gzip.bytes", 1, metrics(true)).cost(Cost::Received),
        row("health", 500, async |s, _| get(s, "/health", "\"true\"", 1).await),
        row("livez", 500, async |s, _| get(s, "/livez", "ok", 1).await),
        row("readyz", 500, async |s, _| get(s, "/readyz", "ok", 1).await),
        row("version", 500, async |s, _| get(s, "/version", "etcdserver", 1).await),
    ]
}

fn v2() -> Vec<Row> {
    let set = async |s: &Session<'_>, n| change(s, "PUT", &format!("/v2/keys/set/{n}"), "set").await;
    let append = async |s: &Session<'_>, _| change(s, "POST", "/v2/keys/queue", "create").await;
    vec![
        row("get", 1000, async |s, n| get(s, &v2_key(s, n), NODE, 1).await),
        row("get.quorum", 200, async |s, n| get(s, &(v2_key(s, n) + "?quorum=true"), NODE, 1).await),
        row("list.directories", 150, async |s, _| get(s, "/v2/keys/tree", NODE, V2_DIRECTORIES).await),
        row("list.keys", 30, async |s, _| get(s, "/v2/keys/tree/0", NODE, s.set.keys / V2_DIRECTORIES).await),
        row("list.recursive", 10, async |s, _| {
            get(s, "/v2/keys/tree?recursive=true&sorted=true", NODE, s.set.keys).await
        }),
        row("set", 200, set),
        row("set.concurrent", 1000, set).concurrent(),
        row("set.ttl", 200, async |s, n| {
            change(s, "PUT", &format!("/v2/keys/ttl/{n}?ttl=3600"), "set").await
        }),
        row("compare-and-swap", 200, async |s, n| {
            change(
                s,
                "PUT",
                &format!("{}?prev{}", v2_key(s, n), V2_VALUE.replacen('v', "V", 1)),
                "compareAndSwap",
            )
            .await
        }),
        row("create-and-delete", 150, async |s, _| {
            change(s, "PUT", "/v2/keys/created?prevExist=false", "create").await?;
            change(s, "DELETE", "/v2/keys/created", "delete").await
        }),
        row("append", 200, append),
        row("append.concurrent", 500, append).concurrent(),
        row("watch", 150, async |s, _| {
            // The response's header confirms the watch.
            let watch = send(s, "GET", "/v2/keys/watched?wait=true", Bytes::new(), false).await?;
            change(s, "PUT", "/v2/keys/watched", "set").await?;
            contains(&read(s, watch).await?, NODE, 1)
        }),
        row("members", 500, async |s, _| get(s, "/v2/members", "peerURLs", 1).await),
    ]
}

/// Sets the keys of the v2 API.
pub(super) async fn fill_v2(session: &Session<'_>) -> Result<()> {
    let set = async |number| change(session, "PUT", &v2_key(session, number), "set").await;
    stream::iter((0..session.set.keys).map(Ok)).try_for_each_concurrent(16, set).await
}

fn v2_key(session: &Session<'_>, number: u64) -> String {
    format!("/v2/keys/tree/{}/key-{}", number % V2_DIRECTORIES, number % session.set.keys)
}

fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// The fields that select the keys with a prefix.
fn range(prefix: &str) -> String {
    format!(r#""key":"{}","range_end":"{}""#, base64(prefix), base64(prefix_end(prefix)))
}

fn lease(session: &Session<'_>) -> String {
    format!(r#"{{"ID":"{}"}}"#, session.lease(0))
}

/// The request that watches the second version of each key.
fn replay(session: &Session<'_>) -> String {
    let revision = session.loaded.old_revision + 1;
    format!(r#"{{"create_request":{{{},"start_revision":{revision}}}}}"#, range(ALL))
}

/// Sends a request on an idle or a new connection, and fails unless the status means success.
async fn send(
    session: &Session<'_>,
    method: &str,
    path: &str,
    body: Bytes,
    accepts_gzip: bool,
) -> Result<http::Response<Incoming>> {
    let idle = session.idle.borrow_mut().extract_if(.., |sender| sender.is_ready()).next();
    let mut sender = match idle {
        Some(sender) => sender,
        None => {
            let socket = tokio::net::TcpStream::connect(session.address).await?;
            socket.set_nodelay(true)?;
            let (sender, connection) = http1::handshake(TokioIo::new(socket)).await?;
            tokio::spawn(connection);
            sender
        }
    };
    let kind =
        if path.starts_with("/v2/") { "application/x-www-form-urlencoded" } else { "application/json" };
    let request = http::Request::builder()
        .method(method)
        .uri(path)
        .header(HOST, session.address.to_string())
        .header(CONTENT_TYPE, kind)
        .header(ACCEPT_ENCODING, if accepts_gzip { "gzip" } else { "identity" });
    let response = sender.send_request(request.body(Full::new(body))?).await?;
    session.idle.borrow_mut().push(sender);
    ensure!(response.status().is_success(), "{method} {path}: {}", response.status());
    Ok(response)
}

/// The whole body of a response, decompressed.
async fn read(session: &Session<'_>, response: http::Response<Incoming>) -> Result<Bytes> {
    let is_gzip = response.headers().get(CONTENT_ENCODING).is_some_and(|encoding| encoding == "gzip");
    let body = response.collect().await?.to_bytes();
    session.received.update(|received| received + body.len() as u64);
    if !is_gzip {
        return Ok(body);
    }
    let mut plain = Vec::new();
    GzDecoder::new(&body[..]).read_to_end(&mut plain)?;
    Ok(plain.into())
}

async fn get(session: &Session<'_>, path: &str, text: &str, times: u64) -> Result<()> {
    contains(&read(session, send(session, "GET", path, Bytes::new(), false).await?).await?, text, times)
}

/// Calls the JSON API.
async fn post(
    session: &Session<'_>,
    path: &str,
    body: impl Into<Bytes>,
    text: &str,
    times: u64,
) -> Result<()> {
    let response = send(session, "POST", &format!("/v3/{path}"), body.into(), false).await?;
    contains(&read(session, response).await?, text, times)
}

/// Changes a key of the v2 API, and checks the action that the response names.
async fn change(session: &Session<'_>, method: &str, path: &str, action: &str) -> Result<()> {
    let body = if method == "DELETE" { "" } else { V2_VALUE };
    let response = send(session, method, path, body.into(), false).await?;
    contains(&read(session, response).await?, &format!(r#""action":"{action}""#), 1)
}

/// A WebSocket of the JSON API. It blocks the harness, which has nothing else to do meanwhile.
struct Socket(WebSocket<TcpStream>);

impl Socket {
    fn open(session: &Session<'_>, path: &str) -> Result<Self> {
        let address = session.address;
        let mut head = Vec::new();
        let mut stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        let request = format!(
            "GET /v3/{path} HTTP/1.1\r\nHost: {address}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {}\r\n\r\n",
            base64([0; 16])
        );
        stream.write_all(request.as_bytes())?;
        // The server sends no message before the first request.
        while !head.ends_with(b"\r\n\r\n") {
            let mut piece = [0; 512];
            let length = stream.read(&mut piece)?;
            ensure!(length > 0, "the server closed the connection");
            head.extend_from_slice(&piece[..length]);
        }
        contains(&head, "HTTP/1.1 101", 1)?;
        let config = WebSocketConfig::default().max_message_size(None).max_frame_size(None);
        Ok(Self(WebSocket::from_raw_socket(stream, Role::Client, Some(config))))
    }

    fn ask(&mut self, request: String, text: &str, times: u64) -> Result<()> {
        self.0.send(request.into())?;
        self.expect(text, times)
    }

    /// Reads messages until a text has occurred this often.
    fn expect(&mut self, text: &str, times: u64) -> Result<()> {
        let mut found = 0;
        while found < times {
            found += occurrences(&self.0.read()?.into_data(), text);
        }
        Ok(())
    }
}
