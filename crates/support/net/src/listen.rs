//! Listening sockets. `0.0.0.0` and `[::]` both mean all addresses of IPv4 and IPv6, as far as the host has them.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket};

use crate::address::listened;

/// The length of the queue of connections to be accepted.
const BACKLOG: u32 = 1024;

/// How an address is bound.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct BindOptions {
    /// Whether another process that sets this, too, can listen on the same port.
    pub reuse_port: bool,
    /// Whether a wildcard covers only its own family, because another listener serves the other one.
    pub one_family: bool,
}

/// Listens on `HOST:PORT`; see [`bind`].
///
/// # Errors
/// The host is unknown, or none of its addresses can be bound.
pub async fn listen(address: &str) -> io::Result<(TcpListener, SocketAddr)> {
    let mut bound = Err(io::Error::other("the host has no address"));
    for address in listened(address).await? {
        bound = bound.or_else(|_| bind(address, BindOptions::default()));
    }
    bound
}

/// Listens on an address. Also returns the address, with a free port in place of port 0.
///
/// # Errors
/// The address is in use or does not belong to this host.
pub fn bind(mut address: SocketAddr, options: BindOptions) -> io::Result<(TcpListener, SocketAddr)> {
    let listener = if address.ip().is_unspecified() && !options.one_family {
        match open((Ipv6Addr::UNSPECIFIED, address.port()).into(), options) {
            // The host lacks IPv6, or another program has the port there and the caller has not asked for IPv6.
            Err(error) if address.is_ipv4() || error.kind() != io::ErrorKind::AddrInUse => {
                address.set_ip(Ipv4Addr::UNSPECIFIED.into());
                open(address, options)?
            }
            both => both?,
        }
    } else {
        open(address, options)?
    };
    address.set_port(listener.local_addr()?.port());
    Ok((listener, address))
}

fn open(address: SocketAddr, options: BindOptions) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.is_ipv6() {
        // The default depends on `net.ipv6.bindv6only`.
        SockRef::from(&socket).set_only_v6(options.one_family)?;
    }
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(options.reuse_port)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect;

    /// Regression: `0.0.0.0` did not listen on IPv6.
    #[tokio::test]
    async fn each_wildcard_listens_on_all_families_of_the_host() {
        let has_ipv6 = listen("[::1]:0").await.is_ok();
        for wildcard in ["0.0.0.0", "[::]", ""] {
            let (_listener, address) = listen(&format!("{wildcard}:0")).await.unwrap();
            assert!(address.is_ipv4() || wildcard != "0.0.0.0");
            for host in ["127.0.0.1", ""].into_iter().chain(has_ipv6.then_some("[::1]")) {
                connect(&format!("{host}:{}", address.port())).await.unwrap();
            }
            assert_eq!(bind(address, BindOptions::default()).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        }
    }
}
