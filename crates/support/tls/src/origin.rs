//! Checks that a peer connects from an address for which its certificate is valid.
//!
//! If a certificate contains addresses or host names, a peer may only connect from those. Host names are
//! looked up in both directions: all names of the remote address, and the addresses of the names.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};

use futures_util::future::Either;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use net::Staleness;

use crate::certificate::Names;

/// A DNS resolver.
pub(crate) trait Lookup {
    /// All host names of an address.
    fn names(&self, address: IpAddr) -> impl Future<Output = io::Result<Vec<String>>> + Send;
    /// The addresses of a host name.
    fn addresses(&self, name: &str) -> impl Future<Output = io::Result<Vec<IpAddr>>> + Send;
}

/// The hosts file and DNS, as configured on this host.
#[derive(Debug)]
pub(crate) struct System;

impl Lookup for System {
    async fn names(&self, address: IpAddr) -> io::Result<Vec<String>> {
        net::dns::system::names(address, Staleness::CERTIFICATE).await
    }

    async fn addresses(&self, name: &str) -> io::Result<Vec<IpAddr>> {
        Ok(net::addresses(name, 0, Staleness::CERTIFICATE).await?.iter().map(SocketAddr::ip).collect())
    }
}

/// Refuses a remote address for which the certificate is not valid. The error text is etcd's.
pub(crate) async fn check(names: &Names, remote: IpAddr, lookup: &impl Lookup) -> Result<(), String> {
    let remote = remote.to_canonical();
    if names.ips.contains(&remote) || (names.ips.is_empty() && names.dns.is_empty()) {
        return Ok(());
    }
    if names.dns.is_empty() {
        let valid: Vec<String> = names.ips.iter().map(IpAddr::to_string).collect();
        return Err(format!("x509: certificate is valid for {}, not {remote}", valid.join(", ")));
    }
    let mut failure = String::new();
    match has_name(remote, &names.dns, lookup).await {
        Ok(true) => return Ok(()),
        Ok(false) => {}
        Err(error) => failure = format!(" ({error})"),
    }
    let listed: Vec<String> = names.dns.iter().map(|name| format!("{name:?}")).collect();
    Err(format!(
        "tls: {:?} does not match any of DNSNames [{}]{failure}",
        remote.to_string(),
        listed.join(" ")
    ))
}

/// All lookups run at once, so that a name that no server answers for does not delay a known one.
async fn has_name(remote: IpAddr, dns: &[String], lookup: &impl Lookup) -> io::Result<bool> {
    let mut lookups = FuturesUnordered::new();
    lookups
        .push(Either::Left(async { (0, lookup.names(remote).await.map(|called| is_listed(&called, dns))) }));
    for (number, name) in (1..).zip(dns) {
        if !name.starts_with("*.") {
            let has_remote = move |found: Vec<IpAddr>| found.iter().any(|ip| ip.to_canonical() == remote);
            lookups
                .push(Either::Right(async move { (number, lookup.addresses(name).await.map(has_remote)) }));
        }
    }
    let mut failures = Vec::new();
    while let Some((number, matched)) = lookups.next().await {
        match matched {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) => failures.push((number, error)),
        }
    }
    // etcd reports the failure of the last name.
    failures.into_iter().max_by_key(|(number, _)| *number).map_or(Ok(false), |(_, error)| Err(error))
}

/// Whether one of the names of an address is among the names and wildcards of a certificate.
fn is_listed(called: &[String], dns: &[String]) -> bool {
    called.iter().map(|name| name.trim_end_matches('.').to_ascii_lowercase()).any(|name| {
        dns.iter().map(|listed| listed.to_ascii_lowercase()).any(|listed| match listed.starts_with("*.") {
            true => name.ends_with(&listed[1..]),
            false => name == listed,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A resolver that knows the names of one address and the address of one name.
    struct Fixed {
        reverse: (IpAddr, [&'static str; 2]),
        forward: (&'static str, IpAddr),
    }

    impl Lookup for Fixed {
        async fn names(&self, address: IpAddr) -> io::Result<Vec<String>> {
            Ok(if address == self.reverse.0 { self.reverse.1.map(str::to_owned).into() } else { Vec::new() })
        }

        async fn addresses(&self, name: &str) -> io::Result<Vec<IpAddr>> {
            match name == self.forward.0 {
                true => Ok(vec![self.forward.1]),
                false if name == "silent" => std::future::pending().await,
                false => Err(io::Error::other("no such host")),
            }
        }
    }

    async fn verdict(dns: &[&str], ips: &[[u8; 4]], remote: [u8; 4]) -> Result<(), String> {
        let names = Names {
            dns: dns.iter().map(|name| (*name).to_owned()).collect(),
            ips: ips.iter().map(|ip| IpAddr::from(*ip)).collect(),
            ..Names::default()
        };
        let lookup = Fixed {
            reverse: ([10, 0, 0, 1].into(), ["rack7", "A.example.org."]),
            forward: ("b.example.org", [10, 0, 0, 2].into()),
        };
        check(&names, remote.into(), &lookup).await
    }

    #[tokio::test]
    async fn a_certificate_without_addresses_and_names_is_accepted_from_any_address() {
        assert_eq!(verdict(&[], &[], [10, 0, 0, 9]).await, Ok(()));
    }

    #[tokio::test]
    async fn the_remote_address_must_be_in_a_certificate_with_addresses_only() {
        assert_eq!(verdict(&[], &[[10, 0, 0, 1]], [10, 0, 0, 1]).await, Ok(()));
        assert_eq!(
            verdict(&[], &[[10, 0, 0, 1], [10, 0, 0, 2]], [10, 0, 0, 3]).await,
            Err("x509: certificate is valid for 10.0.0.1, 10.0.0.2, not 10.0.0.3".to_owned())
        );
    }

    #[tokio::test]
    async fn names_match_by_reverse_or_forward_lookup() {
        assert_eq!(verdict(&["a.example.org"], &[[1, 1, 1, 1]], [10, 0, 0, 1]).await, Ok(()));
        assert_eq!(verdict(&["*.example.org"], &[], [10, 0, 0, 1]).await, Ok(()));
        assert_eq!(verdict(&["silent", "b.example.org"], &[], [10, 0, 0, 2]).await, Ok(()));
        assert_eq!(
            verdict(&["*.example.com"], &[], [10, 0, 0, 1]).await,
            Err("tls: \"10.0.0.1\" does not match any of DNSNames [\"*.example.com\"]".to_owned())
        );
        assert_eq!(
            verdict(&["c.example.org"], &[], [10, 0, 0, 3]).await,
            Err("tls: \"10.0.0.3\" does not match any of DNSNames [\"c.example.org\"] (no such host)"
                .to_owned())
        );
    }
}
