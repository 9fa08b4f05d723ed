//! From the text `HOST:PORT` to socket addresses.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};

use crate::cache::Staleness;
use crate::lookup::addresses;

/// The host of an address, without brackets.
#[must_use]
pub fn host(address: &str) -> &str {
    match address.rsplit_once(':').map_or(address, |(host, _)| host) {
        "" => "localhost",
        host => host.trim_matches(['[', ']']),
    }
}

fn port(address: &str) -> io::Result<u16> {
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    port.ok_or_else(|| io::Error::other(format!("address {address}: missing or invalid port")))
}

/// The socket addresses that a client would dial.
///
/// # Errors
/// The address is invalid, or its host is unknown.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    lookup(address, Staleness::CLIENT).await
}

pub(crate) async fn lookup(address: &str, staleness: Staleness) -> io::Result<Vec<SocketAddr>> {
    let host = match host(address).split_once("%25") {
        Some((ip, interface)) if !interface.is_empty() => &format!("{ip}%{interface}"),
        _ => host(address),
    };
    addresses(host, port(address)?, staleness).await
}

/// The socket addresses to listen on, of which the first that works counts.
///
/// # Errors
/// The address is invalid, or its host is unknown.
pub async fn listened(address: &str) -> io::Result<Vec<SocketAddr>> {
    if address.rfind(':') == Some(0) {
        return Ok(vec![(Ipv6Addr::UNSPECIFIED, port(address)?).into()]);
    }
    resolve(address).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: the interface in a URL was not decoded, so members with link-local addresses found no peer.
    #[tokio::test]
    async fn an_address_may_name_its_interface() {
        let [encoded, plain] = if cfg!(target_os = "macos") { ["%25lo0", "%lo0"] } else { ["%25lo", "%lo"] };
        for (zone, index) in [(encoded, 1), (plain, 1), ("%257", 7), ("%7", 7), ("%25", 25)] {
            let expected: SocketAddr = format!("[fe80::1%{index}]:9").parse().unwrap();
            assert_eq!(resolve(&format!("[fe80::1{zone}]:9")).await.unwrap(), [expected]);
        }
    }

    #[tokio::test]
    async fn an_address_needs_a_port() {
        for address in ["", ":", ":http", "127.0.0.1", "[::1]", "127.0.0.1:65536"] {
            assert!(resolve(address).await.is_err() && listened(address).await.is_err(), "{address}");
        }
    }
}
