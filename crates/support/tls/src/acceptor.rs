//! The server side of a handshake.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{self, ClientHello, NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{Error as Rustls, NamedGroup, ServerConfig};
use tokio_rustls::server::TlsStream;

use crate::certificate::{Names, Usage};
use crate::error::{Error, Result};
use crate::load;
use crate::open_connections::{OpenConnections, Revocable};
use crate::origin::{self, System};
use crate::reload::Reloaded;
use crate::revocation::Revocations;
use crate::settings::Settings;
use crate::suites;
use crate::trusted::Trusted;
use crate::validity::Validity;
use crate::verify::{self, ClientVerifier};
use crate::words;

/// An encrypted connection that a server accepted.
pub type ServerStream<S> = TlsStream<Revocable<S>>;

/// The kind of connections that a listener accepts. The log names it when a connection is rejected.
/// Connections from peers must also come from an address for which their certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// Connections from clients.
    Client,
    /// Connections from other members.
    Peer {
        /// Accept a valid certificate from any address.
        skip_san_verification: bool,
    },
}

/// Does TLS handshakes on accepted connections.
#[derive(Debug)]
pub struct Acceptor {
    config: Arc<Reloaded<Loaded>>,
    open: Arc<OpenConnections>,
    side: Side,
    limit: Duration,
    /// Whether clients must present a certificate (`--client-cert-auth`).
    verifies: bool,
    /// How many certificates of clients were rejected, and the last reason.
    rejections: Mutex<(u64, String)>,
}

/// The number of characters that the log has of a rejected certificate's subject. Anyone can send any subject.
const SUBJECT_CHARS_MAX: usize = 200;

/// The groups for which clients without ML-KEM send a key share. They take a quarter of the time of P-384.
///
/// X25519MLKEM768 is not listed, because TLS 1.2 cannot use it. Both configurations have it, and prefer it.
const FAST_GROUPS: [NamedGroup; 2] = [NamedGroup::X25519, NamedGroup::secp256r1];

/// The configurations from the current files.
#[derive(Debug)]
struct Loaded {
    /// rustls prefers P-384 to the fast groups, and would ask for a second hello.
    without_p384: Arc<ServerConfig>,
    with_all_groups: Arc<ServerConfig>,
    /// The CAs of the trusted file, if they verify the other side.
    trusted: Option<Arc<Trusted>>,
    validities: Vec<Validity>,
}

impl Loaded {
    fn for_hello(&self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let is_fast =
            hello.named_groups().unwrap_or_default().iter().any(|group| FAST_GROUPS.contains(group));
        Arc::clone(if is_fast { &self.without_p384 } else { &self.with_all_groups })
    }
}

impl Acceptor {
    /// Reads the files named in the settings.
    ///
    /// # Errors
    /// The settings contradict each other, or a file is missing or invalid.
    pub fn new(settings: Settings, side: Side) -> Result<Self> {
        settings.check()?;
        suites::warn_of_ignored(&settings.cipher_suites);
        let limit = settings.handshake_limit;
        let verifies = settings.client_cert_auth;
        let revocations = Revocations::new(&settings, Usage::Client)?;
        let list = revocations.clone();
        let config =
            Arc::new(Reloaded::new(files(&settings)?, move || load_configs(&settings, list.clone()))?);
        let loaded = Arc::clone(&config);
        let open = OpenConnections::new(Usage::Client, revocations, move || loaded.current().trusted.clone());
        Ok(Self { config, open, side, limit, verifies, rejections: Mutex::default() })
    }

    /// The certificates that the next handshake would use. They differ from the files if those are invalid.
    #[must_use]
    pub fn validities(&self) -> Vec<Validity> {
        self.config.current().validities.clone()
    }

    /// The certificates with which clients are connected, each once, in the order of their expiry. A closed connection may
    /// count for another second.
    #[must_use]
    pub fn client_validities(&self) -> Vec<Validity> {
        let mut validities = self.open.validities();
        validities.sort_by(|a, b| (a.not_after, &a.subject).cmp(&(b.not_after, &b.subject)));
        validities.dedup();
        validities.into_iter().map(Arc::unwrap_or_clone).collect()
    }

    /// Why the files cannot be used, if they have changed for the worse. A new acceptor would fail.
    #[doc(hidden)]
    #[must_use]
    pub fn reload_error(&self) -> Option<String> {
        self.config.error().or_else(|| self.open.reload_error())
    }

    /// How many clients have presented a certificate that was rejected, and the last reason.
    #[doc(hidden)]
    #[must_use]
    pub fn rejections(&self) -> (u64, String) {
        self.rejections.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Does the handshake on a connection from `remote` (`None` for a Unix socket), after reloading changed
    /// files. Logs the error if the handshake fails; the caller need not do anything then.
    pub async fn accept<S>(&self, stream: S, remote: Option<SocketAddr>) -> Option<ServerStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        match self.handshake(stream, remote).await {
            Ok(stream) => Some(stream),
            Err(rejected) => {
                rejected.log(self.side, remote);
                None
            }
        }
    }

    /// The common name in the verified certificate of the client. `None` if the listener does not require
    /// certificates, or if the common name is empty.
    #[must_use]
    pub fn common_name<S>(&self, stream: &ServerStream<S>) -> Option<String> {
        self.names(stream).map(|names| names.common_name).filter(|name| !name.is_empty())
    }

    /// Like [`common_name`](Self::common_name), for the URI in a certificate that has exactly one.
    #[doc(hidden)]
    #[must_use]
    pub fn uri<S>(&self, stream: &ServerStream<S>) -> Option<String> {
        let [uri] = <[String; 1]>::try_from(self.names(stream)?.uris).ok()?;
        // Without a scheme, a name such as `root` could pass for a URI.
        uri.contains(':').then_some(uri)
    }

    fn names<S>(&self, stream: &ServerStream<S>) -> Option<Names> {
        let certificates = stream.get_ref().1.peer_certificates().filter(|_| self.verifies)?;
        Names::of(certificates.first()?).ok()
    }

    pub(crate) async fn handshake<S>(
        &self,
        stream: S,
        remote: Option<SocketAddr>,
    ) -> Result<ServerStream<S>, Rejected>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let whole = async {
            let start = LazyConfigAcceptor::new(server::Acceptor::default(), Revocable::new(stream));
            let start = start.await.map_err(|error| self.reject(&error))?;
            let loaded = self.config.current();
            let config = loaded.for_hello(&start.client_hello());
            let mut stream = start.into_stream(config).await.map_err(|error| self.reject(&error))?;
            self.check_origin(&stream, remote).await?;
            let (socket, session) = stream.get_mut();
            self.open.watch(socket, session.peer_certificates(), loaded.trusted.clone());
            Ok(stream)
        };
        tokio::time::timeout(self.limit, whole)
            .await
            .unwrap_or_else(|_| Err(Rejected::new("tls: handshake timed out".to_owned())))
    }

    fn reject(&self, error: &io::Error) -> Rejected {
        let reason = words::of(error);
        let mut subject = String::new();
        if let Some(Rustls::InvalidCertificate(_)) = error.get_ref().and_then(|inner| inner.downcast_ref()) {
            subject = shown(&verify::subject());
            let named = if subject.is_empty() { reason.clone() } else { format!("{reason} (\"{subject}\")") };
            let mut rejections = self.rejections.lock().unwrap_or_else(PoisonError::into_inner);
            *rejections = (rejections.0 + 1, named);
        }
        // The probes of many load balancers reset the connection instead of closing it.
        let error = if error.kind() == io::ErrorKind::ConnectionReset { "EOF".to_owned() } else { reason };
        Rejected { subject, ..Rejected::new(error) }
    }

    async fn check_origin<S>(
        &self,
        stream: &ServerStream<S>,
        remote: Option<SocketAddr>,
    ) -> Result<(), Rejected> {
        let (Side::Peer { skip_san_verification: false }, Some(remote)) = (self.side, remote) else {
            return Ok(());
        };
        let session = stream.get_ref().1;
        let Some(certificate) = session.peer_certificates().and_then(<[_]>::first) else { return Ok(()) };
        let names = Names::of(certificate).map_err(|error| Rejected::new(error.to_string()))?;
        match origin::check(&names, remote.ip(), &System).await {
            Ok(()) => Ok(()),
            Err(error) => Err(Rejected {
                error,
                subject: Validity::parse(certificate)
                    .map(|parsed| shown(&parsed.subject))
                    .unwrap_or_default(),
                server_name: session.server_name().unwrap_or_default().to_owned(),
                names: Box::new(names),
            }),
        }
    }
}

/// Why a handshake failed, with the names in the certificate if it was read.
#[derive(Debug)]
pub(crate) struct Rejected {
    pub(crate) error: String,
    /// Safe for a terminal.
    pub(crate) subject: String,
    server_name: String,
    names: Box<Names>,
}

impl Rejected {
    fn new(error: String) -> Self {
        Self { error, subject: String::new(), server_name: String::new(), names: Box::default() }
    }

    fn log(&self, side: Side, remote: Option<SocketAddr>) {
        let remote_addr = remote.map_or_else(
            || "@".to_owned(),
            |remote| SocketAddr::new(remote.ip().to_canonical(), remote.port()).to_string(),
        );
        let endpoint = match side {
            Side::Client => "client",
            Side::Peer { .. } => "peer",
        };
        if self.error == "EOF" {
            // The client only tested whether the port is open.
            tracing::debug!(remote_addr, error = self.error, "rejected connection on {endpoint} endpoint");
            return;
        }
        let ips: Vec<String> = self.names.ips.iter().map(ToString::to_string).collect();
        tracing::warn!(
            remote_addr,
            server_name = self.server_name,
            ip_addresses = ips.join(","),
            dns_names = self.names.dns.join(","),
            subject = Some(&*self.subject).filter(|subject| !subject.is_empty()),
            error = self.error,
            "rejected connection on {endpoint} endpoint"
        );
    }
}

/// The beginning of a subject, with escapes for the characters that are not printable.
fn shown(subject: &str) -> String {
    subject.escape_debug().take(SUBJECT_CHARS_MAX).collect()
}

/// All files that the server configuration depends on.
fn files(settings: &Settings) -> Result<Vec<PathBuf>> {
    let mut files = settings.server_pair()?.files();
    files.extend(settings.trusted_ca_file.clone());
    Ok(files)
}

fn load_configs(settings: &Settings, revocations: Option<Arc<Revocations>>) -> Result<Loaded> {
    let provider = suites::provider(&settings.cipher_suites)?;
    let key = Arc::new(SingleCertAndKey::from(load::certified_key(settings.server_pair()?, &provider)?));
    let verifier = settings
        .verifies_clients()
        .then(|| ClientVerifier::new(settings, &provider, revocations))
        .transpose()?;
    let trusted = settings
        .trusted_ca_file
        .as_ref()
        .and(verifier.as_ref())
        .map(|verifier| Arc::clone(&verifier.trusted));
    let verifier: Arc<dyn ClientCertVerifier> = match verifier {
        Some(verifier) => Arc::new(verifier),
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let config = |provider| -> Result<_> {
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&settings.versions())
            .map_err(|error| Error::settings(error.to_string()))?
            .with_client_cert_verifier(Arc::clone(&verifier))
            .with_cert_resolver(key.clone());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        // A resumed session would skip verification, even if its certificate has been revoked since. Go clients
        // never request resumption.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    };
    let mut without_p384 = CryptoProvider::clone(&provider);
    without_p384.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    Ok(Loaded {
        without_p384: config(Arc::new(without_p384))?,
        with_all_groups: config(provider)?,
        trusted,
        validities: Validity::of_files(settings.cert_file.as_deref(), settings.trusted_ca_file.as_deref()),
    })
}
