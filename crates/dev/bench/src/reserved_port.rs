//! A loopback port for a server that does not run yet.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpSocket;

/// While this value lives, the kernel gives the port to no other listener or connection that asks for any free port.
/// The socket is bound but does not listen, so a server can still bind the port with `SO_REUSEADDR`.
#[derive(Debug)]
pub(crate) struct ReservedPort {
    pub(crate) address: SocketAddr,
    _socket: TcpSocket,
}

impl ReservedPort {
    /// Reserves a free port.
    pub(crate) fn new() -> io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        Ok(Self { address: socket.local_addr()?, _socket: socket })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::net::TcpListener;

    use super::*;

    /// Regression: a port was free again until its member started, so two members got the same port.
    #[test]
    fn no_port_is_given_twice_and_a_server_can_listen_on_each() {
        let ports: Vec<_> = (0..400).map(|_| ReservedPort::new().unwrap()).collect();
        let addresses: HashSet<_> = ports.iter().map(|port| port.address).collect();
        assert_eq!(addresses.len(), ports.len());
        for port in &ports {
            let relay = TcpListener::bind("127.0.0.1:0").unwrap();
            assert!(!addresses.contains(&relay.local_addr().unwrap()));
            TcpListener::bind(port.address).unwrap();
        }
    }
}
