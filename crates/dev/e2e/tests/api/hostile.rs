//! Invalid, oversized, truncated and slow input: it uses bounded memory, and the member keeps serving.
//! Unusual but valid clients are served.

use api::etcdserverpb as pb;
use bytes::Bytes;
use e2e::random::{Operation, Source};
use e2e::{Member, call_raw, each_target, put};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Code;

use etcd_rs_e2e as e2e;

use crate::raw::{self, DATA, HEADERS, PREFACE, RST_STREAM, frame};

/// The flag on the last frame of a request or response.
const END_STREAM: u8 = 1;
const GOAWAY: u8 = 7;
const PUT: &str = "/etcdserverpb.KV/Put";
const MIB: u64 = 1 << 20;

/// HPACK fields for `:authority` as sent by clients that were given several addresses, a socket or a URL,
/// some in rarely used encodings.
const AUTHORITIES: [&[u8]; 12] = [
    b"\x40\x0a:authority\x1d127.0.0.1:2379,127.0.0.1:2479",
    b"\x41\x1f127.0.0.1:2379%2C127.0.0.1:2479",
    b"\x41\x0b/tmp/socket",
    b"\x41\x0bunix:/tmp/x",
    b"\x41\x1eetcd-endpoints://0xc000/a:2379",
    b"\x01\x03a b",
    b"\x11\x00",
    b"\x41\x00",
    b"\x81",
    // `http://127.0.0.1:2379`, and `#initially=[https://127.0.0.1:2379]`.
    b"\x41\x8f\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x09\x97\x5f",
    b"\x41\x9c\xff\xa3\x54\x64\x98\x74\x51\xea\x0f\xfd\xce\x94\xd6\x8b\x8c\x30\
        \x11\x3a\xb8\x17\x02\xe1\xb8\x26\x5d\x7f\xff\x9f",
    // The name is Huffman-coded, too: `a,b`.
    b"\x40\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f\x03a,b",
];

/// A valid request and its method.
fn valid(source: &mut Source) -> (&'static str, Vec<u8>) {
    match source.operation(20) {
        Operation::Put(request) => ("/etcdserverpb.KV/Put", request.encode_to_vec()),
        Operation::Range(request) => ("/etcdserverpb.KV/Range", request.encode_to_vec()),
        Operation::Delete(request) => ("/etcdserverpb.KV/DeleteRange", request.encode_to_vec()),
        Operation::Txn(request) => ("/etcdserverpb.KV/Txn", request.encode_to_vec()),
        Operation::Compact { behind } => {
            let request = pb::CompactionRequest { revision: behind, physical: false };
            ("/etcdserverpb.KV/Compact", request.encode_to_vec())
        }
        Operation::Grant(request) => ("/etcdserverpb.Lease/LeaseGrant", request.encode_to_vec()),
        Operation::Revoke(request) => ("/etcdserverpb.Lease/LeaseRevoke", request.encode_to_vec()),
        Operation::TimeToLive(request) => ("/etcdserverpb.Lease/LeaseTimeToLive", request.encode_to_vec()),
        Operation::HashKv => {
            ("/etcdserverpb.Maintenance/HashKV", pb::HashKvRequest::default().encode_to_vec())
        }
    }
}

/// Corrupts a message: changes, removes, duplicates or inserts bytes.
fn damage(source: &mut Source, message: &mut Vec<u8>) {
    for _ in 0..=source.below(3) {
        let length = message.len() as u64;
        let byte = source.below(256).to_le_bytes()[0];
        let at = |place: u64| usize::try_from(place).unwrap();
        match source.below(4) {
            0 if length > 0 => message[at(source.below(length))] = byte,
            1 if length > 0 => message.truncate(at(source.below(length))),
            2 if length > 0 => message.extend_from_within(at(source.below(length))..),
            _ => message.insert(at(source.below(length + 1)), byte),
        }
    }
}

/// Checks that the member still serves reads and has its data.
async fn goes_on(member: &Member) {
    assert_eq!(&member.get("canary").await.unwrap().value[..], b"alive");
}

/// The start of a connection up to the headers of the first call.
fn begun(path: &str) -> Vec<u8> {
    [raw::greeting(), raw::call(1, path)].concat()
}

async fn connect(member: &Member) -> TcpStream {
    let address = member.client_url().trim_start_matches("http://");
    TcpStream::connect(address).await.expect("the port is open")
}

/// The frames of a put after its headers.
fn putting(stream: u32, key: &str) -> Vec<u8> {
    let request = put(key, "value").encode_to_vec();
    let message = [&[0, 0, 0, 0, u8::try_from(request.len()).unwrap()], &request[..]].concat();
    frame(DATA, END_STREAM, stream, &message)
}

/// The headers of a put with another `:authority`. Go sends it after the other pseudo-headers, the gRPC C
/// core before them.
fn put_under(authority: &[u8], stream: u32, is_first: bool) -> Vec<u8> {
    let call = raw::call(stream, PUT);
    let before = &call[9..11];
    let behind = &call[11 + "\x01\x09localhost".len()..];
    let (path, others) = behind.split_at(2 + PUT.len());
    let fields = if is_first { [authority, before, path, others] } else { [before, path, authority, others] };
    frame(HEADERS, 4, stream, &fields.concat())
}

/// Waits until a call has a response, and returns its stream ID. The connection must stay open.
async fn answered(socket: &mut TcpStream) -> u32 {
    loop {
        let mut head = [0; 9];
        socket.read_exact(&mut head).await.expect("the connection stays open");
        let [a, b, c, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        socket.read_exact(&mut payload).await.expect("the connection stays open");
        assert_ne!(kind, GOAWAY, "{}", String::from_utf8_lossy(&payload));
        assert!(kind != RST_STREAM || payload != [0, 0, 0, 1], "a protocol error");
        if kind == HEADERS && flags & END_STREAM != 0 {
            return u32::from_be_bytes(stream);
        }
    }
}

/// Sends bytes and waits until the server responds or closes the connection. The response does not matter
/// here.
async fn send(member: &Member, bytes: &[u8]) -> TcpStream {
    let mut socket = connect(member).await;
    // The server may close the connection before everything is sent.
    drop(socket.write_all(bytes).await);
    drop(socket.read(&mut [0; 1024]).await);
    socket
}

each_target! {
    everywhere + proxy;

    /// A corrupt message is rejected, or processed if it happens to be valid.
    async fn corrupt_messages_get_a_response(member) {
        member.put("canary", "alive").await;
        let mut source = Source::new(11);
        for number in 0..2000 {
            let (path, mut message) = valid(&mut source);
            damage(&mut source, &mut message);
            // Undefined sort options crash a real etcd, so they are not sent to it.
            if member.target() == e2e::Target::Real && path.ends_with("Range") {
                continue;
            }
            // The canary key must survive. Only an open-ended delete could reach it, so these messages are
            // kept too short for one.
            if path.ends_with("DeleteRange") || path.ends_with("Txn") {
                message.truncate(message.len().min(3));
            }
            if let Err(status) = call_raw(&member, path, message.clone().into()).await {
                let lost = [Code::Unavailable, Code::Cancelled, Code::DeadlineExceeded];
                assert!(!lost.contains(&status.code()), "message {number} to {path}: {status:?}\n{message:02x?}");
            }
        }
        goes_on(&member).await;
    }

    /// Random bytes are rejected.
    async fn random_bytes_are_rejected(member) {
        member.put("canary", "alive").await;
        for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.KV/Txn", "/etcdserverpb.Lease/LeaseGrant"] {
            for noise in [&[0xff; 40][..], &[0x0a, 0xff, 0xff, 0xff, 0xff, 0x0f], &[0x08], &[0x0a, 5, 1]] {
                let status = call_raw(&member, path, Bytes::copy_from_slice(noise)).await.expect_err("noise");
                assert_eq!(status.code(), Code::Internal, "{path} {noise:02x?}: {status:?}");
            }
        }
        goes_on(&member).await;
    }

    /// Deeply nested transactions are rejected without a stack overflow.
    async fn deeply_nested_transactions_are_rejected(member) {
        member.put("canary", "alive").await;
        let mut txn = pb::TxnRequest::default().encode_to_vec();
        // Each level is a request_txn (field 4) in an operation of `success` (field 2).
        for _ in 0..5000 {
            let mut layer = Vec::with_capacity(txn.len() + 16);
            for field in [0x22, 0x12] {
                layer.clear();
                layer.push(field);
                prost::encoding::encode_varint(txn.len() as u64, &mut layer);
                layer.append(&mut txn);
                std::mem::swap(&mut txn, &mut layer);
            }
        }
        call_raw(&member, "/etcdserverpb.KV/Txn", txn.into()).await.expect_err("5000 layers");
        goes_on(&member).await;
    }

    /// Connections that do not speak HTTP/2 do not affect other clients.
    async fn garbage_on_the_port_does_not_affect_other_clients(member) {
        member.put("canary", "alive").await;
        let mut source = Source::new(12);
        for _ in 0..200 {
            let noise: Vec<u8> = (0..source.below(2000) + 20).map(|_| source.below(256).to_le_bytes()[0]).collect();
            let mut socket = connect(&member).await;
            drop(socket.write_all(if source.below(2) == 0 { b"" } else { PREFACE }).await);
            drop(socket.write_all(&noise).await);
        }
        goes_on(&member).await;
    }

    /// The declared length of a message is not allocated before the data arrives.
    async fn a_declared_length_is_not_allocated(member) {
        member.put("canary", "alive").await;
        let before = member.resident_bytes();
        let begun = begun(PUT);
        let mut open = Vec::new();
        for claimed in [u32::MAX, i32::MAX.unsigned_abs(), 1 << 30, 2 << 20] {
            let claim = [&[0][..], &claimed.to_be_bytes(), b"xyz"].concat();
            for _ in 0..50 {
                open.push(send(&member, &[&begun[..], &frame(DATA, 0, 1, &claim)].concat()).await);
            }
        }
        goes_on(&member).await;
        if let (Some(before), Some(after)) = (before, member.resident_bytes()) {
            assert!(after < before + 150 * MIB, "from {} to {} MiB", before / MIB, after / MIB);
        }
    }

    /// A truncated message fails only its own call.
    async fn a_truncated_message_fails_only_its_call(member) {
        member.put("canary", "alive").await;
        let begun = begun(PUT);
        for cut in [&[][..], &[0], &[0, 0, 0, 0], &[0, 0, 0, 0, 9], &[0, 0, 0, 0, 9, 0x0a, 1, b'x']] {
            send(&member, &[&begun[..], &frame(DATA, END_STREAM, 1, cut)].concat()).await;
        }
        assert_eq!(member.get("x").await, None);
        goes_on(&member).await;
    }

    /// A client that stops in the middle of a request does not block others. This does not test how long the
    /// server waits for it.
    async fn unfinished_requests_do_not_block_other_clients(member) {
        member.put("canary", "alive").await;
        let begun = begun(PUT);
        let mut open = Vec::new();
        for cut in 0..100 {
            let whole = [&begun[..], &frame(DATA, 0, 1, &[0, 0, 0, 0, 9, 0x0a])].concat();
            let mut socket = connect(&member).await;
            socket.write_all(&whole[..whole.len() * cut / 100]).await.expect("nothing wrong was sent yet");
            open.push(socket);
        }
        for number in 0..100 {
            member.put("busy", &number.to_string()).await;
        }
        goes_on(&member).await;
    }
}

// `proxy/isolation.rs` has the paused clients of the proxy.
each_target! {
    everywhere;

    /// A watcher that never reads uses bounded memory and does not slow down writes.
    async fn a_watcher_that_never_reads_uses_bounded_memory(member) {
        member.put("canary", "alive").await;
        let mut stream = pb::WatchCreateRequest { key: "w".into(), ..Default::default() }.encode_to_vec();
        // A create request in its union, with gRPC framing.
        stream = [&[0x0a, u8::try_from(stream.len()).unwrap()], &stream[..]].concat();
        let message = [&[0, 0, 0, 0, u8::try_from(stream.len()).unwrap()], &stream[..]].concat();
        let begun = begun("/etcdserverpb.Watch/Watch");
        let mut silent = Vec::new();
        for _ in 0..20 {
            silent.push(send(&member, &[&begun[..], &frame(DATA, 0, 1, &message)].concat()).await);
        }
        let before = member.resident_bytes();
        let value = "x".repeat(10_000);
        // Without a limit, 20 watchers times 4000 values of 10 kB would need 800 MB. The normal buffers and
        // caches of the member use up to 200 MB.
        for _ in 0..40 {
            futures_util::future::join_all((0..100).map(|_| member.put("w", &value))).await;
        }
        goes_on(&member).await;
        if let (Some(before), Some(after), e2e::Target::Binary) = (before, member.resident_bytes(), member.target()) {
            assert!(after < before + 320 * MIB, "from {} to {} MiB", before / MIB, after / MIB);
        }
    }
}

each_target! {
    everywhere + proxy;

    /// A client that cancels many calls at once lost its connection, and with it all its other calls.
    async fn many_cancelled_calls_do_not_close_the_connection(member) {
        let mut said = raw::greeting();
        for stream in (1..2000).step_by(2) {
            said.extend(raw::call(stream, "/etcdserverpb.Watch/Watch"));
            said.extend(frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]));
        }
        said.extend([raw::call(2001, PUT), putting(2001, "k")].concat());
        let mut socket = connect(&member).await;
        socket.write_all(&said).await.unwrap();
        while answered(&mut socket).await != 2001 {}
    }

    /// Clients send the address that they were given as `:authority`. Later calls refer to it in the HPACK
    /// table.
    async fn any_authority_is_accepted(member) {
        for authority in AUTHORITIES {
            let is_kept = authority[0] & 0xc0 == 0x40;
            for is_first in [true, false] {
                let first = [put_under(authority, 1, is_first), putting(1, "k")].concat();
                let again = if is_kept { b"\xbe" } else { authority };
                let second = [put_under(again, 3, is_first), putting(3, "k")].concat();
                let mut socket = connect(&member).await;
                socket.write_all(&[raw::greeting(), first, second].concat()).await.unwrap();
                answered(&mut socket).await;
                answered(&mut socket).await;
            }
        }
        let puts = i64::try_from(4 * AUTHORITIES.len()).unwrap();
        assert_eq!(member.get("k").await.unwrap().version, puts);
    }

    /// The gRPC C core, which C++, Python, Ruby and PHP use, sends all addresses that it was given.
    async fn a_grpc_c_core_client_may_have_several_addresses(member) {
        let script = "\
import grpc, sys
status = '/etcdserverpb.Maintenance/Status'
for target in sys.argv[1:]:
    for _ in range(3):
        with grpc.insecure_channel(target) as channel:
            for _ in range(3):
                assert channel.unary_unary(status)(b'', timeout=60)
";
        let address = member.client_url().trim_start_matches("http://");
        let list = format!("ipv4:{address},{address}");
        let python = tokio::process::Command::new("/usr/bin/python3").args(["-c", script, address, &list]).output();
        let said = python.await.expect("scripts/prepare has installed python3-grpcio");
        assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
    }
}

// The proxy waits for the message before it asks a member about the method.
each_target! {
    everywhere;

    /// A client may send the message of a call before it receives the rejection. After enough of these, the
    /// server closed the connection.
    async fn messages_after_a_rejection_do_not_close_the_connection(member) {
        let mut socket = connect(&member).await;
        socket.write_all(&raw::greeting()).await.unwrap();
        let streams: Vec<u32> = (1..4000).step_by(2).collect();
        for some in streams.chunks(100) {
            let calls = some.iter().flat_map(|stream| raw::call(*stream, "/etcdserverpb.KV/Invented"));
            socket.write_all(&calls.collect::<Vec<u8>>()).await.unwrap();
            for _ in some {
                answered(&mut socket).await;
            }
        }
        let late: Vec<u8> = streams.iter().flat_map(|stream| putting(*stream, "late")).collect();
        socket.write_all(&[late, raw::call(4001, PUT), putting(4001, "k")].concat()).await.unwrap();
        assert_eq!(answered(&mut socket).await, 4001);
    }
}

/// A correct put in raw frames succeeds, so the tests above fail for the right reason.
#[test]
fn a_valid_request_in_raw_frames_succeeds() {
    e2e::run(e2e::Target::Real, async |member: Member| {
        let _socket = send(&member, &[begun(PUT), putting(1, "by")].concat()).await;
        e2e::eventually("the put", async || member.get("by").await).await;
    });
}
