//! Looks up hosts with the system's resolver.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};

use crate::cache::{Cache, Staleness};

/// How glibc and musl say that a name has no address. The standard library passes on only the text.
const NOT_FOUND: [&str; 4] = ["not known", "No address associated", "does not resolve", "no usable address"];

/// The addresses of a host, the preferred one first, from all sources of the C library. The host may be an address, also
/// with an interface, as in `fe80::1%eth0`.
///
/// # Errors
/// The lookup has failed, and no earlier result counts.
pub async fn addresses(host: &str, port: u16, staleness: Staleness) -> io::Result<Vec<SocketAddr>> {
    static ADDRESSES: Cache<Vec<SocketAddr>> = Cache::new();
    if let Ok(address) = host.parse() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let name = host.to_owned();
    let lookup = move || match (name.as_str(), 0).to_socket_addrs() {
        Ok(addresses) => Ok(addresses.collect()),
        Err(error) if NOT_FOUND.iter().any(|text| error.to_string().contains(text)) => {
            Err(io::Error::new(io::ErrorKind::NotFound, format!("lookup {name}: no such host")))
        }
        Err(error) => Err(io::Error::other(format!("lookup {name}: {error}"))),
    };
    let mut addresses = ADDRESSES.get(host, staleness, lookup).await?;
    addresses.iter_mut().for_each(|address| address.set_port(port));
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The C library asks no server about an address with an unknown interface.
    #[tokio::test]
    async fn the_text_of_the_c_library_for_an_unknown_name_is_recognised() {
        let error = addresses("fe80::1%missing", 1, Staleness::CLIENT).await.unwrap_err();
        assert_eq!(error.to_string(), "lookup fe80::1%missing: no such host");
    }
}
