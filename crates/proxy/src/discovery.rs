//! `--discovery-srv`: finds the members by the SRV records of a domain.
//!
//! `_etcd-client-ssl._tcp.DOMAIN` names members with TLS, `_etcd-client._tcp.DOMAIN` those without. A
//! service name is appended to the first label: `_etcd-client-NAME`.

use std::path::Path;
use std::time::Duration;

use net::dns::{Resolver, Service};
use tls::{Connector, Settings};

use crate::error::{Error, Result};
use crate::flags::ClusterOptions;

/// How long a discovered member may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A member from an SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) is_secure: bool,
    pub(crate) service: Service,
}

impl Found {
    /// `host:port`, without the final dot of the host.
    pub(crate) fn address(&self) -> String {
        format!("{}:{}", self.service.target.trim_end_matches('.'), self.service.port)
    }
}

/// The members that `--discovery-srv` finds; none without that flag. Unless discovery may be insecure, those
/// that do not prove with a certificate that they belong to the domain are left out.
pub(crate) async fn discover(options: &ClusterOptions, ca_file: Option<&Path>) -> Result<Vec<Found>> {
    if options.discovery_srv.is_empty() {
        return Ok(Vec::new());
    }
    let resolver = Resolver::system().map_err(|error| Error::Discovery(error.to_string()))?;
    let domain = options.discovery_srv.trim_end_matches('.');
    let found = look_up(&resolver, &options.discovery_srv, &options.discovery_srv_name).await?;
    let endpoints: Vec<String> = found.iter().map(Found::address).collect();
    tracing::info!(srv_server = domain, endpoints = endpoints.join(","), "discovered cluster from SRV");
    if options.insecure_discovery {
        return Ok(found);
    }
    let connector = Connector::new(Settings {
        trusted_ca_file: ca_file.map(Path::to_owned),
        server_name: Some(domain.to_owned()),
        ..Settings::default()
    })?;
    let mut verified = Vec::new();
    for member in found {
        match verify(&connector, &member).await {
            Ok(()) => verified.push(member),
            Err(error) => {
                let endpoint = member.address();
                tracing::warn!(
                    srv_server = domain,
                    endpoint,
                    error,
                    "failed to validate discovered endpoint"
                );
            }
        }
    }
    Ok(verified)
}

async fn look_up(resolver: &Resolver, domain: &str, name: &str) -> Result<Vec<Found>> {
    let suffix = if name.is_empty() { String::new() } else { format!("-{name}") };
    let secure = resolver.services(&format!("_etcd-client-ssl{suffix}._tcp.{domain}")).await;
    let plain = resolver.services(&format!("_etcd-client{suffix}._tcp.{domain}")).await;
    if let (Err(first), Err(second)) = (&secure, &plain) {
        return Err(Error::Discovery(format!("dns lookup errors: {first} and {second}")));
    }
    let all = |is_secure, services: net::dns::Result<Vec<Service>>| {
        services.unwrap_or_default().into_iter().map(move |service| Found { is_secure, service })
    };
    Ok(all(true, secure).chain(all(false, plain)).collect())
}

async fn verify(connector: &Connector, member: &Found) -> std::result::Result<(), String> {
    if !member.is_secure {
        return Err("no TLS; --insecure-discovery accepts it".to_owned());
    }
    let address = member.address();
    let host = member.service.target.trim_end_matches('.');
    let connect = async { connector.connect(host, net::connect(&address).await?).await };
    match tokio::time::timeout(CONNECT_TIMEOUT, connect).await {
        Ok(connected) => connected.map(drop).map_err(|error| error.to_string()),
        Err(_) => Err("no answer".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ZONE: net::dns::testing::Zone = &[
        ("_etcd-client-ssl._tcp.example.org.", "SRV 1 2379 a.example.org."),
        ("_etcd-client._tcp.example.org.", "SRV 0 2379 b.example.org."),
        ("_etcd-client-x._tcp.example.org.", "SRV 0 2379 c.example.org."),
    ];

    async fn found(name: &str) -> Result<Vec<(bool, String)>> {
        let resolver = Resolver::with_server(net::dns::testing::serve(ZONE).await).unwrap();
        let found = look_up(&resolver, "example.org", name).await?;
        Ok(found.iter().map(|member| (member.is_secure, member.address())).collect())
    }

    #[tokio::test]
    async fn members_are_found_by_domain_and_service_name() {
        let both = [(true, "a.example.org:2379".to_owned()), (false, "b.example.org:2379".to_owned())];
        assert_eq!(found("").await.unwrap(), both);
        assert_eq!(found("x").await.unwrap(), [(false, "c.example.org:2379".to_owned())]);
        let missing = found("y").await.unwrap_err().to_string();
        assert!(missing.contains("lookup _etcd-client-ssl-y._tcp.example.org: no such host"), "{missing}");
    }

    #[tokio::test]
    async fn a_domain_without_a_final_dot_is_completed_by_the_search_domains() {
        let resolver = Resolver::with_search(net::dns::testing::serve(ZONE).await, &["net", "org"]).unwrap();
        assert_eq!(look_up(&resolver, "example", "x").await.unwrap()[0].address(), "c.example.org:2379");
        look_up(&resolver, "example.", "x").await.unwrap_err();
    }
}
