//! `--discovery-srv`: discovers endpoints from the SRV records of a domain.
//!
//! `_etcd-client-ssl._tcp.DOMAIN` lists endpoints with TLS, `_etcd-client._tcp.DOMAIN` those without. A
//! service name is appended to the first label: `_etcd-client-NAME`.

use net::dns::Resolver;

use crate::failure::{Failure, Result};

/// The endpoints of a domain, those with TLS first. Empty if the lookup succeeds without SRV records.
pub(crate) async fn endpoints(domain: &str, service_name: &str) -> Result<Vec<String>> {
    let resolver =
        Resolver::system().map_err(|error| Failure::error(format!("dns lookup errors: {error}")))?;
    endpoints_from(&resolver, domain, service_name).await
}

async fn endpoints_from(resolver: &Resolver, domain: &str, service_name: &str) -> Result<Vec<String>> {
    let suffix = if service_name.is_empty() { String::new() } else { format!("-{service_name}") };
    let look_up = async |service: &str, scheme: &str| {
        let places = resolver.services(&format!("_{service}{suffix}._tcp.{domain}")).await?;
        let url = |place: net::dns::Service| {
            format!("{scheme}://{}:{}", place.target.trim_end_matches('.'), place.port)
        };
        Ok(places.into_iter().map(url).collect::<Vec<_>>())
    };
    let with_tls: net::dns::Result<_> = look_up("etcd-client-ssl", "https").await;
    let without: net::dns::Result<_> = look_up("etcd-client", "http").await;
    match (with_tls, without) {
        (Err(first), Err(second)) => Err(Failure::error(format!("dns lookup errors: {first} and {second}"))),
        (with_tls, without) => Ok([with_tls.unwrap_or_default(), without.unwrap_or_default()].concat()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ZONE: net::dns::testing::Zone = &[
        ("_etcd-client-ssl._tcp.example.org.", "SRV 2 2379 b.example.org."),
        ("_etcd-client-ssl._tcp.example.org.", "SRV 1 2379 a.example.org."),
        ("_etcd-client._tcp.example.org.", "SRV 1 2379 c.example.org."),
        ("_etcd-client-x._tcp.example.org.", "SRV 1 2379 d.example.org."),
    ];

    async fn found(domain: &str, service_name: &str) -> Result<Vec<String>> {
        let resolver = Resolver::with_search(net::dns::testing::serve(ZONE).await, &["net", "org"]).unwrap();
        endpoints_from(&resolver, domain, service_name).await
    }

    #[tokio::test]
    async fn endpoints_with_tls_come_first_and_are_sorted_by_priority() {
        let all = ["https://a.example.org:2379", "https://b.example.org:2379", "http://c.example.org:2379"];
        assert_eq!(found("example.org", "").await.unwrap(), all);
        assert_eq!(found("example.org.", "x").await.unwrap(), ["http://d.example.org:2379"]);
    }

    #[tokio::test]
    async fn a_domain_without_a_final_dot_is_completed_by_the_search_domains() {
        assert_eq!(found("example", "x").await.unwrap(), ["http://d.example.org:2379"]);
        found("example.", "x").await.unwrap_err();
    }

    #[tokio::test]
    async fn a_domain_without_records_fails_with_both_lookup_errors() {
        let failure = found("example.com", "").await.unwrap_err();
        assert_eq!(
            failure.message.as_deref(),
            Some(
                "dns lookup errors: lookup _etcd-client-ssl._tcp.example.com: no such host \
                 and lookup _etcd-client._tcp.example.com: no such host"
            )
        );
        assert_eq!(failure.code, 1);
    }
}
