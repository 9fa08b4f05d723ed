//! What an acceptor knows about the certificates of its clients, and certificates that are no files.

use std::fs;
use std::time::Duration;

use tokio::io::duplex;

use super::{Authority, shake};
use crate::{Acceptor, Connector, Pem, Settings, Side};

fn acceptor(authority: &Authority) -> Acceptor {
    Acceptor::new(Settings { trusted_ca_file: authority.ca(), ..authority.server() }, Side::Client).unwrap()
}

/// A client that trusts `server`, with a certificate from `issuer`.
fn connector(server: &Authority, issuer: &Authority, name: &str) -> Connector {
    let files = issuer.issue("client", name, &[]);
    let [cas, cert, key] = [server.path("ca.pem"), files.cert, files.key].map(|file| fs::read(file).unwrap());
    let pem = Pem { trusted_cas: Some(cas), certificate_and_key: Some((cert, key)) };
    Connector::with_pem(Settings::default(), pem).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_certificate_is_listed_once_while_it_has_a_connection() {
    let authority = Authority::new();
    let acceptor = acceptor(&authority);
    let connector = connector(&authority, &authority, "shop");
    let connect = async || {
        let (ours, theirs) = duplex(64 * 1024);
        let (server, client) =
            tokio::join!(acceptor.accept(theirs, None), connector.connect("localhost", ours));
        (server.unwrap(), client.unwrap())
    };
    let mut connections = vec![connect().await, connect().await];
    for expected in [&["CN=shop"][..], &["CN=shop"], &[]] {
        assert_eq!(Vec::from_iter(acceptor.client_validities().into_iter().map(|one| one.subject)), expected);
        connections.pop();
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}

#[tokio::test]
async fn the_subject_of_a_rejected_certificate_is_short_and_printable() {
    let authority = Authority::new();
    let acceptor = acceptor(&authority);
    let stranger =
        connector(&authority, &Authority::named("other"), &format!("eve\x1b[2J{}", "x".repeat(5000)));
    shake(&acceptor, &stranger, "localhost").await.0.unwrap_err();
    let (_, reason) = acceptor.rejections();
    assert!(reason.contains(r#"unknown authority ("CN=eve\u{1b}[2Jxxx"#) && reason.len() < 300, "{reason}");
    assert_eq!(acceptor.client_validities(), []);
}

#[test]
fn an_error_names_the_data_in_memory_and_does_not_quote_it() {
    let authority = Authority::new();
    let key = fs::read(authority.issue("client", "shop", &[]).key).unwrap();
    let pem = Pem { certificate_and_key: Some((key.clone(), key)), ..Pem::default() };
    assert_eq!(format!("{pem:?}"), "Pem { .. }");
    assert_eq!(
        Connector::with_pem(authority.client(), pem).unwrap_err().to_string(),
        "the certificate: tls: failed to find any PEM data in certificate input; the file has a private key"
    );
}
