//! Listening sockets.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use config::url::{Address, Url};
use raftlog::{Dial, Io};
use serve::{Accepted, Listen, Wire};
use tls::Acceptor;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Mutex, mpsc};

use crate::error::{Error, Result};

/// A network that takes the place of TCP, for tests and simulations.
pub trait Network: Dial {
    /// Returns the connections to an address, until the receiver is dropped.
    ///
    /// # Errors
    /// Fails if the address cannot be used.
    fn listen(&self, address: SocketAddr) -> io::Result<mpsc::UnboundedReceiver<Box<dyn Io + Sync>>>;
}

/// How TCP addresses are bound.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Binding<'a> {
    /// Whether another process that sets this, too, can listen on the same port.
    pub(crate) reuse_port: bool,
    /// `None` for the network of the system.
    pub(crate) network: Option<&'a dyn Network>,
}

/// A socket that listens on a URL.
#[derive(Debug)]
pub(crate) struct Listener {
    url: Url,
    socket: Socket,
    wire: Wire,
}

#[derive(Debug)]
enum Socket {
    /// With the address as it was given: the socket for `0.0.0.0` has the address `::`.
    Tcp(TcpListener, IpAddr),
    /// In a [`Network`].
    Virtual(SocketAddr, Mutex<mpsc::UnboundedReceiver<Box<dyn Io + Sync>>>),
    Unix {
        listener: UnixListener,
        #[expect(dead_code, reason = "its drop deletes the file")]
        file: SocketFile,
    },
}

/// The file of a Unix socket, which is deleted when its listener is dropped.
#[derive(Debug)]
struct SocketFile {
    path: PathBuf,
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The file may have been deleted already.
        drop(std::fs::remove_file(&self.path));
    }
}

impl Listener {
    /// Binds several URLs. Two URLs with the same address, one of them with TLS, share a listener.
    ///
    /// # Errors
    /// As [`bind`](Self::bind).
    pub(crate) fn bind_all(
        urls: &[String],
        acceptor: Option<&Arc<Acceptor>>,
        binding: Binding<'_>,
    ) -> Result<Vec<Self>> {
        let mut listeners: Vec<Self> = Vec::new();
        for url in urls {
            match (listeners.iter_mut().find(|listener| listener.differs_in_tls(url)), acceptor) {
                (Some(listener), Some(acceptor)) => listener.wire = Wire::Either(Arc::clone(acceptor)),
                _ => listeners.push(Self::bind(url, urls, acceptor, binding)?),
            }
        }
        Ok(listeners)
    }

    /// Creates a listener for connections within this process.
    pub(crate) fn in_process(accepted: mpsc::UnboundedReceiver<Box<dyn Io + Sync>>) -> Self {
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        let url = Url::parse(&format!("http://{address}")).expect("the URL is valid");
        Self { url, socket: Socket::Virtual(address, Mutex::new(accepted)), wire: Wire::Plain }
    }

    /// Whether the URL has this listener's address, but only one of the two uses TLS.
    fn differs_in_tls(&self, url: &str) -> bool {
        let Ok(url) = Url::parse(url) else { return false };
        let same = |url: &Url| (url.host().to_owned(), url.port());
        url.port() != 0
            && same(&url) == same(&self.url)
            && url.scheme().is_tls() != self.url.scheme().is_tls()
    }

    /// Binds one of `all` URLs. Port 0 selects a free port, and an existing socket file is replaced. The acceptor is used
    /// if the URL requires TLS.
    ///
    /// # Errors
    /// The URL has no valid address, binding fails, or there is no acceptor for a URL with TLS.
    fn bind(
        url: &str,
        all: &[String],
        acceptor: Option<&Arc<Acceptor>>,
        binding: Binding<'_>,
    ) -> Result<Self> {
        let url = Url::parse(url)?;
        let wire = match (url.scheme().is_tls(), acceptor) {
            (false, _) => Wire::Plain,
            (true, Some(acceptor)) => Wire::Tls(Arc::clone(acceptor)),
            (true, None) => {
                return Err(Error::config(format!("{url} requires TLS, but no certificate is configured")));
            }
        };
        let socket = match url.address()? {
            Address::Tcp(address) => match binding.network {
                None => bind_tcp(address, all, binding.reuse_port)?,
                Some(network) => {
                    let accepted =
                        network.listen(address).map_err(Error::io(format!("listen on {address}")))?;
                    Socket::Virtual(address, Mutex::new(accepted))
                }
            },
            Address::Unix(path) => bind_unix(&path)?,
        };
        Ok(Self { url, socket, wire })
    }

    /// Creates a listener whose address cannot be read, because its socket is not a TCP socket.
    #[cfg(test)]
    pub(crate) fn without_address(path: &Path) -> Self {
        let socket = std::os::unix::net::UnixListener::bind(path).unwrap();
        socket.set_nonblocking(true).unwrap();
        let socket = TcpListener::from_std(std::os::fd::OwnedFd::from(socket).into()).unwrap();
        Self {
            url: Url::parse("http://127.0.0.1:0").unwrap(),
            socket: Socket::Tcp(socket, Ipv4Addr::LOCALHOST.into()),
            wire: Wire::Plain,
        }
    }

    /// The bound address, or `None` for a Unix socket.
    pub(crate) fn address(&self) -> Result<Option<SocketAddr>> {
        match &self.socket {
            Socket::Tcp(listener, ip) => listener
                .local_addr()
                .map(|bound| Some((*ip, bound.port()).into()))
                .map_err(Error::io("read the address of a listener")),
            Socket::Virtual(address, _) => Ok(Some(*address)),
            Socket::Unix { .. } => Ok(None),
        }
    }
}

impl Listen for Listener {
    type Other = Box<dyn Io + Sync>;

    fn wire(&self) -> &Wire {
        &self.wire
    }

    async fn accept(&self) -> io::Result<Accepted<Self::Other>> {
        match &self.socket {
            Socket::Tcp(listener, _) => listener.accept().await.map(|(stream, _)| Accepted::Tcp(stream)),
            Socket::Unix { listener, .. } => {
                listener.accept().await.map(|(stream, _)| Accepted::Other(Box::new(stream) as Self::Other))
            }
            Socket::Virtual(_, accepted) => accepted
                .lock()
                .await
                .recv()
                .await
                .map(Accepted::Other)
                .ok_or(io::ErrorKind::NetworkDown.into()),
        }
    }
}

impl std::fmt::Display for Listener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.address() {
            Ok(Some(address)) => write!(f, "{address}"),
            _ => write!(f, "{}", self.url),
        }
    }
}

fn bind_tcp(address: SocketAddr, all: &[String], reuse_port: bool) -> Result<Socket> {
    let mut options = net::BindOptions::default();
    options.reuse_port = reuse_port;
    options.one_family = lists_both_families(all, address.port());
    match net::bind(address, options) {
        Ok((listener, bound)) => Ok(Socket::Tcp(listener, bound.ip())),
        Err(error) => Err(in_gos_words(error, format!("listen tcp {address}: bind"))),
    }
}

/// Whether the URLs have both `0.0.0.0` and an IPv6 address for this port.
fn lists_both_families(urls: &[String], port: u16) -> bool {
    let mut ips = urls.iter().filter_map(|url| match Url::parse(url).ok()?.address() {
        Ok(Address::Tcp(address)) if port != 0 && address.port() == port => Some(address.ip()),
        _ => None,
    });
    ips.clone().any(|ip| ip == Ipv4Addr::UNSPECIFIED) && ips.any(|ip| ip.is_ipv6())
}

fn bind_unix(path: &Path) -> Result<Socket> {
    let what = format!("listen unix {}: bind", path.display());
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(in_gos_words(error, what)),
        _ => {}
    }
    match UnixListener::bind(path) {
        Ok(listener) => Ok(Socket::Unix { listener, file: SocketFile { path: path.to_owned() } }),
        Err(error) => Err(in_gos_words(error, what)),
    }
}

/// Replaces the text of some errors by Go's, because tools search for it.
fn in_gos_words(error: io::Error, what: String) -> Error {
    let error = match error.kind() {
        io::ErrorKind::AddrInUse => io::Error::new(error.kind(), "address already in use"),
        _ => error,
    };
    Error::io(what)(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_leaves_ipv6_to_another_url_with_its_port() {
        let beside = |other: &str| lists_both_families(&["http://0.0.0.0:1".to_owned(), other.to_owned()], 1);
        assert!(beside("https://[::1]:1") && beside("http://[::]:1"));
        assert!(!beside("http://[::1]:2") && !beside("https://0.0.0.0:1"));
    }
}
