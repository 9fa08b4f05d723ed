//! Finds the process at the other end of a loopback connection. Linux shows this for one's own processes:
//! `/proc/net/tcp` has the inode of the socket, and `/proc/PID/fd` has a link to it.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Instant;

/// The member whose process opened the connection from `there` to `here`; `None` if it is none of these, or
/// has closed the connection.
pub(super) fn of(
    there: SocketAddr,
    here: SocketAddr,
    processes: &BTreeMap<usize, u32>,
) -> io::Result<Option<usize>> {
    let Some(inode) = inode(&table()?, there, here) else { return Ok(None) };
    let wanted = PathBuf::from(format!("socket:[{inode}]"));
    let member = processes.iter().find(|(_, process)| holds(**process, &wanted));
    Ok(member.map(|(member, _)| *member))
}

/// The table of sockets, read after this call began. Concurrent calls share one read, because it takes long on a busy
/// machine, and members that wait too long connect again.
fn table() -> io::Result<Arc<str>> {
    static NEWEST: Mutex<Option<(Instant, Arc<str>)>> = Mutex::new(None);
    let asked = Instant::now();
    let mut newest = NEWEST.lock().expect("no thread panics with the lock");
    let (_, table) = match &mut *newest {
        Some(read) if read.0 > asked => read,
        _ => newest.insert((Instant::now(), fs::read_to_string("/proc/net/tcp")?.into())),
    };
    Ok(Arc::clone(table))
}

/// The inode of the socket with these addresses. The columns are number, local address, remote address, state, two
/// queues, timer, retransmissions, user, timeout, inode.
fn inode(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let addresses = format!("{} {}", kernels(local)?, kernels(remote)?);
    table.split_once(&addresses)?.1.split_whitespace().nth(6)?.parse().ok()
}

/// An address in the format of the table: the IP address as a native-endian number in hexadecimal.
fn kernels(address: SocketAddr) -> Option<String> {
    let IpAddr::V4(ip) = address.ip() else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(ip.octets()), address.port()))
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
