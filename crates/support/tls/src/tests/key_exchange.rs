//! Which group a handshake uses for its key exchange. No usual pair of sides may need a second hello.

use std::sync::Arc;

use tokio::io::duplex;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use tokio_rustls::rustls::crypto::{CryptoProvider, SupportedKxGroup};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{ClientConfig, CommonState, HandshakeKind, NamedGroup, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::Authority;
use crate::verify::AcceptAnyServer;
use crate::{Acceptor, Connector, Settings, Side, Version, load};

fn provider(groups: &[&'static dyn SupportedKxGroup]) -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { kx_groups: groups.to_vec(), ..default_provider() })
}

/// A client that sends key shares for ML-KEM, if it has that group, and for the first other group.
fn client_with(groups: &[&'static dyn SupportedKxGroup]) -> ClientConfig {
    ClientConfig::builder_with_provider(provider(groups))
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyServer(provider(groups))))
        .with_no_client_auth()
}

fn group_after_one_hello(session: &CommonState) -> NamedGroup {
    assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full));
    session.negotiated_key_exchange_group().unwrap().name()
}

async fn chosen_by(acceptor: &Acceptor, client: ClientConfig) -> NamedGroup {
    let (near, far) = duplex(64 * 1024);
    let client = TlsConnector::from(Arc::new(client)).connect("localhost".try_into().unwrap(), near);
    let (server, _client) = tokio::join!(acceptor.handshake(far, None), client);
    group_after_one_hello(server.unwrap().get_ref().1)
}

#[tokio::test]
async fn a_listener_prefers_ml_kem() {
    let authority = Authority::new();
    for side in [Side::Client, Side::Peer { skip_san_verification: false }] {
        let acceptor = Acceptor::new(authority.server(), side).unwrap();
        for client in [
            Connector::new(authority.client()).unwrap().config_for("localhost"),
            client_with(&[X25519, SECP384R1, X25519MLKEM768]),
            client_with(&[X25519MLKEM768, SECP384R1]),
            client_with(&[X25519MLKEM768]),
        ] {
            assert_eq!(chosen_by(&acceptor, client).await, NamedGroup::X25519MLKEM768);
        }
    }
}

/// Regression: the server preferred P-384, for which no usual client sends a key share.
#[tokio::test]
async fn a_client_without_ml_kem_gets_p384_only_without_a_faster_group() {
    let authority = Authority::new();
    let acceptor = Acceptor::new(authority.server(), Side::Client).unwrap();
    for groups in [&[X25519, SECP256R1, SECP384R1][..], &[SECP256R1, SECP384R1, X25519], &[SECP384R1]] {
        assert_eq!(chosen_by(&acceptor, client_with(groups)).await, groups[0].name());
    }
}

#[tokio::test]
async fn tls_12_uses_the_next_group_of_a_client_with_ml_kem() {
    let authority = Authority::new();
    let settings = Settings { max_version: Version::Tls12, ..authority.server() };
    let acceptor = Acceptor::new(settings, Side::Client).unwrap();
    for groups in [&[X25519MLKEM768, X25519, SECP384R1][..], &[X25519MLKEM768, SECP384R1]] {
        assert_eq!(chosen_by(&acceptor, client_with(groups)).await, groups[1].name());
    }
}

#[tokio::test]
async fn a_server_without_ml_kem_gets_a_key_share_for_x25519() {
    let authority = Authority::new();
    let provider = provider(&[X25519, SECP256R1]);
    let key = load::certified_key(authority.server().server_pair().unwrap(), &provider).unwrap();
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    let connector = Connector::new(authority.client()).unwrap();
    let (near, far) = duplex(64 * 1024);
    let server = TlsAcceptor::from(Arc::new(config)).accept(far);
    let (_server, client) = tokio::join!(server, connector.connect("localhost", near));
    assert_eq!(group_after_one_hello(client.unwrap().get_ref().1), NamedGroup::X25519);
}
