//! The client side of a handshake.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::sign::SingleCertAndKey;

use crate::certificate::Usage;
use crate::error::{Error, Result};
use crate::load::{self, Input, Pair};
use crate::open_connections::{OpenConnections, Revocable};
use crate::reload::Reloaded;
use crate::revocation::Revocations;
use crate::settings::{Pem, Settings};
use crate::suites;
use crate::trusted::Trusted;
use crate::validity::Validity;
use crate::verify::{AcceptAnyServer, ServerVerifier};
use crate::words;

/// An encrypted connection to a server.
pub type ClientStream<S> = TlsStream<Revocable<S>>;

/// Does TLS handshakes on dialed connections, for HTTP/2 or HTTP/1.1.
#[derive(Debug)]
pub struct Connector {
    config: Arc<Reloaded<Loaded>>,
    open: Arc<OpenConnections>,
    server_name: Option<String>,
    limit: Duration,
}

/// The configuration from the current files.
#[derive(Debug)]
struct Loaded {
    config: ClientConfig,
    /// `None` if servers are not verified.
    verifier: Option<ServerVerifier>,
    /// The CAs of the trusted file, if they verify the other side.
    trusted: Option<Arc<Trusted>>,
    validities: Vec<Validity>,
}

impl Loaded {
    fn for_host(&self, host: &str) -> ClientConfig {
        let mut config = self.config.clone();
        if let Some(verifier) = &self.verifier {
            config.dangerous().set_certificate_verifier(Arc::new(verifier.for_host(host)));
        }
        config
    }
}

impl Connector {
    /// Creates a connector for HTTP/2. Reads the files named in the settings.
    ///
    /// # Errors
    /// The settings contradict each other, or a file is missing or invalid.
    pub fn new(settings: Settings) -> Result<Self> {
        Self::with_pem(settings, Pem::default())
    }

    /// Like [`new`](Self::new), with certificates or CAs in memory.
    ///
    /// # Errors
    /// As [`new`](Self::new), or the data is invalid.
    pub fn with_pem(settings: Settings, pem: Pem) -> Result<Self> {
        Self::with_protocol(b"h2", settings, pem)
    }

    /// Creates a connector for HTTP/1.1, which the metrics endpoint uses.
    ///
    /// # Errors
    /// As [`new`](Self::new).
    pub fn http1(settings: Settings) -> Result<Self> {
        Self::with_protocol(b"http/1.1", settings, Pem::default())
    }

    fn with_protocol(protocol: &'static [u8], settings: Settings, pem: Pem) -> Result<Self> {
        settings.check()?;
        let server_name = settings.server_name.clone();
        let limit = settings.handshake_limit;
        let mut files = settings.client_pair().map(Pair::files).unwrap_or_default();
        files.extend(settings.trusted_ca_file.clone());
        let revocations =
            if verifies_servers(&settings) { Revocations::new(&settings, Usage::Server)? } else { None };
        let list = revocations.clone();
        let config =
            Arc::new(Reloaded::new(files, move || load_config(protocol, &settings, &pem, list.clone()))?);
        let loaded = Arc::clone(&config);
        let open = OpenConnections::new(Usage::Server, revocations, move || loaded.current().trusted.clone());
        Ok(Self { config, open, server_name, limit })
    }

    /// The current configuration for a library that does its own handshakes, all with this `host`.
    #[must_use]
    pub fn config_for(&self, host: &str) -> ClientConfig {
        self.config.current().for_host(host.trim_matches(['[', ']']))
    }

    /// The certificates in use from [`Settings::client_cert_file`].
    #[must_use]
    pub fn validities(&self) -> Vec<Validity> {
        self.config.current().validities.clone()
    }

    /// Why the files cannot be used, if they have changed for the worse. A new connector would fail.
    #[doc(hidden)]
    #[must_use]
    pub fn reload_error(&self) -> Option<String> {
        self.config.error().or_else(|| self.open.reload_error())
    }

    /// Does the handshake with a server that was dialed as `host`, after reloading changed files.
    ///
    /// # Errors
    /// One side rejected the other's certificate, or the server does not speak TLS. The text is Go's where Go
    /// has one.
    pub async fn connect<S>(&self, host: &str, stream: S) -> io::Result<ClientStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let host = self.server_name.as_deref().unwrap_or(host);
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        // A certificate has a link-local address without its interface.
        let host = host.split_once('%').filter(|(ip, _)| ip.contains(':')).map_or(host, |(ip, _)| ip);
        // rustls cannot send a name such as `etcd.1` to the server. For an address it sends no name.
        let name = ServerName::try_from(host.to_owned()).unwrap_or_else(|_| Ipv4Addr::UNSPECIFIED.into());
        let loaded = self.config.current();
        let connector = TlsConnector::from(Arc::new(loaded.for_host(host)));
        let mut stream = tokio::time::timeout(self.limit, connector.connect(name, Revocable::new(stream)))
            .await
            .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "tls: handshake timed out"))?
            .map_err(|error| io::Error::new(error.kind(), words::of(&error)))?;
        let (socket, session) = stream.get_mut();
        self.open.watch(socket, session.peer_certificates(), loaded.trusted.clone());
        Ok(stream)
    }
}

const fn verifies_servers(settings: &Settings) -> bool {
    !settings.insecure_skip_verify && !settings.self_signed
}

fn load_config(
    protocol: &[u8],
    settings: &Settings,
    pem: &Pem,
    revocations: Option<Arc<Revocations>>,
) -> Result<Loaded> {
    let provider = suites::provider(&settings.cipher_suites)?;
    let cas = pem.trusted_cas.as_deref().map(|cas| Input::Memory("the CAs", cas));
    let cas = cas.or(settings.trusted_ca_file.as_deref().map(Input::File));
    let pair = pem.certificate_and_key.as_ref().map(|(cert, key)| Pair {
        cert: Input::Memory("the certificate", cert),
        key: Input::Memory("the key", key),
    });
    let verifier = verifies_servers(settings)
        .then(|| ServerVerifier::new(settings, cas, &provider, revocations))
        .transpose()?;
    let without_host: Arc<dyn ServerCertVerifier> = match &verifier {
        Some(verifier) => Arc::new(verifier.for_host("")),
        None => Arc::new(AcceptAnyServer(Arc::clone(&provider))),
    };
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&settings.versions())
        .map_err(|error| Error::settings(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(without_host);
    let mut config = match pair.or(settings.client_pair()) {
        Some(pair) => {
            let key = load::certified_key(pair, &provider)?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(Loaded {
        config,
        trusted: settings
            .trusted_ca_file
            .as_ref()
            .and(verifier.as_ref())
            .map(|verifier| Arc::clone(&verifier.trusted)),
        verifier,
        validities: Validity::of_files(settings.client_cert_file.as_deref(), None),
    })
}
