//! Checks whether two lists of URLs have the same addresses.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use config::url::Url;
use tokio::time::Instant;

use net::dns::Resolver;

/// The pause before a failed name lookup is repeated.
const RETRY: Duration = Duration::from_secs(1);

/// Compares two sorted lists of URLs as text, and if that fails by the addresses of their hosts. A host with
/// several addresses matches by any of them. Failed lookups are repeated until `patience` is over. As in
/// etcd, `localhost` is compared as text and not resolved.
///
/// # Errors
/// Returns the difference with etcd's message.
pub(super) async fn same(a: &[Url], b: &[Url], patience: Duration) -> Result<(), String> {
    if a.len() != b.len() {
        return Err(format!("len({}) != len({})", quoted(a), quoted(b)));
    }
    if a == b {
        return Ok(());
    }
    let begun = Instant::now();
    matched(&resolved(a, begun, patience).await?, resolved(b, begun, patience).await?)
}

/// Matches each URL with a different one of the other list that has a common address.
fn matched(these: &[Vec<String>], mut those: Vec<Vec<String>>) -> Result<(), String> {
    for one in these {
        match those.iter().position(|other| other.iter().any(|url| one.contains(url))) {
            Some(found) => drop(those.remove(found)),
            None => return Err(format!("resolved urls: {:?} != {:?}", one[0], those[0][0])),
        }
    }
    Ok(())
}

/// Formats a list of strings like Go's `%q`.
fn quoted(urls: &[Url]) -> String {
    let quoted: Vec<String> = urls.iter().map(|url| format!("{:?}", url.as_str())).collect();
    format!("[{}]", quoted.join(" "))
}

/// The URLs with their hosts replaced by each of the host's addresses, IPv4 first.
async fn resolved(urls: &[Url], begun: Instant, patience: Duration) -> Result<Vec<Vec<String>>, String> {
    let mut all = Vec::new();
    for url in urls {
        all.push(if url.scheme().is_unix() || url.host() == "localhost" {
            vec![url.to_string()]
        } else {
            let (scheme, _) = url.as_str().split_once(':').unwrap_or_default();
            let addresses = addresses(url, begun, patience).await?;
            let urls = addresses.iter().map(|ip| format!("{scheme}://{}", SocketAddr::new(*ip, url.port())));
            urls.collect()
        });
    }
    Ok(all)
}

async fn addresses(url: &Url, begun: Instant, patience: Duration) -> Result<Vec<IpAddr>, String> {
    loop {
        // Read the resolver configuration each time: while a host boots, its DNS servers may not be
        // configured yet.
        let error = match lookup(Resolver::system(), url.host()).await {
            Ok(addresses) => return Ok(addresses),
            Err(error) => error.to_string(),
        };
        if begun.elapsed() + RETRY > patience {
            return Err(error);
        }
        tracing::warn!(url = url.as_str(), error, "failed to resolve URL Host");
        tokio::time::sleep(RETRY).await;
    }
}

/// The addresses of a host from the hosts file or DNS, or else from the system's resolver. That may know
/// names from other sources, such as mDNS or LDAP.
async fn lookup(resolver: net::dns::Result<Resolver>, host: &str) -> net::dns::Result<Vec<IpAddr>> {
    let found = async { resolver?.addresses(host).await };
    let error = match found.await {
        Err(error) => error,
        found => return found,
    };
    let known = net::addresses(host, 0, net::Staleness::CLIENT).await;
    let known: Vec<IpAddr> = known.into_iter().flatten().map(|address| address.ip()).collect();
    if known.is_empty() { Err(error) } else { Ok(known) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member whose name only mDNS knew could not start. No other source is sure to be there in a test, so
    /// this one takes a short form of an address, which DNS does not know and the system's resolver reads.
    #[tokio::test]
    async fn names_that_only_the_systems_resolver_knows_are_resolved() {
        let server = net::dns::testing::serve(&[("a.example.org.", "A 10.0.0.1")]).await;
        let resolver = Resolver::with_server(server).unwrap();
        assert!(resolver.addresses("127.1").await.is_err());
        assert_eq!(lookup(Ok(resolver.clone()), "127.1").await.unwrap(), [IpAddr::from([127, 0, 0, 1])]);
        assert_eq!(lookup(Ok(resolver), "a.example.org.").await.unwrap(), [IpAddr::from([10, 0, 0, 1])]);
    }

    async fn compare(a: &[&str], b: &[&str]) -> Result<(), String> {
        let urls = |texts: &[&str]| Url::parse_list(texts.iter().copied()).unwrap();
        same(&urls(a), &urls(b), Duration::ZERO).await
    }

    #[tokio::test]
    async fn equal_urls_match_without_a_lookup() {
        assert_eq!(compare(&["http://no.invalid:1"], &["http://no.invalid:1"]).await, Ok(()));
        assert_eq!(compare(&["unix:///a", "http://b:1"], &["http://b:1", "unix:///a"]).await, Ok(()));
    }

    #[tokio::test]
    async fn localhost_does_not_match_its_address() {
        assert_eq!(
            compare(&["http://localhost:1"], &["http://127.0.0.1:1"]).await,
            Err("resolved urls: \"http://localhost:1\" != \"http://127.0.0.1:1\"".to_owned())
        );
    }

    #[tokio::test]
    async fn urls_differ_by_scheme_but_not_by_the_notation_of_an_address() {
        assert!(compare(&["https://127.0.0.1:1"], &["http://127.0.0.1:1"]).await.is_err());
        assert_eq!(compare(&["http://[::1]:1"], &["http://[0:0:0:0:0:0:0:1]:1"]).await, Ok(()));
    }

    /// The name is too long for DNS, so no server is asked.
    #[tokio::test]
    async fn a_failed_lookup_is_reported() {
        let host = "a".repeat(64);
        let refused = compare(&[&format!("http://{host}:1")], &["http://127.0.0.1:1"]).await.unwrap_err();
        assert!(refused.starts_with(&format!("lookup {host}: ")), "{refused}");
    }

    /// Only the first address was compared, which was the IPv6 address on some hosts.
    #[test]
    fn a_host_with_several_addresses_matches_by_any_of_them() {
        let urls = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let host = urls(&["http://10.0.0.2:1", "http://[2001:db8::2]:1"]);
        let other = urls(&["http://10.0.0.3:1"]);
        let by_address = urls(&["http://[2001:db8::2]:1"]);
        assert_eq!(matched(&[host.clone(), other.clone()], vec![other.clone(), by_address]), Ok(()));
        assert_eq!(
            matched(&[host], vec![other]),
            Err("resolved urls: \"http://10.0.0.2:1\" != \"http://10.0.0.3:1\"".to_owned())
        );
    }
}
