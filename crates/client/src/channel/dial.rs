//! Opens connections: TCP or a Unix socket, with or without TLS.
//!
//! tonic calls a service that connects and performs the handshake; it opens only plain Unix sockets itself.
//! The service applies the connect timeout itself. If tonic did, a timeout would look like a
//! broken connection, on which a request may have been sent.

use std::borrow::Cow;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tls::Connector;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};
use tower::{BoxError, service_fn};

use super::refusal::{LastRejection, Refused, Unconfirmed};
use crate::options::Opener;
use crate::{ConnectOptions, Error, Result};

/// The scheme of an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scheme {
    /// `http://`: without TLS.
    Plain,
    /// `https://` and `unixs:`: with TLS.
    Secure,
    /// No scheme, or `unix:`: the options or the first endpoint decide about TLS.
    Either,
}

#[derive(Debug, PartialEq, Eq)]
enum Place<'a> {
    /// `host:port`.
    Tcp(Cow<'a, str>),
    Unix(&'a str),
}

/// A parsed endpoint.
#[derive(Debug, PartialEq, Eq)]
struct Target<'a> {
    scheme: Scheme,
    place: Place<'a>,
}

impl<'a> Target<'a> {
    fn parse(endpoint: &'a str) -> Result<Self> {
        let unix = |rest: &'a str| Place::Unix(rest.strip_prefix("//").unwrap_or(rest));
        if let Some(rest) = endpoint.strip_prefix("unix:") {
            return Ok(Self { scheme: Scheme::Either, place: unix(rest) });
        }
        if let Some(rest) = endpoint.strip_prefix("unixs:") {
            return Ok(Self { scheme: Scheme::Secure, place: unix(rest) });
        }
        let (scheme, address) = match endpoint.split_once("://") {
            None => (Scheme::Either, endpoint),
            Some(("http", address)) => (Scheme::Plain, address),
            Some(("https", address)) => (Scheme::Secure, address),
            Some((other, _)) => {
                return Err(Error::BadEndpoint {
                    endpoint: endpoint.to_owned(),
                    reason: format!("scheme {other:?} is not http, https, unix or unixs"),
                });
            }
        };
        Ok(Self { scheme, place: Place::Tcp(dialed(address.trim_end_matches('/'))) })
    }

    fn is_local(&self) -> bool {
        let host = self.host();
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        matches!(self.place, Place::Unix(_))
            || host == "localhost"
            || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
    }

    /// The name for which the server's certificate must be valid, unless the options set another.
    fn host(&self) -> String {
        let authority = match &self.place {
            Place::Tcp(address) => address,
            Place::Unix(path) => path.rsplit('/').next().unwrap_or(path),
        };
        match authority.rsplit_once(':') {
            Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host.to_owned(),
            _ => authority.to_owned(),
        }
    }
}

/// Opens channels to endpoints with the same options.
#[derive(Debug)]
pub(crate) struct Dialer {
    /// Performs TLS handshakes; `None` if no endpoint uses TLS.
    connector: Option<Arc<Connector>>,
    /// Whether endpoints without a scheme use TLS.
    secure: bool,
}

impl Dialer {
    /// The scheme of the first endpoint decides whether endpoints without one use TLS. If the first has none
    /// either, they use TLS if TLS options are given.
    pub(crate) fn new(options: &ConnectOptions) -> Result<Self> {
        let first = match options.endpoints.first() {
            Some(endpoint) => Target::parse(endpoint)?.scheme,
            None => Scheme::Either,
        };
        let secure = match first {
            Scheme::Plain => false,
            Scheme::Secure => true,
            Scheme::Either => options.tls.is_some(),
        };
        let mut named = options.endpoints.iter().map(|endpoint| Target::parse(endpoint));
        let wanted = options.tls.is_some()
            || named.any(|target| target.is_ok_and(|target| target.scheme == Scheme::Secure));
        let connector = match wanted {
            true => {
                let connector = options.tls.clone().unwrap_or_default().into_connector();
                Some(Arc::new(connector.map_err(|error| Error::Tls(error.to_string()))?))
            }
            false => None,
        };
        Ok(Self { connector, secure })
    }

    /// Whether the client may add a URL that a member advertises to the `given` endpoints. The URL must be another place,
    /// and must not give up TLS. A URL such as `http://localhost:2379` would reach the client's host, not the member's.
    pub(crate) fn may_add(&self, url: &str, given: &[String]) -> bool {
        let Ok(url) = Target::parse(url) else { return false };
        let given: Vec<_> = given.iter().filter_map(|endpoint| Target::parse(endpoint).ok()).collect();
        let uses_tls = |target: &Target<'_>| {
            target.scheme == Scheme::Secure || (target.scheme == Scheme::Either && self.secure)
        };
        given.iter().all(|given| given.place != url.place && (uses_tls(&url) || !uses_tls(given)))
            && (!url.is_local() || given.iter().any(Target::is_local))
    }

    /// Opens a channel that connects on first use. `last` records a rejected TLS connection.
    pub(crate) fn open(
        &self,
        endpoint: &str,
        options: &ConnectOptions,
        last: &LastRejection,
    ) -> Result<Channel> {
        if let Some(Opener { open, only }) = &options.opener
            && only.is_none_or(|only| only == endpoint)
        {
            let transport = transport("http://localhost", options)
                .map_err(|reason| Error::BadEndpoint { endpoint: endpoint.to_owned(), reason })?;
            let open = Arc::clone(open);
            let endpoint = endpoint.to_owned();
            let limit = options.connect_timeout;
            let dial = move |_| {
                let opening = open(endpoint.clone());
                async move { within(limit, opening).await.map(TokioIo::new) }
            };
            return Ok(transport.connect_with_connector_lazy(service_fn(dial)));
        }
        let target = Target::parse(endpoint)?;
        let connector = match target.scheme {
            Scheme::Plain => None,
            Scheme::Secure => self.connector.clone(),
            Scheme::Either if self.secure => self.connector.clone(),
            Scheme::Either => None,
        };
        let uri = match (&target.place, &connector) {
            (Place::Tcp(address), Some(_)) => format!("https://{address}"),
            (Place::Tcp(address), None) => format!("http://{address}"),
            (Place::Unix(_), Some(_)) => "https://localhost".to_owned(),
            (Place::Unix(_), None) => endpoint.to_owned(),
        };
        let mut transport = transport(&uri, options)
            .map_err(|reason| Error::BadEndpoint { endpoint: endpoint.to_owned(), reason })?;
        let limit = options.connect_timeout;
        let connect = options.connect_tcp;
        let Some(connector) = connector else {
            if let Place::Tcp(address) = &target.place {
                let address = with_port(address, 80);
                let dial = move |_| {
                    let address = address.clone();
                    async move { within(limit, connect(&address)).await.map(TokioIo::new) }
                };
                return Ok(transport.connect_with_connector_lazy(service_fn(dial)));
            }
            if !limit.is_zero() {
                transport = transport.connect_timeout(limit);
            }
            return Ok(transport.connect_lazy());
        };
        let host = target.host();
        let last = last.clone();
        Ok(match target.place {
            Place::Tcp(address) => {
                let address = with_port(&address, 443);
                let dial = move |_| {
                    let connector = connector.clone();
                    let host = host.clone();
                    let address = address.clone();
                    let last = last.clone();
                    async move {
                        let stream = async { handshake(&connector, &host, connect(&address).await?).await };
                        accepted(within(limit, stream).await, last)
                    }
                };
                transport.connect_with_connector_lazy(service_fn(dial))
            }
            Place::Unix(path) => {
                let path = path.to_owned();
                let dial = move |_| {
                    let connector = connector.clone();
                    let host = host.clone();
                    let path = path.clone();
                    let last = last.clone();
                    async move {
                        let stream =
                            async { handshake(&connector, &host, UnixStream::connect(path).await?).await };
                        accepted(within(limit, stream).await, last)
                    }
                };
                transport.connect_with_connector_lazy(service_fn(dial))
            }
        })
    }
}

/// Applies the connect timeout; zero means no timeout.
async fn within<T>(limit: Duration, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    if limit.is_zero() {
        return step.await;
    }
    let late = || io::Error::new(io::ErrorKind::TimedOut, "connect timeout expired");
    tokio::time::timeout(limit, step).await.unwrap_or_else(|_| Err(late()))
}

/// Returns `HOST:PORT` of a URL without its scheme, which may have a user and a path, and may lack the port.
fn with_port(address: &str, default: u16) -> String {
    let address =
        address.split(['/', '?', '#']).next().and_then(|rest| rest.rsplit('@').next()).unwrap_or(address);
    let after_host = address.rsplit(']').next().unwrap_or(address);
    if after_host.contains(':') { address.to_owned() } else { format!("{address}:{default}") }
}

async fn handshake<S>(connector: &Connector, host: &str, stream: S) -> io::Result<tls::ClientStream<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    connector.connect(host, stream).await
}

/// Distinguishes a rejected handshake, for which a retry does not help, from a failed connection.
fn accepted<S: AsyncRead + Unpin>(
    connected: io::Result<S>,
    last: LastRejection,
) -> std::result::Result<TokioIo<Unconfirmed<S>>, BoxError> {
    match connected {
        Ok(stream) => Ok(TokioIo::new(Unconfirmed::new(stream, last))),
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput) => {
            Err(Box::new(Refused(error.to_string())))
        }
        Err(error) => Err(Box::new(error)),
    }
}

fn transport(uri: &str, options: &ConnectOptions) -> std::result::Result<Endpoint, String> {
    let mut transport = Endpoint::from_shared(uri.to_owned())
        .map_err(|error| error.to_string())?
        .keep_alive_timeout(options.keepalive_timeout)
        .keep_alive_while_idle(options.keepalive_while_idle)
        .initial_stream_window_size(1 << 20)
        // Calls that are not polled keep their part of the window and their place in the buffer. Other calls need the rest.
        .initial_connection_window_size(options.connection_window.unwrap_or(1 << 30))
        .buffer_size(1 << 20);
    if let Some(time) = options.keepalive_time {
        transport = transport.http2_keep_alive_interval(time);
    }
    Ok(transport)
}

/// Returns the address to connect to. As in Go, an address without a host, like `:2379`, means localhost.
#[must_use]
pub fn dialed(address: &str) -> Cow<'_, str> {
    if address.starts_with(':') { format!("localhost{address}").into() } else { address.into() }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::RangeRequest;
    use api::etcdserverpb::kv_client::KvClient;

    use super::*;
    use crate::TlsOptions;
    use crate::error::never_sent;

    #[test]
    fn endpoints_have_the_same_forms_as_in_etcd() {
        let target = |scheme, place| Target { scheme, place };
        for (endpoint, expected) in [
            ("127.0.0.1:2379", target(Scheme::Either, Place::Tcp("127.0.0.1:2379".into()))),
            ("http://a:1", target(Scheme::Plain, Place::Tcp("a:1".into()))),
            ("https://a:1/", target(Scheme::Secure, Place::Tcp("a:1".into()))),
            (":1", target(Scheme::Either, Place::Tcp("localhost:1".into()))),
            ("http://:1", target(Scheme::Plain, Place::Tcp("localhost:1".into()))),
            ("https://:1/", target(Scheme::Secure, Place::Tcp("localhost:1".into()))),
            ("unix:sock", target(Scheme::Either, Place::Unix("sock"))),
            ("unix://localhost:1", target(Scheme::Either, Place::Unix("localhost:1"))),
            ("unixs:///run/sock", target(Scheme::Secure, Place::Unix("/run/sock"))),
        ] {
            assert_eq!(Target::parse(endpoint).unwrap(), expected, "{endpoint}");
        }
        assert!(Target::parse("ftp://a:1").is_err());
    }

    #[test]
    fn the_certificate_must_be_valid_for_the_host_of_the_endpoint() {
        let host = |endpoint| Target::parse(endpoint).unwrap().host();
        assert_eq!(host("https://a.example:2379"), "a.example");
        assert_eq!(host("https://[::1]:2379"), "[::1]");
        assert_eq!(host("unixs:///run/localhost:1"), "localhost");
        assert_eq!(with_port("[::1]", 443), "[::1]:443");
        assert_eq!(with_port("a:1", 443), "a:1");
        assert_eq!(with_port("u:p@a/v3", 80), "a:80");
    }

    #[test]
    fn the_first_endpoint_and_the_options_decide_about_endpoints_without_a_scheme() {
        let secure = |endpoints: &[&str], tls: Option<TlsOptions>| {
            let mut options = ConnectOptions::new(endpoints.iter().copied());
            if let Some(tls) = tls {
                options = options.tls(tls);
            }
            Dialer::new(&options).unwrap().secure
        };
        let some = || Some(TlsOptions::new().insecure_skip_verify(true));
        assert!(!secure(&["a:1", "b:1"], None));
        assert!(secure(&["a:1"], some()));
        assert!(!secure(&["http://a:1", "b:1"], some()));
        assert!(secure(&["unix:sock"], some()));
    }

    #[test]
    fn an_advertised_url_must_not_give_up_tls_or_lead_to_this_host() {
        for (given, url, expected) in [
            ("a:1", "http://b:1", true),
            ("a:1", "http://a:1", false),
            ("https://a:1", "https://b:1", true),
            ("https://a:1", "http://b:1", false),
            ("a:1", "http://localhost:1", false),
            ("a:1", "http://0.0.0.0:1", false),
            ("a:1", "http://[::1]:1", false),
            ("127.0.0.1:1", "http://localhost:2", true),
            ("a:1", "ftp://b:1", false),
        ] {
            let options = ConnectOptions::new([given]);
            let dialer = Dialer { connector: None, secure: false };
            assert_eq!(dialer.may_add(url, &options.endpoints), expected, "{url} beside {given}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_handshake_timeout_means_that_no_request_was_sent() {
        // The kernel accepts connections to this socket, but no thread reads from them.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("https://{}", silent.local_addr().unwrap());
        let tls = TlsOptions::new().insecure_skip_verify(true);
        let options = ConnectOptions::new([endpoint.as_str()]).tls(tls);
        let channel =
            Dialer::new(&options).unwrap().open(&endpoint, &options, &LastRejection::default()).unwrap();
        let failure = KvClient::new(channel).range(RangeRequest::default()).await.unwrap_err();
        assert!(never_sent(&failure), "{failure:?}");
    }
}
