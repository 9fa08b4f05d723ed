//! TLS between members: which certificates the peer port accepts, and how certificates are replaced.

use std::fs;

use e2e::{Target, eventually, free_port};
use tempfile::TempDir;

use etcd_rs_e2e as e2e;

use super::certificates::Certificates;
use super::server::{Server, ours, theirs};
use crate::program;

const NO_CERTIFICATE: &str = "tls: client didn't provide a certificate";
const NOT_TRUSTED: &str = "tls: failed to verify certificate: x509: ";
const NOT_ALLOWED: &str = "client certificate authentication failed";

/// Checks that the peer port rejects each of these certificates, and logs the reason.
async fn rejects(server: &Server, certificates: &Certificates, strays: &[(Vec<String>, &str)]) {
    for (shown, reason) in strays {
        assert_eq!(certificates.ask(&server.peer, "/version", shown), "", "{reason}");
        let told = async || {
            let lines = server.lines("rejected connection on peer endpoint");
            lines.iter().any(|line| line.contains(reason)).then_some(())
        };
        eventually(reason, told).await;
    }
}

fn accepts(server: &Server, certificates: &Certificates, shown: &[String]) {
    let answer = certificates.ask(&server.peer, "/version", shown);
    assert!(answer.contains("200 OK"), "{answer}\n{}", server.log());
}

#[tokio::test]
async fn the_peer_port_accepts_only_members() {
    let certificates = Certificates::make();
    let strangers = Certificates::make();
    certificates.named("gone");
    certificates.named("guest");
    certificates.placed("elsewhere", "IP:192.0.2.1");
    let mut flags = [certificates.client_side(), certificates.peer_side()].concat();
    flags.push(format!("--peer-crl-file={}", certificates.revoke("gone")));
    flags.push("--peer-cert-allowed-cn=etcd".to_owned());
    let server = Server::start_among_peers(program(Target::Binary), &flags).await;
    let strays = [
        (Vec::new(), NO_CERTIFICATE),
        (strangers.shown("etcd"), NOT_TRUSTED),
        (certificates.shown("gone"), "transport: certificate serial "),
        (certificates.shown("guest"), NOT_ALLOWED),
        (certificates.shown("elsewhere"), "x509: certificate is valid for 192.0.2.1, not 127.0.0.1"),
    ];
    rejects(&server, &certificates, &strays).await;
    accepts(&server, &certificates, &certificates.shown("etcd"));
}

/// Each of the two flags alone requires peer certificates. Without a CA file, the CAs of the system are used.
#[tokio::test]
async fn either_flag_requires_peer_certificates() {
    let certificates = Certificates::make();
    let strangers = Certificates::make();
    for missing in ["--peer-trusted-ca-file", "--peer-client-cert-auth"] {
        let mut flags = [certificates.client_side(), certificates.peer_side()].concat();
        flags.retain(|flag| !flag.starts_with(missing));
        let mut command = program(Target::Binary);
        command.env("SSL_CERT_FILE", certificates.path("ca.crt"));
        let server = Server::start_among_peers(command, &flags).await;
        let strays = [(Vec::new(), NO_CERTIFICATE), (strangers.shown("etcd"), NOT_TRUSTED)];
        rejects(&server, &certificates, &strays).await;
        accepts(&server, &certificates, &certificates.shown("etcd"));
    }
}

#[tokio::test]
async fn a_configuration_file_can_restrict_peers() {
    let certificates = Certificates::make();
    let strangers = Certificates::make();
    // This host name cannot be resolved, so the certificate is valid only if the address is not checked.
    certificates.placed("member", "DNS:member.example");
    let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
    let port = free_port();
    let peer = format!("https://127.0.0.1:{}", free_port());
    let client = format!("https://127.0.0.1:{port}");
    let [ca, cert, key] = ["ca.crt", "etcd.crt", "etcd.key"].map(|name| certificates.path(name));
    let files = format!("cert-file: {cert}, key-file: {key}, trusted-ca-file: {ca}, client-cert-auth: true");
    let text = [
        "name: alone".to_owned(),
        format!("data-dir: {}", directory.path().join("data").display()),
        format!("listen-client-urls: {client}"),
        format!("advertise-client-urls: {client}"),
        format!("listen-peer-urls: {peer}"),
        format!("initial-advertise-peer-urls: {peer}"),
        format!("client-transport-security: {{{files}}}"),
        "peer-transport-security:".to_owned(),
        format!("  cert-file: {cert}"),
        format!("  key-file: {key}"),
        format!("  trusted-ca-file: {ca}"),
        "  client-cert-auth: true".to_owned(),
        "  allowed-hostname: [member.example]".to_owned(),
        "  skip-client-san-verification: true".to_owned(),
    ];
    let file = directory.path().join("etcd.yml");
    fs::write(&file, text.join("\n")).unwrap();
    let mut command = program(Target::Binary);
    command.arg("--config-file").arg(&file);
    let mut server = Server::run(command, directory, port, &peer);
    server.serves().await;

    let strays = [
        (Vec::new(), NO_CERTIFICATE),
        (strangers.shown("etcd"), NOT_TRUSTED),
        (certificates.shown("etcd"), NOT_ALLOWED),
    ];
    rejects(&server, &certificates, &strays).await;
    accepts(&server, &certificates, &certificates.shown("member"));
    assert_eq!(server.says(&ours(), &certificates.known(), "put greeting hello"), "OK\n");
    server.fails(&ours(), &certificates.trusting(), "get greeting");
}

/// Starts three members with peer TLS, each with its own flags, and waits until they serve requests.
async fn three(flags: [&[String]; 3]) -> [Server; 3] {
    let peers = ["a", "b", "c"].map(|name| (name, format!("https://127.0.0.1:{}", free_port())));
    let cluster = peers.each_ref().map(|(name, url)| format!("{name}={url}")).join(",");
    let mut servers = [0, 1, 2].map(|number| {
        let (name, url) = &peers[number];
        // Prevent unexpected elections on a busy machine.
        let flags = [flags[number], &["--election-timeout=3000".to_owned()]].concat();
        Server::begin(program(Target::Binary), name, url, &cluster, &flags)
    });
    for server in &mut servers {
        server.serves().await;
    }
    servers
}

#[tokio::test]
async fn members_with_verified_certificates_form_a_cluster() {
    let certificates = Certificates::make();
    let mut flags = [certificates.client_side(), certificates.peer_side()].concat();
    flags.push("--peer-cert-allowed-cn=etcd".to_owned());
    let [a, b, c] = three([&flags; 3]).await;
    assert_eq!(a.says(&theirs(), &certificates.known(), "put greeting hello"), "OK\n");
    for server in [&b, &c] {
        assert_eq!(server.says(&ours(), &certificates.known(), "get greeting"), "greeting\nhello\n");
    }
    let members = a.says(&theirs(), &certificates.known(), "member list");
    assert_eq!(members.lines().filter(|line| line.contains("started")).count(), 3, "{members}");
    let health = b.says(&theirs(), &certificates.known(), "endpoint health --cluster");
    assert!(!health.contains("unhealthy"), "{health}");
}

#[tokio::test]
async fn members_with_self_signed_certificates_form_a_cluster() {
    let flags = ["--auto-tls".to_owned(), "--peer-auto-tls".to_owned()];
    let [a, _b, c] = three([&flags; 3]).await;
    let careless = ["--insecure-skip-tls-verify".to_owned(), "--insecure-transport=false".to_owned()];
    assert_eq!(a.says(&ours(), &careless, "put greeting hello"), "OK\n");
    assert_eq!(c.says(&theirs(), &careless, "get greeting"), "greeting\nhello\n");
}

/// Puts through the first member and reads from all. Retries, because a restarted member may have caused an
/// election.
async fn replicate(members: [&Server; 3], flags: &[String], value: &str) {
    let comes_to_say = async |member: &Server, line: &str, text: &str| {
        let said = async || (member.ask(&ours(), flags, line).stdout == text.as_bytes()).then_some(());
        eventually(line, said).await;
    };
    comes_to_say(members[0], &format!("put greeting {value}"), "OK\n").await;
    for member in members {
        comes_to_say(member, "get greeting", &format!("greeting\n{value}\n")).await;
    }
}

/// Replaces the CA without downtime: first all members trust both CAs, then the certificates are replaced on
/// one host after another, then the old CA is removed. No member needs a restart. Here one is restarted after
/// each half, so that the others must open new connections to it.
#[tokio::test]
async fn the_ca_can_be_replaced_without_downtime() {
    let old = Certificates::make();
    let new = Certificates::make();
    let hosts = [(); 3].map(|()| old.for_a_host());
    let flags = hosts.each_ref().map(|host| [old.client_side(), host.peer_side()].concat());
    let [mut a, mut b, c] = three(flags.each_ref().map(Vec::as_slice)).await;
    let client = old.known();

    let both = [old.read("ca.crt"), new.read("ca.crt")].concat();
    for host in &hosts {
        host.replace("ca.crt", &both);
    }
    let own = ["etcd.key", "etcd.crt"];
    hosts[0].take(&new, &own);
    // Only this member has a new certificate, so each of its connections uses an old and a new one.
    a.restart().await;
    replicate([&a, &b, &c], &client, "halfway").await;

    for host in &hosts[1..] {
        host.take(&new, &own);
    }
    for host in &hosts {
        host.take(&new, &["ca.crt"]);
    }
    b.restart().await;
    replicate([&b, &c, &a], &client, "through").await;
    // Regression: `a` kept the connections for which `c` had shown its old certificate.
    eventually("their end", async || a.lines("whose CA is no longer trusted").pop()).await;
    replicate([&a, &b, &c], &client, "reconnected").await;

    for member in [&a, &b, &c] {
        let refused = member.lines(NOT_TRUSTED);
        assert!(refused.is_empty(), "{refused:#?}");
        accepts(member, &new, &new.shown("etcd"));
        rejects(member, &new, &[(old.shown("etcd"), NOT_TRUSTED)]).await;
    }
}
