//! The key exchange on the wire: clients, members and the proxy agree on X25519MLKEM768 in one hello.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex, Weak};
use std::thread;

use e2e::{Target, eventually, free_port};
use tempfile::TempDir;

use etcd_rs_e2e as e2e;

use super::certificates::Certificates;
use super::server::{Server, ours, theirs};
use crate::program;

/// What a server answers to the first hello of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Answer {
    Group(u16),
    RetryRequest,
}

const X25519: Answer = Answer::Group(0x001d);
const X25519_MLKEM768: Answer = Answer::Group(0x11ec);

impl Answer {
    /// Reads the body of a record with a `ServerHello` (RFC 8446, section 4.1.3).
    fn parse(hello: &[u8]) -> Self {
        const RETRY_RANDOM_START: [u8; 8] = [0xcf, 0x21, 0xad, 0x74, 0xe5, 0x9a, 0x61, 0x11];
        const KEY_SHARE: u16 = 51;
        let number = |at: usize| u16::from_be_bytes([hello[at], hello[at + 1]]);
        if hello[6..].starts_with(&RETRY_RANDOM_START) {
            return Self::RetryRequest;
        }
        // The session id follows the random. Then come the suite, the compression and the length of the extensions.
        let mut extension = 39 + usize::from(hello[38]) + 5;
        while number(extension) != KEY_SHARE {
            extension += 4 + usize::from(number(extension + 2));
        }
        Self::Group(number(extension + 4))
    }
}

type Answers = Mutex<BTreeSet<Answer>>;

/// Relays connections to a port, and records the server's first answer on each.
struct Tap {
    address: String,
    answers: Arc<Answers>,
}

impl Tap {
    fn before(port: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let answers = Arc::default();
        let recorded: Weak<Answers> = Arc::downgrade(&answers);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Some(answers) = recorded.upgrade() else { return };
                let answers = Arc::downgrade(&answers);
                thread::spawn(move || drop(relay(client, port, &answers)));
            }
        });
        Self { address, answers }
    }

    /// The distinct answers so far.
    fn answers(&self) -> Vec<Answer> {
        self.answers.lock().unwrap().iter().copied().collect()
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        // The listener's thread ends at the first connection after the answers are gone.
        self.answers = Arc::default();
        drop(TcpStream::connect(&self.address));
    }
}

fn relay(mut client: TcpStream, port: u16, answers: &Weak<Answers>) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    let mut from_client = client.try_clone()?;
    let mut to_server = server.try_clone()?;
    thread::spawn(move || {
        drop(io::copy(&mut from_client, &mut to_server));
        drop(to_server.shutdown(Shutdown::Write));
    });
    let mut header = [0; 5];
    server.read_exact(&mut header)?;
    let mut hello = vec![0; u16::from_be_bytes([header[3], header[4]]).into()];
    server.read_exact(&mut hello)?;
    if let Some(answers) = answers.upgrade() {
        answers.lock().unwrap().insert(Answer::parse(&hello));
    }
    client.write_all(&[&header[..], &hello].concat())?;
    drop(io::copy(&mut server, &mut client));
    client.shutdown(Shutdown::Both)
}

#[tokio::test]
async fn both_command_lines_use_ml_kem_with_both_servers() {
    let certificates = Certificates::make();
    for target in [Target::Binary, Target::Real] {
        let server = Server::start(target, &certificates.client_side()).await;
        for program in [ours(), theirs()] {
            let tap = Tap::before(server.port);
            let output = server.ask_at(&program, &tap.address, &certificates.known(), "put greeting hello");
            assert!(output.status.success(), "{output:?}");
            assert_eq!(tap.answers(), [X25519_MLKEM768], "{target:?}, {}", program.display());
        }
    }
}

#[tokio::test]
async fn a_client_without_ml_kem_needs_no_second_hello() {
    let certificates = Certificates::make();
    let server = Server::start(Target::Binary, &certificates.client_side()).await;
    let tap = Tap::before(server.port);
    let mut flags = certificates.shown("etcd");
    flags.extend(["-groups", "X25519:P-256:P-384"].map(str::to_owned));
    assert!(certificates.ask(&tap.address, "/version", &flags).contains("200 OK"));
    assert_eq!(tap.answers(), [X25519]);
}

#[tokio::test]
async fn members_use_ml_kem_with_each_other() {
    let certificates = Certificates::make();
    let members = ["a", "b"].map(|name| {
        let port = free_port();
        (name, port, Tap::before(port))
    });
    let cluster =
        members.each_ref().map(|(name, _, tap)| format!("{name}=https://{}", tap.address)).join(",");
    let mut servers = members.each_ref().map(|(name, port, tap)| {
        let mut flags = [certificates.client_side(), certificates.peer_side()].concat();
        flags.push(format!("--listen-peer-urls=https://127.0.0.1:{port}"));
        Server::begin(program(Target::Binary), name, &format!("https://{}", tap.address), &cluster, &flags)
    });
    for server in &mut servers {
        server.serves().await;
    }
    for (name, _, tap) in &members {
        eventually("a handshake", async || tap.answers().pop()).await;
        assert_eq!(tap.answers(), [X25519_MLKEM768], "{name}");
    }
}

#[tokio::test]
async fn the_proxy_uses_ml_kem_on_both_sides() {
    let certificates = Certificates::make();
    let own = [
        format!("--cert-file={}", certificates.path("etcd.crt")),
        format!("--key-file={}", certificates.path("etcd.key")),
    ];
    let member = Server::start(Target::Binary, &own).await;
    let behind = Tap::before(member.port);
    let port = free_port();
    let mut command = program(Target::Binary);
    command.args(["grpc-proxy", "start"]).args(&own).args(certificates.trusting());
    command.arg(format!("--endpoints=https://{}", behind.address));
    command.arg(format!("--listen-addr=127.0.0.1:{port}"));
    let proxy = Server::run(command, TempDir::with_prefix("etcd-e2e-").unwrap(), port, "https://");
    eventually("an open port", async || TcpStream::connect(proxy.endpoint()).ok()).await;

    let front = Tap::before(port);
    let output = proxy.ask_at(&theirs(), &front.address, &certificates.trusting(), "put greeting hello");
    assert!(output.status.success(), "{output:?}\n{}", proxy.log());
    assert_eq!([front.answers(), behind.answers()], [[X25519_MLKEM768]; 2]);
}

/// With that source of entropy, the first handshake would delay each command by about 40 ms.
#[test]
fn the_binary_does_not_measure_cpu_jitter() {
    let has = |text| Command::new("grep").args(["-qF", text]).arg(ours()).status().unwrap().success();
    assert!(has("aws-lc"));
    assert!(!has("jitter_entropy.c") && !has("jent_read_entropy"), "set AWS_LC_SYS_NO_JITTER_ENTROPY=1");
}
