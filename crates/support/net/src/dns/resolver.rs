use std::fmt;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hickory_resolver::config::{
    ConnectionConfig, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts,
};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::op::Query;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::{Hosts, TokioResolver, system_conf};

use super::error::{Error, Result};

/// Looks names up in the hosts file and then in DNS.
#[derive(Clone)]
pub struct Resolver {
    resolver: TokioResolver,
    hosts: Arc<Hosts>,
    /// The DNS servers' addresses, for errors.
    servers: String,
}

/// Where a service is served, by one SRV record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Service {
    /// Lower ones are to be tried first.
    pub priority: u16,
    /// The host, with a final dot: as such it is looked up without the search domains of this host.
    pub target: String,
    /// Its port.
    pub port: u16,
    /// Its share of the clients among services of the same priority.
    pub weight: u16,
}

impl Resolver {
    /// Reads the configuration of this host. What is not there is left to the defaults.
    ///
    /// # Errors
    /// `/etc/resolv.conf` makes no sense.
    pub fn system() -> Result<Self> {
        let read = |path| fs::read(path).unwrap_or_default();
        Self::configured(&read("/etc/resolv.conf"), &read("/etc/hosts"))
    }

    /// Asks one DNS server, and reads no files.
    ///
    /// # Errors
    /// The resolver cannot be set up.
    pub fn with_server(server: SocketAddr) -> Result<Self> {
        Self::with_search(server, &[])
    }

    /// Asks one DNS server, with these search domains.
    ///
    /// # Errors
    /// A domain is invalid, or the resolver cannot be set up.
    pub fn with_search(server: SocketAddr, domains: &[&str]) -> Result<Self> {
        let parse =
            |domain: &&str| Name::from_utf8(domain).map_err(|error| Error::Invalid(error.to_string()));
        let search = domains.iter().map(parse).collect::<Result<_>>()?;
        let connections = [ConnectionConfig::udp(), ConnectionConfig::tcp()].map(|mut connection| {
            connection.port = server.port();
            connection
        });
        let server = NameServerConfig::new(server.ip(), true, connections.into());
        let config = ResolverConfig::from_parts(None, search, vec![server]);
        Self::build(config, ResolverOpts::default(), "")
    }

    fn configured(resolv_conf: &[u8], hosts: &[u8]) -> Result<Self> {
        // Comments may be in other encodings than UTF-8.
        let resolv_conf = String::from_utf8_lossy(resolv_conf);
        let hosts = String::from_utf8_lossy(hosts);
        let (config, options) = system_config(&resolv_conf)?;
        Self::build(config, options, &hosts)
    }

    fn build(config: ResolverConfig, mut options: ResolverOpts, hosts: &str) -> Result<Self> {
        let servers = config.name_servers().iter().map(|server| {
            let port = server.connections.first().map_or(53, |connection| connection.port);
            SocketAddr::new(server.ip, port).to_string()
        });
        let servers = servers.collect::<Vec<_>>().join(", ");
        options.use_hosts_file = ResolveHosts::Never;
        // For the configuration file the first attempt is one of them.
        options.attempts = options.attempts.saturating_sub(1);
        let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        *builder.options_mut() = options;
        let mut resolver = builder.build().map_err(|error| Error::Invalid(error.to_string()))?;
        let mut known = Hosts::default();
        known.read_hosts_conf(hosts.as_bytes()).map_err(|error| Error::Invalid(error.to_string()))?;
        let hosts = Arc::new(known);
        resolver.set_hosts(Arc::clone(&hosts));
        Ok(Self { resolver, hosts, servers })
    }

    fn error(&self, name: &str) -> impl Fn(NetError) -> Error {
        move |error| Error::of(&error, name, &self.servers)
    }

    /// Where a service is served, the first to be tried first. A name without a final dot is also looked up in the
    /// search domains.
    ///
    /// # Errors
    /// There are no records of that name, or no server answers.
    pub async fn services(&self, name: &str) -> Result<Vec<Service>> {
        let found = self.resolver.srv_lookup(name).await.map_err(self.error(name))?;
        let services = found.answers().iter().filter_map(|record| match &record.data {
            RData::SRV(srv) => {
                let target = format!("{}.", srv.target.to_utf8().trim_end_matches('.'));
                Some(Service { priority: srv.priority, target, port: srv.port, weight: srv.weight })
            }
            _ => None,
        });
        let mut services: Vec<Service> = services.collect();
        services.sort();
        Ok(services)
    }

    /// Returns all addresses of a host, IPv4 first: those in the hosts file, or else those in DNS. An address
    /// stands for itself.
    ///
    /// # Errors
    /// There are none, or no server answers.
    pub async fn addresses(&self, host: &str) -> Result<Vec<IpAddr>> {
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }
        let known = self.addresses_in_file(host);
        if !known.is_empty() {
            return Ok(known);
        }
        let found = self.resolver.lookup_ip(host).await.map_err(self.error(host))?;
        let mut addresses: Vec<IpAddr> = found.iter().collect();
        addresses.sort_by_key(IpAddr::is_ipv6);
        if addresses.is_empty() {
            return Err(Error::NotFound { name: host.trim_end_matches('.').to_owned() });
        }
        Ok(addresses)
    }

    /// hickory's own lookup would ask DNS for the kind of address that the file lacks, and wait for an answer
    /// where there is no DNS.
    fn addresses_in_file(&self, host: &str) -> Vec<IpAddr> {
        let Ok(name) = Name::from_utf8(host) else { return Vec::new() };
        let mut addresses = Vec::new();
        for kind in [RecordType::A, RecordType::AAAA] {
            if let Some(found) = self.hosts.lookup_static_host(&Query::query(name.clone(), kind)) {
                addresses.extend(found.answers().iter().filter_map(|record| record.data.ip_addr()));
            }
        }
        addresses
    }

    /// All names of an address, without final dots: those in the hosts file, or else those in DNS.
    ///
    /// # Errors
    /// There are none, or no server answers.
    pub async fn names(&self, address: IpAddr) -> Result<Vec<String>> {
        let found = self.resolver.reverse_lookup(address).await.map_err(self.error(&address.to_string()))?;
        let names = found.answers().iter().filter_map(|record| match &record.data {
            RData::PTR(name) => Some(name.to_utf8().trim_end_matches('.').to_owned()),
            _ => None,
        });
        Ok(names.collect())
    }
}

/// Like Go, this uses the servers on loopback if the file names none.
#[cfg(not(target_vendor = "apple"))]
fn system_config(resolv_conf: &str) -> Result<(ResolverConfig, ResolverOpts)> {
    const LOCAL_SERVERS: &str = "\nnameserver 127.0.0.1\nnameserver ::1\n";
    system_conf::parse_resolv_conf(resolv_conf)
        .or_else(|_| system_conf::parse_resolv_conf(format!("{resolv_conf}{LOCAL_SERVERS}")))
        .map_err(|error| Error::Invalid(format!("read /etc/resolv.conf: {error}")))
}

/// macOS keeps its DNS servers in a database instead of the file. A laptop without a network has none, and must still
/// find the names in the hosts file.
#[cfg(target_vendor = "apple")]
fn system_config(_resolv_conf: &str) -> Result<(ResolverConfig, ResolverOpts)> {
    Ok(system_conf::read_system_conf().unwrap_or_else(|_| {
        let local = NameServerConfig::udp_and_tcp([127, 0, 0, 1].into());
        (ResolverConfig::from_parts(None, Vec::new(), vec![local]), ResolverOpts::default())
    }))
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").field("servers", &self.servers).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dns::testing;

    const ZONE: testing::Zone = &[
        ("_etcd-server._tcp.example.org.", "SRV 1 2380 m2.example.org."),
        ("_etcd-server._tcp.example.org.", "SRV 0 2380 m1.example.org."),
        ("m1.example.org.", "AAAA 2001:db8::1"),
        ("m1.example.org.", "A 10.0.0.1"),
        ("1.0.0.10.in-addr.arpa.", "PTR m1.example.org."),
        ("1.0.0.10.in-addr.arpa.", "PTR www.example.org."),
    ];

    async fn resolver() -> Resolver {
        Resolver::with_server(testing::serve(ZONE).await).unwrap()
    }

    #[tokio::test]
    async fn services_are_in_the_order_of_their_priority() {
        let services = resolver().await.services("_etcd-server._tcp.example.org.").await.unwrap();
        let targets: Vec<&str> = services.iter().map(|service| service.target.as_str()).collect();
        assert_eq!(targets, ["m1.example.org.", "m2.example.org."]);
    }

    #[tokio::test]
    async fn a_host_has_all_its_addresses_and_an_address_all_its_names() {
        let resolver = resolver().await;
        let addresses: [IpAddr; 2] = [[10, 0, 0, 1].into(), "2001:db8::1".parse().unwrap()];
        assert_eq!(resolver.addresses("m1.example.org.").await.unwrap(), addresses);
        let mut names = resolver.names(addresses[0]).await.unwrap();
        names.sort();
        assert_eq!(names, ["m1.example.org", "www.example.org"]);
    }

    #[tokio::test]
    async fn the_hosts_file_gives_every_name_of_an_address() {
        let hosts = b"10.0.0.9 node9 node9.example.org\n10.0.0.9 etcd.example.org # again\n";
        let resolver = Resolver::configured(b"nameserver 127.0.0.1", hosts).unwrap();
        let mut names = resolver.names([10, 0, 0, 9].into()).await.unwrap();
        names.sort();
        assert_eq!(names, ["etcd.example.org", "node9", "node9.example.org"]);
        assert_eq!(resolver.addresses("NODE9").await.unwrap(), [IpAddr::from([10, 0, 0, 9])]);
    }

    /// A comment in Latin-1 made the whole hosts file unusable.
    #[cfg(not(target_vendor = "apple"))]
    #[tokio::test]
    async fn files_may_contain_comments_that_are_not_utf8() {
        let resolv_conf = b"# B\xfcro\nnameserver 127.0.0.1\n";
        let hosts = b"# B\xfcro\n10.0.0.9 node9 # B\xfcro\n";
        let resolver = Resolver::configured(resolv_conf, hosts).unwrap();
        assert_eq!(resolver.servers, "127.0.0.1:53");
        assert_eq!(resolver.addresses("node9").await.unwrap(), [IpAddr::from([10, 0, 0, 9])]);
    }

    #[cfg(not(target_vendor = "apple"))]
    #[test]
    fn without_a_nameserver_the_one_on_this_host_is_asked() {
        for text in ["", "search example.org\noptions ndots:2\n"] {
            let resolver = Resolver::configured(text.as_bytes(), b"").unwrap();
            assert_eq!(resolver.servers, "127.0.0.1:53, [::1]:53", "{text:?}");
        }
        let resolver = Resolver::configured(b"nameserver 10.0.0.53\n", b"").unwrap();
        assert_eq!(resolver.servers, "10.0.0.53:53");
    }

    #[tokio::test]
    async fn an_error_names_what_is_missing() {
        let failure = resolver().await.addresses("m9.example.org.").await.unwrap_err();
        assert_eq!(failure.to_string(), "lookup m9.example.org: no such host");
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_names_the_server_that_does_not_answer() {
        let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap();
        let failure = Resolver::with_server(address).unwrap().addresses("m1.example.org.").await.unwrap_err();
        assert_eq!(
            failure.to_string(),
            format!("lookup m1.example.org: no answer from DNS server {address}")
        );
    }
}
