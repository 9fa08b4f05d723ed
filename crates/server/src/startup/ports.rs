//! Binds the addresses of a member.

use config::Config;

use crate::cluster::peer::PeerPort;
use crate::error::Result;
use crate::transport::listener::{Binding, Listener, Network};
use crate::transport::security::Security;
use crate::transport::serve::{Capacity, MemoryLimit, Traffic};

/// The listeners of a member. They are bound before anything else is done.
pub(super) struct Ports {
    pub(super) peers: PeerPort,
    pub(super) clients: Vec<(Listener, Traffic)>,
    /// Listeners that only serve metrics and health.
    pub(super) metrics: Vec<Listener>,
    /// The maximum number of connections for each client listener.
    pub(super) connections_max: usize,
    pub(super) memory: MemoryLimit,
    pub(super) security: Security,
}

impl Ports {
    /// # Errors
    /// Fails if an address cannot be used.
    pub(super) fn bind(
        config: &Config,
        security: &Security,
        capacity: Capacity,
        network: Option<&dyn Network>,
    ) -> Result<Self> {
        let binding = Binding { reuse_port: config.socket_reuse_port, network };
        let memory = MemoryLimit::default();
        let peers = PeerPort::open(
            &config.listen_peer_urls,
            security.peer.as_ref(),
            binding,
            capacity.peers,
            &memory,
        )?;
        let bind = |urls: &[String]| Listener::bind_all(urls, security.client.as_ref(), binding);
        let http = bind(&config.listen_client_http_urls)?;
        let traffic = if http.is_empty() { Traffic::Both } else { Traffic::Grpc };
        let clients = bind(&config.listen_client_urls)?.into_iter().map(|listener| (listener, traffic));
        let clients: Vec<_> =
            clients.chain(http.into_iter().map(|listener| (listener, Traffic::Http))).collect();
        let metrics = bind(&config.listen_metrics_urls)?;
        let connections_max = capacity.clients / clients.len().max(1);
        Ok(Self { peers, clients, metrics, connections_max, memory, security: security.clone() })
    }

    /// Makes a member without TLS and without other members advertise the addresses that it has bound.
    pub(super) fn advertise(&self, config: &mut Config) -> Result<()> {
        let url = |address| format!("http://{address}");
        let clients = self.clients.iter().filter_map(|(listener, _)| listener.address().transpose());
        config.advertise_client_urls = clients.map(|address| address.map(url)).collect::<Result<_>>()?;
        config.initial_advertise_peer_urls = self.peers.addresses.iter().copied().map(url).collect();
        let peers = config.initial_advertise_peer_urls.iter().map(|url| format!("{}={url}", config.name));
        config.initial_cluster = peers.collect::<Vec<_>>().join(",");
        Ok(())
    }
}
