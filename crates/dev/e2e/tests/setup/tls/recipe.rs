//! The certificates of `make-certs --cluster`: each opens only the port that its holder needs.

use std::collections::BTreeSet;
use std::fs;

use e2e::{Target, eventually};

use etcd_rs_e2e as e2e;

use super::certificates::Certificates;
use super::server::{Server, ours, theirs};
use crate::program;

fn flags(certificates: &Certificates, files: &[(&str, &str)]) -> Vec<String> {
    files.iter().map(|(flag, file)| format!("--{flag}={}", certificates.path(file))).collect()
}

/// Regression: one authority signed all certificates, so an application on a member's host could use the peer port.
#[tokio::test]
async fn the_peer_port_refuses_the_certificate_of_a_client() {
    let certificates = Certificates::none();
    certificates.add_holders("node1=192.0.2.1").unwrap();
    let mut member = flags(
        &certificates,
        &[
            ("cert-file", "node1/server.crt"),
            ("key-file", "node1/server.key"),
            ("trusted-ca-file", "node1/ca.crt"),
            ("peer-cert-file", "node1/peer.crt"),
            ("peer-key-file", "node1/peer.key"),
            ("peer-trusted-ca-file", "node1/peer-ca.crt"),
        ],
    );
    member.push("--client-cert-auth".to_owned());
    let server = Server::start_among_peers(program(Target::Binary), &member).await;
    certificates.add_holders("node2=192.0.2.2,node2.example app").unwrap();

    // The caller trusts the peer port, so each refusal is the member's.
    certificates.replace("ca.crt", &certificates.read("node1/peer-ca.crt"));
    let ask = |holder| certificates.ask(&server.peer, "/version", &certificates.shown(holder));
    assert!(ask("node2/peer").contains("200 OK"), "{}", server.log());
    assert_eq!([ask("app/client"), ask("node2/server")], ["", ""]);
    eventually("the reason", async || server.lines("unknown authority").pop()).await;

    let files = [("cacert", "app/ca.crt"), ("cert", "app/client.crt"), ("key", "app/client.key")];
    for program in [ours(), theirs()] {
        assert_eq!(server.says(&program, &flags(&certificates, &files), "put a b"), "OK\n");
    }
}

#[test]
fn no_two_directories_have_the_same_key() {
    let certificates = Certificates::none();
    certificates.add_holders("node1=192.0.2.1 node2=192.0.2.2 root app").unwrap();
    let mut keys = BTreeSet::new();
    for holder in fs::read_dir(certificates.path("")).unwrap() {
        for file in fs::read_dir(holder.unwrap().path()).unwrap() {
            let text = fs::read_to_string(file.unwrap().path()).unwrap();
            assert!(!text.contains("PRIVATE KEY") || keys.insert(text));
        }
    }
    assert_eq!(keys.len(), 8);
}

#[test]
fn a_renewal_changes_only_its_holder_and_a_mistake_changes_nothing() {
    let certificates = Certificates::none();
    certificates.add_holders("node1=192.0.2.1 app").unwrap();
    let read = || ["app/client.key", "app/ca.crt", "node1/peer.key"].map(|file| certificates.read(file));
    let before = read();
    for mistake in ["node1", "app=192.0.2.2", "192.0.2.2", "node2=", "node2=a/b", "authorities", "a/b"] {
        certificates.add_holders(&format!("app {mistake}")).unwrap_err();
    }
    let [present, aside] = ["authorities", ".aside"].map(|name| certificates.path(name));
    fs::rename(&present, &aside).unwrap();
    assert!(certificates.add_holders("app").unwrap_err().contains("would not be trusted"));
    assert_eq!(read(), before);

    fs::rename(aside, present).unwrap();
    certificates.add_holders("app").unwrap();
    assert_ne!(read()[0], before[0]);
    assert_eq!(read()[1..], before[1..]);
}
