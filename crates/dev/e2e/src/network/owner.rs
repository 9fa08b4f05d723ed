//! Finds the process at the other end of a loopback connection. Linux shows this for one's own processes:
//! `sock_diag(7)` has the inode of the socket, and `/proc/PID/fd` has a link to it.
//!
//! `/proc/net/tcp` lists all sockets of the machine. Reading it can take so long that members give up and connect
//! again, which makes the list still longer.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::path::PathBuf;

use socket2::{Socket, Type};

const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: [u8; 2] = 20_u16.to_ne_bytes();
/// The place of the inode in a response.
const INODE: usize = 84;

/// The member whose process opened the connection from `there` to `here`; `None` if it is none of these, or
/// has closed the connection.
pub(super) fn of(
    there: SocketAddr,
    here: SocketAddr,
    processes: &BTreeMap<usize, u32>,
) -> io::Result<Option<usize>> {
    let Some(inode) = inode(there, here)? else { return Ok(None) };
    let wanted = PathBuf::from(format!("socket:[{inode}]"));
    let member = processes.iter().find(|(_, process)| holds(**process, &wanted));
    Ok(member.map(|(member, _)| *member))
}

/// The inode of the TCP socket with these addresses.
fn inode(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<u32>> {
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else { return Ok(None) };
    // `nlmsghdr`: the length, the type, the flag of a request, and no sequence number.
    let mut request =
        [&72_u32.to_ne_bytes()[..], &SOCK_DIAG_BY_FAMILY, &1_u16.to_ne_bytes(), &[0; 8]].concat();
    // `inet_diag_req_v2`: IPv4, TCP, any state, the ports, the addresses, any interface, and no cookie.
    request.extend([2, 6, 0, 0, 0xff, 0xff, 0xff, 0xff]);
    request.extend([local, remote].iter().flat_map(|end| end.port().to_be_bytes()));
    request.extend([local, remote].iter().flat_map(|end| end.ip().octets().into_iter().chain([0; 12])));
    request.extend([0; 4].into_iter().chain([0xff; 8]));
    let mut kernel = Socket::new(AF_NETLINK.into(), Type::DGRAM, Some(NETLINK_SOCK_DIAG.into()))?;
    kernel.send(&request)?;
    let mut response = [0; INODE + 4];
    let is_found = kernel.read(&mut response)? == response.len() && response[4..6] == SOCK_DIAG_BY_FAMILY;
    Ok(response.last_chunk().filter(|_| is_found).copied().map(u32::from_ne_bytes))
}

/// Whether the process has this file open; false if it has ended.
fn holds(process: u32, wanted: &PathBuf) -> bool {
    let Ok(files) = fs::read_dir(format!("/proc/{process}/fd")) else { return false };
    files.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|target| target == *wanted))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_process_at_the_other_end_of_a_connection_is_found() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let here = listener.local_addr().unwrap();
        let stream = TcpStream::connect(here).unwrap();
        let (_accepted, there) = listener.accept().unwrap();
        let me = std::process::id();
        assert_eq!(of(there, here, &BTreeMap::from([(0, 1), (3, me)])).unwrap(), Some(3));
        // Process 1 does not own the connection.
        assert_eq!(of(there, here, &BTreeMap::from([(0, 1)])).unwrap(), None);
        drop(stream);
        assert_eq!(of(there, here, &BTreeMap::from([(3, me)])).unwrap(), None);
    }
}
