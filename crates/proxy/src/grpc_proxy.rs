//! The gRPC proxy: its start, its connections to the members, and its listeners.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, ConnectOptions, Namespace, TlsOptions};
use serve::{MemoryLimit, Port, TcpSource};
use tls::{Acceptor, Connector, Settings, Side, Version};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::calls::Calls;
use crate::discovery;
use crate::error::{Error, Result};
use crate::flags::{ClientOptions, GrpcProxyOptions};
use crate::http::Http;
use crate::lanes::IDLE_MAX;
use crate::members::Members;
use crate::renewals::Renewals;
use crate::shared::Shared;
use crate::upstream::Upstream;
use crate::watch::Hub;

/// File descriptors for the process itself, for the port for metrics, and for the proxy's own client.
const OWN_FILES: u64 = 64;

/// A running gRPC proxy. Dropping it closes all its connections.
pub struct GrpcProxy {
    address: SocketAddr,
    metrics_address: Option<SocketAddr>,
    http: Arc<Http>,
    listeners: JoinSet<()>,
    /// The ports serve until this is dropped.
    _running: watch::Sender<bool>,
}

impl GrpcProxy {
    /// Finds the members, and starts to serve clients. Connections to members are opened when they are needed.
    ///
    /// # Errors
    /// An option or a file is invalid, or an address cannot be listened on.
    pub async fn start(options: GrpcProxyOptions) -> Result<Self> {
        options.check()?;
        for (flag, reason) in options.ignored() {
            tracing::warn!(flag, reason, "the flag has no effect");
        }
        let acceptor = acceptor(&options)?;
        let (listener, address) = listen(&options.clients.listen_addr).await?;
        tracing::info!(%address, "listening for gRPC proxy client requests");
        let http = Arc::new(connect(&options).await?);
        let mut listeners = JoinSet::from_iter([close_idle_lanes(http.clone())]);
        let memory = MemoryLimit::default();
        let (running, stopping) = watch::channel(false);
        let metrics_address = match metrics_listener(&options).await? {
            Some((listener, address, is_secure)) => {
                let http = http.clone();
                let acceptor = acceptor.clone().filter(|_| is_secure);
                let answer = move |request: ::http::Request<_>| {
                    let http = http.clone();
                    async move { http.answer_plain(request.method(), request.uri()).await }
                };
                let source = TcpSource::new(listener, acceptor);
                listeners.spawn(serve::metrics(source, memory.clone(), answer, stopping.clone()));
                Some(address)
            }
            None => None,
        };
        let interval = options.cluster.endpoints_auto_sync_interval;
        if !interval.is_zero() {
            listeners.spawn(follow_members(http.clone(), connect_options(&options, Vec::new()), interval));
        }
        let members = http.calls.upstream.client().endpoints().len();
        let for_clients = http.clone();
        let answer = move |request| for_clients.clone().answer(request);
        listeners.spawn(port(&options.clients, members).serve(
            TcpSource::new(listener, acceptor),
            memory,
            answer,
            stopping,
        ));
        tracing::info!(%address, "started gRPC proxy");
        Ok(Self { address, metrics_address, http, listeners, _running: running })
    }

    /// The address for clients.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The additional address for metrics, if there is one.
    #[must_use]
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        self.metrics_address
    }

    /// Serves clients until the future is dropped.
    pub async fn run(&mut self) {
        while self.listeners.join_next().await.is_some() {}
    }

    /// Removes the registration of this proxy, and closes all connections.
    pub async fn shutdown(self) {
        self.http.calls.members.close().await;
    }
}

impl fmt::Debug for GrpcProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcProxy").field("address", &self.address).finish_non_exhaustive()
    }
}

/// The port for clients. A busy client takes one file descriptor, and one more for each of the `members`.
fn port(options: &ClientOptions, members: usize) -> Port {
    let connections_max = (serve::file_limit().saturating_sub(OWN_FILES) / (1 + members as u64)).max(1);
    Port::clients(usize::try_from(connections_max).unwrap_or(usize::MAX), options.max_concurrent_streams)
        .ping(options.grpc_keepalive_interval, options.grpc_keepalive_timeout)
        .for_grpc()
        .lending_memory()
}

async fn listen(address: &str) -> Result<(TcpListener, SocketAddr)> {
    net::listen(address).await.map_err(|source| Error::Listen { address: address.to_owned(), source })
}

/// The listener for metrics, and whether it uses TLS.
async fn metrics_listener(options: &GrpcProxyOptions) -> Result<Option<(TcpListener, SocketAddr, bool)>> {
    let url = options.clients.metrics_addr.as_str();
    if url.is_empty() {
        return Ok(None);
    }
    let (is_secure, address) = match url.split_once("://") {
        Some(("http", address)) => (false, address),
        Some(("https", address)) => (true, address),
        _ => return Err(Error::option(format!("cannot parse {url:?}: it must be http://HOST:PORT"))),
    };
    if is_secure && !options.listen_tls.is_enabled() {
        return Err(Error::option(format!("{url} needs --cert-file and --key-file, or --auto-tls")));
    }
    let (listener, bound) = listen(address.trim_end_matches('/')).await?;
    tracing::info!(address = url, "gRPC proxy listening for metrics");
    Ok(Some((listener, bound, is_secure)))
}

/// What accepts TLS connections of clients; `None` without TLS.
fn acceptor(options: &GrpcProxyOptions) -> Result<Option<Arc<Acceptor>>> {
    let tls = &options.listen_tls;
    if !tls.is_enabled() {
        return Ok(None);
    }
    let own = if tls.cert_file.is_none() && tls.key_file.is_none() && tls.trusted_ca_file.is_none() {
        let host = options.clients.listen_addr.rsplit_once(':').map_or("", |(host, _)| host);
        let host = host.trim_matches(['[', ']']).to_owned();
        tls::self_signed(&tls.data_dir.join("fixtures/proxy"), &[host], tls.self_signed_cert_validity)?
    } else {
        Settings {
            cert_file: tls.cert_file.clone(),
            key_file: tls.key_file.clone(),
            trusted_ca_file: tls.trusted_ca_file.clone(),
            ..Settings::default()
        }
    };
    let settings = Settings {
        crl_file: tls.client_crl_file.clone(),
        cipher_suites: tls.listen_cipher_suites.iter().filter(|name| !name.is_empty()).cloned().collect(),
        min_version: version(&tls.tls_min_version, Version::Tls12)?,
        max_version: version(&tls.tls_max_version, Version::Tls13)?,
        ..own
    };
    tracing::info!(tls_info = %settings, "gRPC proxy server TLS");
    Ok(Some(Arc::new(Acceptor::new(settings, Side::Client)?)))
}

/// The version with this name; an empty one stands for the default.
pub(crate) fn version(name: &str, default: Version) -> tls::Result<Version> {
    if name.is_empty() { Ok(default) } else { Version::parse(name) }
}

fn connect_options(options: &GrpcProxyOptions, endpoints: Vec<String>) -> ConnectOptions {
    let members = &options.cluster;
    let tls = &options.tls;
    let mut connect = ConnectOptions::new(endpoints)
        .connect_timeout(Duration::from_secs(5))
        .keepalive_timeout(members.dial_keepalive_timeout)
        .keepalive_while_idle(members.permit_without_stream);
    if !members.dial_keepalive_time.is_zero() {
        connect = connect.keepalive_time(members.dial_keepalive_time);
    }
    if tls.is_enabled() {
        let mut to_members = TlsOptions::new().insecure_skip_verify(tls.insecure_skip_tls_verify);
        if let Some(path) = &tls.cacert {
            to_members = to_members.ca_file(path);
        }
        if let (Some(cert), Some(key)) = (&tls.cert, &tls.key) {
            to_members = to_members.certificate_files(cert, key);
        }
        connect = connect.tls(to_members);
    }
    connect
}

async fn connect(options: &GrpcProxyOptions) -> Result<Http> {
    let tls = &options.tls;
    if tls.insecure_skip_tls_verify {
        tracing::warn!("--insecure-skip-tls-verify: the certificates of members are not verified");
    }
    if let Some(path) = &tls.cert {
        check_common_name(path)?;
    }
    let settings = Settings {
        cert_file: tls.cert.clone(),
        key_file: tls.key.clone(),
        trusted_ca_file: tls.cacert.clone(),
        insecure_skip_verify: tls.insecure_skip_tls_verify,
        ..Settings::default()
    };
    let found = discovery::discover(&options.cluster.members, tls.cacert.as_deref()).await?;
    let scheme = |is_secure| if is_secure { "https" } else { "http" };
    let mut endpoints: Vec<String> =
        found.iter().map(|found| format!("{}://{}", scheme(found.is_secure), found.address())).collect();
    if endpoints.is_empty() {
        let named = options.cluster.members.endpoints.iter().map(|endpoint| endpoint.trim().to_owned());
        endpoints = named.filter(|endpoint| !endpoint.is_empty()).collect();
    }
    let is_secure = match endpoints.first().and_then(|first| first.split_once("://")) {
        Some((scheme, _)) => scheme == "https",
        None => tls.is_enabled(),
    };
    let client = Client::connect(connect_options(options, endpoints)).await?;
    let upstream =
        Upstream::new(client.clone(), options.cluster.max_send_bytes, options.cluster.max_recv_bytes);
    let namespace = Namespace::new(options.namespace.clone());
    let place = (!options.resolver_prefix.is_empty())
        .then(|| (format!("{}{}", options.namespace, options.resolver_prefix), options.resolver_ttl));
    let members = Members::new(options.advertise_client_url.clone(), place);
    members.register(&client);
    let renewals = Arc::new(Renewals::new(upstream.clone()));
    let calls = Calls {
        hub: Arc::new(Hub::new(upstream.clone(), namespace.clone())),
        upstream,
        namespace,
        members,
        is_ordered: options.experimental.experimental_serializable_ordering,
        is_logged: options.experimental.experimental_enable_grpc_logging,
        ranges: Shared::cache(),
        renewals,
        changes: Default::default(),
        revision: Default::default(),
        cache_hits: Default::default(),
        cache_misses: Default::default(),
    };
    Ok(Http {
        calls: Arc::new(calls),
        connector: Connector::http1(settings)?,
        is_secure,
        has_profiles: options.experimental.enable_pprof,
    })
}

async fn close_idle_lanes(http: Arc<Http>) {
    loop {
        tokio::time::sleep(IDLE_MAX / 4).await;
        http.calls.upstream.lanes().close_idle();
    }
}

/// Connects to the members that the cluster has now, at this interval.
async fn follow_members(http: Arc<Http>, options: ConnectOptions, interval: Duration) {
    let mut known: Vec<String> = http.calls.upstream.client().endpoints().to_vec();
    loop {
        tokio::time::sleep(interval).await;
        let members = match http.calls.upstream.client().members().await {
            Ok(list) => list.members,
            Err(error) => {
                tracing::warn!(%error, "cannot read the members of the cluster");
                continue;
            }
        };
        let voters = members.into_iter().filter(|member| !member.is_learner);
        let mut endpoints: Vec<String> = voters.flat_map(|member| member.client_ur_ls).collect();
        endpoints.sort_unstable();
        if endpoints.is_empty() || endpoints == known {
            continue;
        }
        match Client::connect(options.clone().with_endpoints(endpoints.clone())).await {
            Ok(client) => {
                tracing::info!(endpoints = endpoints.join(","), "the members of the cluster have changed");
                http.calls.members.register(&client);
                http.calls.upstream.replace(client);
                known = endpoints;
            }
            Err(error) => tracing::warn!(%error, "cannot connect to the members of the cluster"),
        }
    }
}

/// Refuses a certificate with a common name. Members would take it for the name of a user, and all clients of
/// the proxy for that user.
fn check_common_name(path: &Path) -> Result<()> {
    let invalid = |reason: String| Error::option(format!("{}: {reason}", path.display()));
    let text = tls::key_text(&std::fs::read(path).map_err(|error| invalid(error.to_string()))?);
    let (_, pem) =
        x509_parser::pem::parse_x509_pem(text.as_bytes()).map_err(|error| invalid(error.to_string()))?;
    let certificate = pem.parse_x509().map_err(|error| invalid(error.to_string()))?;
    let name = certificate.subject().iter_common_name().find_map(|name| name.as_str().ok());
    match name.filter(|name| !name.is_empty()) {
        Some(name) => {
            Err(Error::option(format!("cert has non empty Common Name ({name}): {}", path.display())))
        }
        None => Ok(()),
    }
}
