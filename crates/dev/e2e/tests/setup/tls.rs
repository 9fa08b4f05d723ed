//! TLS for members and clients, with certificates from `contrib/make-certs`.

mod certificates;
mod clients;
mod console;
mod go_rules;
mod key_exchange;
mod login;
mod peers;
mod recipe;
mod server;

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use client::{Client, ConnectOptions};
use e2e::{CONDITION_TIMEOUT, Target, eventually, free_port};
use tempfile::TempDir;

use etcd_rs_e2e as e2e;

use self::certificates::Certificates;
use self::server::{Server, ours, theirs};
use crate::program;

#[tokio::test]
async fn both_command_lines_work_with_both_servers() {
    let certificates = Certificates::make();
    for target in [Target::Binary, Target::Real] {
        let server = Server::start(target, &certificates.client_side()).await;
        for program in [ours(), theirs()] {
            let flags = certificates.known();
            assert_eq!(server.says(&program, &flags, "put greeting hello"), "OK\n");
            assert_eq!(server.says(&program, &flags, "get greeting"), "greeting\nhello\n");
            let status = server.says(&program, &flags, "endpoint status --cluster");
            assert!(status.starts_with(&format!("https://{}, ", server.endpoint())), "{status}");
            let url = format!("https://{}", server.endpoint());
            let output = server.ask_at(&program, &url, &flags, "get greeting");
            assert_eq!(String::from_utf8_lossy(&output.stdout), "greeting\nhello\n");
        }
    }
}

/// The common name of a client certificate authenticates a user without a password. A token takes precedence.
#[tokio::test]
async fn a_client_certificate_authenticates_its_user() {
    let certificates = Certificates::make();
    let ann = certificates.named("ann");
    let root = certificates.named("root");
    let stranger = certificates.named("eve");
    for target in [Target::Binary, Target::Real] {
        let server = Server::start(target, &certificates.client_side()).await;
        for line in [
            "role add writer",
            "role grant-permission writer readwrite a b",
            "user add ann:unused",
            "user grant-role ann writer",
            "user add root:secret",
            "role add root",
            "user grant-role root root",
            "auth enable",
        ] {
            server.says(&ours(), &ann, line);
        }
        for program in [ours(), theirs()] {
            assert_eq!(server.says(&program, &ann, "put a 1"), "OK\n");
            assert_eq!(server.says(&program, &ann, "get a"), "a\n1\n");
            server.fails(&program, &ann, "put z 1");
            server.fails(&program, &ann, "user list");
            server.fails(&program, &stranger, "get a");
            assert_eq!(server.says(&program, &root, "user list"), "ann\nroot\n");
            assert_eq!(server.says(&program, &ann, "--user=root:secret put z 1"), "OK\n");
        }
    }
}

#[tokio::test]
async fn clients_without_a_trusted_certificate_are_rejected() {
    let certificates = Certificates::make();
    let strangers = Certificates::make();
    let server = Server::start(Target::Binary, &certificates.client_side()).await;
    let mut foreign = certificates.trusting();
    foreign.extend(strangers.known().into_iter().skip(1));
    for program in [ours(), theirs()] {
        server.fails(&program, &certificates.trusting(), "get greeting");
        server.fails(&program, &foreign, "get greeting");
        // A client that trusts another CA rejects the server.
        server.fails(&program, &strangers.known(), "get greeting");
    }
    for reason in ["tls: client didn't provide a certificate", "tls: failed to verify certificate: x509:"] {
        eventually(reason, async || (!server.lines(reason).is_empty()).then_some(())).await;
    }
    assert_eq!(server.says(&ours(), &certificates.known(), "put still here"), "OK\n");
}

/// With TLS 1.3 a client learns only after its handshake that the server rejected its certificate.
/// `etcd-rs-ctl` then printed "operation was canceled", and with TLS 1.2 that the deadline was exceeded.
#[tokio::test]
async fn the_reason_of_a_rejected_certificate_is_printed() {
    let certificates = Certificates::make();
    let strangers = Certificates::make();
    let revoked = certificates.named("gone");
    let mut foreign = certificates.trusting();
    foreign.extend(strangers.known().into_iter().skip(1));
    let mut flags = certificates.client_side();
    flags.push(format!("--client-crl-file={}", certificates.revoke("gone")));
    // A real etcd closes the connection without an alert.
    let real = Server::start(Target::Real, &flags).await;
    let output = real.ask(&ours(), &revoked, "--command-timeout=1s put k v");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && !errors.contains("canceled"), "{errors}");
    for version in ["TLS1.2", "TLS1.3"] {
        let mut flags = flags.clone();
        flags.push(format!("--tls-max-version={version}"));
        flags.push(format!("--tls-min-version={version}"));
        let server = Server::start(Target::Binary, &flags).await;
        for (shown, reason) in [
            (&revoked, "remote error: tls: revoked certificate"),
            (&foreign, "remote error: tls: unknown certificate authority"),
            (&certificates.trusting(), "remote error: tls: certificate required"),
            (&strangers.known(), "x509: certificate signed by unknown authority"),
        ] {
            for line in ["get k", "put k v", "watch k", "lease keep-alive 1", "user list", "endpoint health"]
            {
                let output = server.ask(&ours(), shown, line);
                let errors = String::from_utf8_lossy(&output.stderr);
                assert!(!output.status.success() && errors.contains(reason), "{version}: {line}: {errors}");
            }
        }
    }
}

/// Without `-extfile`, OpenSSL 3.0 creates version 1 certificates, and `req -x509` sets the CA flag. rustls
/// rejected both.
#[tokio::test]
async fn default_certificates_of_openssl_are_accepted() {
    let certificates = Certificates::make();
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ann";
    let ca = "-days 30 -CA ca.crt -CAkey ca.key";
    certificates.openssl(&format!("req -new {key} -keyout plain.key -out plain.csr"));
    certificates.openssl(&format!("x509 -req -in plain.csr {ca} -CAcreateserial -out plain.crt"));
    let host = "-addext subjectAltName=IP:127.0.0.1";
    certificates.openssl(&format!("req -x509 {key} {ca} {host} -keyout authority.key -out authority.crt"));
    let own = |name: &str| {
        [("cert", "crt"), ("key", "key")].map(|(flag, ending)| {
            let path = certificates.path(&format!("{name}.{ending}"));
            format!("--{flag}={path}")
        })
    };
    for target in [Target::Binary, Target::Real] {
        let mut flags = certificates.client_side();
        flags.push(format!("--cert-file={}", certificates.path("authority.crt")));
        flags.push(format!("--key-file={}", certificates.path("authority.key")));
        let server = Server::start(target, &flags).await;
        for program in [ours(), theirs()] {
            for name in ["plain", "authority"] {
                let client: Vec<String> = certificates.trusting().into_iter().chain(own(name)).collect();
                assert_eq!(server.says(&program, &client, "put greeting hello"), "OK\n", "{name}");
            }
        }
    }
}

/// GHSA-3wh4-j44w-pg92: an etcd with separate ports for gRPC and plain HTTP accepted revoked certificates at
/// one of them.
#[tokio::test]
async fn revoked_certificates_are_rejected_on_all_ports() {
    let certificates = Certificates::make();
    let gone = certificates.named("gone");
    let [http, metrics] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let mut flags = certificates.client_side();
    flags.push(format!("--client-crl-file={}", certificates.revoke("gone")));
    flags.push(format!("--listen-client-http-urls=https://{http}"));
    flags.push(format!("--listen-metrics-urls=https://{metrics}"));
    let server = Server::start(Target::Binary, &flags).await;
    for program in [ours(), theirs()] {
        assert_eq!(server.says(&program, &certificates.known(), "put still here"), "OK\n");
        server.fails(&program, &gone, "get still");
    }
    // The first port serves only gRPC, and responds accordingly to accepted clients.
    let ports = [(server.endpoint(), "415 Unsupported Media Type"), (http, "200 OK"), (metrics, "200 OK")];
    for (port, status) in ports {
        let answer = certificates.ask(&port, "/health", &certificates.shown("etcd"));
        assert!(answer.contains(status), "{port}: {answer}");
        assert_eq!(certificates.ask(&port, "/health", &certificates.shown("gone")), "", "{port}");
    }
}

#[tokio::test]
async fn replaced_certificates_apply_to_new_connections() {
    let certificates = Certificates::make();
    let next = Certificates::make();
    let old_ca = TempDir::with_prefix("etcd-e2e-").unwrap();
    let old_ca = old_ca.path().join("ca.crt");
    fs::copy(certificates.path("ca.crt"), &old_ca).unwrap();
    let server = Server::start(Target::Binary, &certificates.client_side()).await;
    let options = ConnectOptions::new([server.endpoint()]).tls(certificates.options());
    let connected = Client::connect(options).await.unwrap();
    connected.put("before", "yes").await.unwrap();

    certificates.replace_by(&next);
    // An existing connection stays open.
    connected.put("after", "yes").await.unwrap();
    assert_eq!(server.says(&theirs(), &certificates.known(), "get after"), "after\nyes\n");
    let mut outdated = certificates.known();
    outdated[0] = format!("--cacert={}", old_ca.display());
    server.fails(&theirs(), &outdated, "get after");
    eventually("a line", async || server.lines("reloaded TLS files").pop()).await;
    assert_eq!(server.lines("reloaded TLS files").len(), 1, "{}", server.log());

    // A renewal by the same CA does not affect the clients.
    next.renew();
    certificates.replace_by(&next);
    assert_eq!(server.says(&ours(), &certificates.known(), "get after"), "after\nyes\n");
}

/// The number of connections of each kind per port. The total stays below the limit of a hundred log lines
/// per second from one place.
const STRAY: usize = 15;

/// GHSA-6vch-q96h-7gc3: etcd waited forever for unfinished handshakes.
#[tokio::test]
async fn unfinished_tls_handshakes_are_closed_and_logged_once() {
    let certificates = Certificates::make();
    let strangers = Certificates::make();
    let flags = [certificates.client_side(), certificates.peer_side()].concat();
    let server = Server::start_among_peers(program(Target::Binary), &flags).await;
    let ports = [("client", server.endpoint()), ("peer", server.peer.clone())];
    let before = server.open_sockets();
    // The first connections send only the start of a handshake. The timeout for them is ten seconds and not
    // configurable, so they all wait at the same time, while the others are tested.
    let mut sockets = Vec::new();
    for text in [&b"\x16\x03\x01\x02\x00\x01"[..], b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n"] {
        for (_, port) in ports.iter().flat_map(|port| [port; STRAY]) {
            let mut socket = TcpStream::connect(port).unwrap();
            socket.write_all(text).unwrap();
            sockets.push(socket);
        }
    }
    for (_, port) in ports.iter().flat_map(|port| [port; STRAY]) {
        assert_eq!(certificates.ask(port, "/health", &strangers.shown("etcd")), "");
    }
    for mut socket in sockets {
        socket.set_read_timeout(Some(CONDITION_TIMEOUT)).unwrap();
        if let Err(error) = socket.read_to_end(&mut Vec::new()) {
            // The server closes the connection with unread data, which resets it.
            assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error}");
        }
    }
    let reasons = [
        "\"error\":\"tls: handshake timed out\"",
        "\"error\":\"tls: first record does not look like a TLS handshake\"",
        "\"error\":\"tls: failed to verify certificate: x509: ",
    ];
    let told = |side: &str| server.lines(&format!("rejected connection on {side} endpoint"));
    for (side, _) in &ports {
        let all = async || (told(side).len() >= reasons.len() * STRAY).then_some(());
        eventually("a line for each", all).await;
    }
    let closed = async || (server.open_sockets() <= before).then_some(());
    eventually("as few open sockets as before", closed).await;
    for (side, _) in &ports {
        let lines = told(side);
        let counts = reasons.map(|reason| lines.iter().filter(|line| line.contains(reason)).count());
        assert_eq!((counts, lines.len()), ([STRAY; 3], 3 * STRAY), "{side}: {lines:#?}");
    }
}

#[tokio::test]
async fn self_signed_certificates_work_without_verification() {
    for target in [Target::Binary, Target::Real] {
        let server = Server::start(target, &["--auto-tls".to_owned()]).await;
        let careless = ["--insecure-skip-tls-verify".to_owned(), "--insecure-transport=false".to_owned()];
        for program in [ours(), theirs()] {
            assert_eq!(server.says(&program, &careless, "put greeting hello"), "OK\n");
            server.fails(&program, &["--insecure-transport=false".to_owned()], "get greeting");
        }
    }
}

#[tokio::test]
async fn a_unix_socket_can_use_tls_with_its_file_name_as_host() {
    let certificates = Certificates::make();
    let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
    let url = |name: &str| format!("unixs://{}", directory.path().join(name).display());
    let mut flags = certificates.client_side();
    flags.push(format!("--listen-client-urls={},{}", url("localhost"), url("stranger")));
    let peer = format!("http://127.0.0.1:{}", free_port());
    let mut server = Server::begin(program(Target::Binary), "a", &peer, &format!("a={peer}"), &flags);
    server.is_ready().await;
    let put = server.ask_at(&ours(), &url("localhost"), &certificates.known(), "put greeting hello");
    assert_eq!(String::from_utf8_lossy(&put.stdout), "OK\n", "{put:?}");
    let line = "--command-timeout=1s get greeting";
    assert!(!server.ask_at(&ours(), &url("localhost"), &certificates.trusting(), line).status.success());
    assert!(!server.ask_at(&ours(), &url("stranger"), &certificates.known(), line).status.success());
}

/// The real etcd used here has this feature, too, but then treats requests without TLS as failed handshakes.
#[tokio::test]
async fn one_port_can_serve_with_and_without_tls() {
    let certificates = Certificates::make();
    let port = free_port();
    let mut flags = certificates.client_side();
    flags.push(format!("--listen-client-urls=http://127.0.0.1:{port},https://127.0.0.1:{port}"));
    let peer = format!("http://127.0.0.1:{}", free_port());
    let mut server = Server::begin(program(Target::Binary), "a", &peer, &format!("a={peer}"), &flags);
    server.port = port;
    server.serves().await;
    assert_eq!(server.says(&theirs(), &certificates.known(), "put greeting hello"), "OK\n");
    for program in [ours(), theirs()] {
        assert_eq!(server.says(&program, &[], "get greeting"), "greeting\nhello\n");
        server.fails(&program, &certificates.trusting(), "get greeting");
    }
}

#[tokio::test]
async fn invalid_tls_settings_prevent_the_start_with_etcds_errors() {
    let certificates = Certificates::make();
    let refusal = async |flags: &[String]| {
        let peer = format!("http://127.0.0.1:{}", free_port());
        Server::begin(program(Target::Binary), "a", &peer, &format!("a={peer}"), flags).refuses().await
    };
    let with = |flag: String| certificates.client_side().into_iter().chain([flag]).collect::<Vec<_>>();
    let log = refusal(&[]).await;
    assert!(log.contains("TLS key/cert (--cert-file, --key-file) must be provided for client url https://"));
    let log = refusal(&with("--cipher-suites=FOO".to_owned())).await;
    let expected =
        "invalid value \"FOO\" for flag -cipher-suites: unexpected TLS cipher suite \"FOO\" (supported for";
    assert!(log.contains(expected), "{log}");
    let log = refusal(&with("--key-file=/none".to_owned())).await;
    assert!(log.contains("open /none: no such file or directory"), "{log}");
    let log = refusal(&with("--tls-min-version=TLS1.1".to_owned())).await;
    assert!(log.contains("must be one of: TLS1.2, TLS1.3"), "{log}");
}
