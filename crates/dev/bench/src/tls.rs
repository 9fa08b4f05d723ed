//! Mutual TLS on the client and peer ports, as Kubernetes sets it up.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::crypto::aws_lc_rs::{self, kx_group};
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

const CA: &str = "ca.pem";
const CERTIFICATE: &str = "cert.pem";
const KEY: &str = "key.pem";

/// A CA, and one certificate for the loopback address that all members and clients use.
#[derive(Debug, Clone)]
pub(crate) struct Tls {
    directory: PathBuf,
    client: Arc<ClientConfig>,
}

impl Tls {
    /// Writes new certificates into a directory.
    pub(crate) fn create(directory: &Path) -> Result<Self> {
        let mut ca = CertificateParams::default();
        ca.distinguished_name.push(DnType::CommonName, "benchmark CA");
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?;
        let key = KeyPair::generate()?;
        let certificate = CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&key, &ca)?;
        for (name, pem) in [(CA, ca.pem()), (CERTIFICATE, certificate.pem()), (KEY, key.serialize_pem())] {
            let path = directory.join(name);
            fs::write(&path, pem).with_context(|| format!("write {}", path.display()))?;
        }
        let mut roots = RootCertStore::empty();
        roots.add(ca.der().clone())?;
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        // Go's clients prefer the groups in this order, and send key shares for the first two.
        let kx_groups =
            vec![kx_group::X25519MLKEM768, kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
        let provider = CryptoProvider { kx_groups, ..aws_lc_rs::default_provider() };
        let mut client = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate.der().clone()], key)?;
        // Go's clients make a full handshake on each connection.
        client.resumption = Resumption::disabled();
        client.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self { directory: directory.to_owned(), client: Arc::new(client) })
    }

    /// The flags with which a member requires certificates from its clients and peers.
    pub(crate) fn flags(&self) -> Vec<String> {
        let mut flags = Vec::new();
        for side in ["", "peer-"] {
            flags.push(format!("--{side}client-cert-auth"));
            for (flag, name) in [("trusted-ca-file", CA), ("cert-file", CERTIFICATE), ("key-file", KEY)] {
                flags.push(format!("--{side}{flag}={}", self.directory.join(name).display()));
            }
        }
        flags
    }

    /// Does the client's handshake.
    pub(crate) async fn connect(&self, socket: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let host = socket.peer_addr()?.ip().into();
        TlsConnector::from(Arc::clone(&self.client)).connect(host, socket).await
    }
}
