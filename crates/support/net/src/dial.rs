//! Opens connections. The attempts at the addresses of a host overlap, as in RFC 8305, because a firewall may drop the
//! packets of one address or family.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use crate::address::lookup;
use crate::cache::Staleness;

/// Go's default for the time without data after which the kernel probes a connection.
pub const KEEPALIVE: Duration = Duration::from_secs(15);
/// How long an attempt runs before the next one begins. Several must fit into an election timeout.
const HEAD_START: Duration = Duration::from_millis(100);

/// Connects to the first address of a host that accepts. The caller sets the timeout.
///
/// # Errors
/// The host is unknown, or no address accepts.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    dial(address, Staleness::CLIENT).await
}

/// Like [`connect`], for another member. If the host has had an address, no name server can delay or prevent this.
///
/// # Errors
/// As [`connect`].
pub async fn connect_to_peer(address: &str) -> io::Result<TcpStream> {
    dial(address, Staleness::PEER).await
}

/// Like [`connect_to_peer`], and notices a dead host or link: its kernel must accept within `timeout`. On Linux, the
/// connection also breaks if sent bytes stay unacknowledged for twice as long. A busy or paused process causes neither,
/// unless it leaves its receive buffer full.
///
/// # Errors
/// As [`connect`], or the timeout has passed.
pub async fn connect_to_peer_within(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let stream = tokio::time::timeout(timeout, connect_to_peer(address)).await;
    let stream = stream.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "connection timeout"))??;
    #[cfg(target_os = "linux")]
    drop(SockRef::from(&stream).set_tcp_user_timeout(Some(timeout.saturating_mul(2))));
    Ok(stream)
}

async fn dial(address: &str, staleness: Staleness) -> io::Result<TcpStream> {
    let stream = race(lookup(address, staleness).await?, TcpStream::connect).await?;
    // The connection also works if the system refuses the options.
    drop(tune(&stream, KEEPALIVE));
    Ok(stream)
}

/// Sends small packets at once, and probes a silent connection at this interval.
///
/// # Errors
/// The system refuses an option.
pub fn tune(stream: &TcpStream, keepalive: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream)
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(keepalive).with_interval(keepalive))
}

async fn race<T, F: Future<Output = io::Result<T>>>(
    mut addresses: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut attempts = FuturesUnordered::new();
    let mut was_ipv4 = None;
    let mut failure = io::Error::other("the host has no address");
    loop {
        if !addresses.is_empty() {
            let other_family = addresses.iter().position(|address| Some(address.is_ipv4()) != was_ipv4);
            let address = addresses.remove(other_family.unwrap_or(0));
            was_ipv4 = Some(address.is_ipv4());
            attempts.push(attempt(address));
        }
        tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                Some(Ok(stream)) => return Ok(stream),
                // A refusal says more than the error for a family that this host lacks.
                Some(Err(_)) if failure.kind() == io::ErrorKind::ConnectionRefused => {}
                Some(Err(error)) => failure = error,
                None => return Err(failure),
            },
            () = tokio::time::sleep(HEAD_START), if !addresses.is_empty() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{ConnectionRefused, NetworkUnreachable, TimedOut};

    use super::*;

    /// Port 0 drops packets, port 1 refuses, port 2 has no route, and the other ports accept slowly.
    async fn outcome(addresses: &str) -> Result<u16, io::ErrorKind> {
        let attempt = |address: SocketAddr| async move {
            match address.port() {
                0 => std::future::pending().await,
                1 => Err(ConnectionRefused.into()),
                2 => Err(NetworkUnreachable.into()),
                port => {
                    tokio::time::sleep(2 * HEAD_START).await;
                    Ok(port)
                }
            }
        };
        let addresses = addresses.split(' ').map(|address| address.parse().unwrap()).collect();
        let raced = tokio::time::timeout(4 * HEAD_START, race(addresses, attempt)).await;
        raced.map_err(|_| TimedOut)?.map_err(|error| error.kind())
    }

    /// Regression: an address that dropped packets used up the timeout, so the other family was never tried.
    #[tokio::test(start_paused = true)]
    async fn no_address_keeps_another_from_being_used() {
        for (addresses, expected) in [
            ("[::1]:0 [::2]:0 [::3]:0 [::4]:0 127.0.0.1:7", Ok(7)),
            ("127.0.0.1:0 [::1]:7", Ok(7)),
            ("[::1]:0 [::2]:7", Ok(7)),
            ("[::1]:7 127.0.0.1:8", Ok(7)),
            ("[::1]:7 127.0.0.1:1", Ok(7)),
            ("[::1]:1 [::2]:2 [::3]:1 [::4]:7", Ok(7)),
            ("127.0.0.1:1 [::1]:2", Err(ConnectionRefused)),
            ("[::1]:2 127.0.0.1:1", Err(ConnectionRefused)),
            ("[::1]:0 127.0.0.1:1", Err(TimedOut)),
        ] {
            assert_eq!(outcome(addresses).await, expected, "{addresses}");
        }
    }
}
