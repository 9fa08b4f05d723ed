//! Connections to other members.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use config::url::{Address, Scheme, Url};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use raftlog::{Dial, Io};
use tls::{Connector, Settings};
use tokio::net::UnixStream;

use crate::error::Result;

/// Connects to the URLs of members, over TCP or Unix sockets, with or without TLS as the scheme says.
#[derive(Debug, Clone, Default)]
pub(crate) struct Dialler(Arc<DialSecurity>);

/// The TLS settings and their connector. Without settings, the connector is created for the first URL that
/// needs TLS.
#[derive(Debug, Default)]
struct DialSecurity {
    settings: Settings,
    connector: OnceLock<Connector>,
}

impl DialSecurity {
    fn connector(&self) -> tls::Result<&Connector> {
        if let Some(connector) = self.connector.get() {
            return Ok(connector);
        }
        let connector = Connector::new(self.settings.clone())?;
        Ok(self.connector.get_or_init(|| connector))
    }
}

impl Dialler {
    /// Creates a dialler with these TLS settings, and reads the files that they name.
    ///
    /// # Errors
    /// A file is missing or invalid.
    pub(crate) fn new(settings: Settings) -> Result<Self> {
        let asked = !settings.is_empty() || settings.trusted_ca_file.is_some();
        let security = DialSecurity { settings, connector: OnceLock::new() };
        if asked {
            security.connector()?;
        }
        Ok(Self(Arc::new(security)))
    }

    /// Like [`new`](Self::new), for HTTP/1.1. A client port of etcd speaks only the protocol of the TLS handshake.
    pub(crate) fn http1(settings: Settings) -> Result<Self> {
        let connector = Connector::http1(settings.clone())?.into();
        Ok(Self(Arc::new(DialSecurity { settings, connector })))
    }

    pub(super) fn validities(&self) -> Vec<tls::Validity> {
        self.0.connector.get().map(Connector::validities).unwrap_or_default()
    }

    pub(super) fn reload_error(&self) -> Option<String> {
        self.0.connector.get()?.reload_error()
    }

    async fn connect(self, url: String, timeout: Option<Duration>) -> io::Result<Box<dyn Io>> {
        let invalid = |why: config::Error| io::Error::new(io::ErrorKind::InvalidInput, why);
        let url = Url::parse(&url).map_err(invalid)?;
        match url.scheme() {
            Scheme::Http | Scheme::Https => {
                let stream = match timeout {
                    Some(timeout) => net::connect_to_peer_within(url.authority(), timeout).await?,
                    None => net::connect_to_peer(url.authority()).await?,
                };
                self.secure(&url, stream).await
            }
            Scheme::Unix | Scheme::Unixs => match url.address().map_err(invalid)? {
                Address::Unix(path) => self.secure(&url, UnixStream::connect(path).await?).await,
                Address::Tcp(_) => Err(invalid(config::Error::Config(format!("{url} has no socket path")))),
            },
        }
    }

    /// Does the TLS handshake if the URL's scheme requires it.
    async fn secure(&self, url: &Url, stream: impl Io + 'static) -> io::Result<Box<dyn Io>> {
        if !url.scheme().is_tls() {
            return Ok(Box::new(stream));
        }
        let connector = self.0.connector().map_err(|error| io::Error::other(error.to_string()))?;
        // The URL of a Unix socket has no host name. etcd uses `localhost`, too.
        let host = if url.host().is_empty() { "localhost" } else { url.host() };
        Ok(Box::new(connector.connect(host, stream).await?))
    }
}

impl Dial for Dialler {
    fn dial(&self, url: String) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        self.clone().connect(url, None).boxed()
    }

    fn dial_within(&self, url: String, timeout: Duration) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        self.clone().connect(url, Some(timeout)).boxed()
    }
}
