//! The JSON gateway over a WebSocket.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use api::etcdserverpb as pb;
use e2e::{CONDITION_TIMEOUT, Member, Session, Settings, Target, eventually, get, run, run_alone};
use serde_json::{Value, json};
use tungstenite::protocol::Role;
use tungstenite::protocol::frame::Frame;
use tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tungstenite::{Message, WebSocket};

use etcd_rs_e2e as e2e;

const WATCH: &str = r#"{"create_request":{"key":"YQ=="}}"#;

pub(crate) struct JsonSocket {
    socket: WebSocket<TcpStream>,
    /// The head of the response to the handshake.
    head: String,
}

impl JsonSocket {
    /// Sends the handshake of RFC 6455, with more lines of headers.
    pub(crate) fn open(member: &Member, path: &str, headers: &str) -> Self {
        let address = member.client_url().trim_start_matches("http://");
        let mut stream = TcpStream::connect(address).unwrap();
        let mut head = String::new();
        stream.set_read_timeout(Some(CONDITION_TIMEOUT)).unwrap();
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{headers}\r\n"
        );
        stream.write_all(request.as_bytes()).unwrap();
        while !head.ends_with("\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            head.push(byte[0].into());
        }
        Self { socket: WebSocket::from_raw_socket(stream, Role::Client, None), head }
    }

    pub(crate) fn ask(&mut self, request: impl Into<Message>) -> Value {
        self.socket.send(request.into()).unwrap();
        self.read()
    }

    pub(crate) fn read(&mut self) -> Value {
        match self.socket.read().unwrap() {
            Message::Text(text) if !text.ends_with('\n') => serde_json::from_str(&text).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn is_closed_with(&mut self, code: CloseCode) -> bool {
        matches!(self.socket.read(), Ok(Message::Close(Some(frame))) if frame.code == code)
    }
}

async fn streams(member: Member) {
    let mut watch = JsonSocket::open(&member, "/v3/watch", "");
    assert!(watch.head.contains(": s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"), "{}", watch.head);
    let fragment = |text: &'static str, kind, is_final| {
        Message::Frame(Frame::message(text, OpCode::Data(kind), is_final))
    };
    watch.socket.send(fragment(&WATCH[..5], Data::Text, false)).unwrap();
    watch.socket.send(Message::Ping("ping".into())).unwrap();
    assert_eq!(watch.socket.read().unwrap(), Message::Pong("ping".into()));
    assert_eq!(watch.ask(fragment(&WATCH[5..], Data::Continue, true))["result"]["created"], true);
    member.put("a", &"v".repeat(300_000)).await;
    assert_eq!(watch.read()["result"]["events"][0]["kv"]["value"], "dnZ2".repeat(100_000));
    assert_eq!(watch.ask(&br#"{"cancel_request":{}}"#[..])["result"]["canceled"], true);
    watch.socket.close(None).unwrap();
    assert!(watch.socket.read().unwrap().is_close());

    member.lease().lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();
    let mut renewals = JsonSocket::open(&member, "/v3beta/lease/keepalive", "");
    for _ in 0..2 {
        assert_eq!(renewals.ask(r#"{"ID":7}"#)["result"]["TTL"], "600");
    }
    // No mask, a reserved bit, a reserved opcode, a fragment without a beginning, and a long ping.
    for frame in [&b"\x81\0"[..], b"\xc1\x80mask", b"\x83\x80mask", b"\x80\x80mask", b"\x89\xfe\x01\0mask"] {
        let mut watch = JsonSocket::open(&member, "/v3/watch", "");
        watch.socket.get_mut().write_all(frame).unwrap();
        assert!(watch.is_closed_with(CloseCode::Protocol), "{frame:?}");
    }

    Session::anonymous(&member).enable("secret").await;
    let token = member.authenticate("root", "secret").await.unwrap();
    let is_real = member.target() == Target::Real;
    for (headers, is_root) in [
        (String::new(), false),
        (format!("Sec-WebSocket-Protocol: Bearer, {token}\r\nOrigin: {}\r\n", member.client_url()), true),
        (format!("Sec-WebSocket-Protocol: Bearer,{token}\r\n"), true),
        (format!("Cookie: a=b; token={token}\r\n"), true),
        (format!("Authorization: {token}\r\n"), !is_real),
    ] {
        let mut watch = JsonSocket::open(&member, "/v3/watch", &headers);
        assert_eq!(watch.head.contains("Protocol: Bearer\r\n"), headers.contains("Bearer"));
        let response = &watch.ask(WATCH)["result"];
        assert!(
            response["created"] == true && response["canceled"].is_null() == is_root,
            "{headers}{response}"
        );
    }
}

#[test]
fn watches_renewals_and_tokens_work() {
    run(Target::Binary, streams);
}

#[test]
fn watches_renewals_and_tokens_work_with_a_real_etcd() {
    if Target::Real.is_since("3.7", "WebSockets") {
        run(Target::Real, streams);
    }
}

#[test]
fn a_unary_call_has_one_response_and_the_limit_of_the_gateway() {
    run(Target::Binary, async |member: Member| {
        let call = |path, request: Value| {
            let mut socket = JsonSocket::open(&member, path, "");
            let response = socket.ask(request.to_string());
            assert!(socket.is_closed_with(CloseCode::Normal));
            response
        };
        let value = "dnZ2".repeat(400_000);
        assert_eq!(call("/v3/kv/put", json!({"key": "YQ==", "value": value}))["header"]["revision"], "2");
        assert_eq!(call("/v3/kv/range", json!({"key": "YQ=="}))["kvs"][0]["value"], value);
        assert_eq!(call("/v3/kv/put", json!("no object"))["code"], 3);
        // A frame of a terabyte is refused as soon as it passes the limit.
        let mut endless = JsonSocket::open(&member, "/v3/kv/put", "");
        let frame = [&b"\x81\xff\0\0\x01\0\0\0\0\0\0\0\0\0{"[..], &b" ".repeat(4 << 20)].concat();
        endless.socket.get_mut().write_all(&frame).unwrap();
        assert_eq!(endless.read()["code"], 8);
    });
}

#[test]
fn a_call_ends_with_its_client_and_with_the_member() {
    run(Target::Binary, async |mut member: Member| {
        member.put("a/holder", "").await;
        member.lease().lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();
        let mut lock = JsonSocket::open(&member, "/v3/lock/lock", "");
        for _ in 0..5 {
            lock.socket.send(r#"{"name":"YQ==","lease":7}"#.into()).unwrap();
        }
        let waiters = async || member.kv().range(get("a/7")).await.unwrap().into_inner().count;
        eventually("a waiter", async || (waiters().await == 1).then_some(())).await;
        drop(lock);
        eventually("no waiter", async || (waiters().await == 0).then_some(())).await;
        let [mut watch, _silent] =
            ["/v3/watch", "/v3/kv/put"].map(|path| JsonSocket::open(&member, path, ""));
        watch.ask(WATCH);
        member.stop("TERM").await;
        watch.socket.get_mut().read_to_end(&mut Vec::new()).unwrap();
    });
}

#[test]
fn cors_decides_which_pages_get_a_websocket() {
    run_alone(async {
        let settings =
            Settings { flags: &["--cors=http://app.example:81,https://app.example"], ..Settings::default() };
        let member = Member::start_with(Target::Binary, settings).await;
        for (headers, status) in [
            ("", 101),
            (&format!("Origin: {}\r\n", member.client_url()), 101),
            ("Origin: http://app.example:81\r\n", 101),
            ("Origin: https://app.example\r\n", 101),
            ("Origin: http://app.example\r\n", 403),
            ("Origin: null\r\nConnection: close\r\n", 403),
        ] {
            let head = JsonSocket::open(&member, "/v3/watch", headers).head;
            assert!(head.starts_with(&format!("HTTP/1.1 {status}")), "{headers}{head}");
        }
    });
}
