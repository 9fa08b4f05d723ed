//! Notifies systemd that the member is ready, as `Type=notify` units require.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Sends `READY=1` to the socket in `NOTIFY_SOCKET`, if that is set.
///
/// # Errors
/// Fails if the socket does not exist or does not accept the message.
pub(crate) fn notify_ready() -> io::Result<()> {
    notify("READY=1")
}

/// Asks systemd to wait at least this long from now for `READY=1`.
pub(crate) fn extend_start(time: std::time::Duration) -> io::Result<()> {
    notify(&format!("EXTEND_TIMEOUT_USEC={}", time.as_micros()))
}

fn notify(message: &str) -> io::Result<()> {
    std::env::var_os("NOTIFY_SOCKET").map_or(Ok(()), |socket| send(&socket, message))
}

fn send(socket: &OsStr, message: &str) -> io::Result<()> {
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address(socket)?).map(drop)
}

/// A name that begins with `@` is in the abstract namespace, which only Linux has; others are paths.
pub(crate) fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `@NAME` was treated as a path, so the unit stayed in the state `activating` until systemd stopped it.
    #[test]
    fn the_notify_socket_can_be_a_path_or_an_abstract_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let name = format!("@{}", path.display());
        let sockets = [
            (path.as_os_str(), UnixDatagram::bind(&path).unwrap()),
            #[cfg(target_os = "linux")]
            (OsStr::new(&name), UnixDatagram::bind_addr(&address(OsStr::new(&name)).unwrap()).unwrap()),
        ];
        for (name, socket) in sockets {
            send(name, "READY=1").unwrap();
            let mut message = [0; 16];
            let length = socket.recv(&mut message).unwrap();
            assert_eq!(&message[..length], b"READY=1", "{name:?}");
        }
    }
}
