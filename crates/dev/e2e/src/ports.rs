//! Reserves ports for servers that cannot choose a free one themselves.

use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

/// Below the ephemeral port range, so that no outgoing connection takes these ports.
const FIRST: u16 = 10_000;
const BLOCKS: u16 = 200;
/// The number of ports that a test process reserves at a time.
const BLOCK: u16 = 100;

/// The ports that this process has reserved.
struct Own {
    /// The ports that are not handed out yet.
    left: Range<u16>,
    /// The sockets that mark the blocks as reserved, until the process ends.
    held: Vec<UdpSocket>,
}

static OWN: Mutex<Own> = Mutex::new(Own { left: 0..0, held: Vec::new() });

/// Returns a free loopback port, which no other test gets while this process runs.
///
/// # Panics
/// If there is none.
pub fn free() -> u16 {
    let mut own = OWN.lock().expect("only a lack of ports panics with it");
    loop {
        let Some(port) = own.left.next() else {
            own.take_block();
            continue;
        };
        // A program that is not a test may use the port.
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

impl Own {
    /// Reserves a block of ports. A server listens on its port only some time after the port was found to be
    /// free, so other tests must not choose the same one. The process that binds the UDP port with the first
    /// number owns the whole block.
    fn take_block(&mut self) {
        // Programs left over from an earlier run may still connect to their old ports, so each process starts
        // at a different block.
        let begin = std::process::id() % u32::from(BLOCKS);
        let begin = u16::try_from(begin).expect("it is smaller than a small number");
        for number in (begin..BLOCKS).chain(0..begin) {
            let first = FIRST + number * BLOCK;
            if let Ok(holder) = UdpSocket::bind(("127.0.0.1", first)) {
                self.held.push(holder);
                self.left = first..first + BLOCK;
                return;
            }
        }
        panic!("all ports between {FIRST} and {} are taken", FIRST + BLOCKS * BLOCK);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_port_is_handed_out_twice() {
        let first = free();
        let mut other = Own { left: 0..0, held: Vec::new() };
        other.take_block();
        assert!(!other.left.contains(&first), "{first} in {:?}", other.left);
        let ports: std::collections::BTreeSet<u16> = (0..2 * BLOCK).map(|_| free()).collect();
        assert_eq!(ports.len(), usize::from(2 * BLOCK));
        assert!(!ports.contains(&first) && ports.is_disjoint(&other.left.collect()));
    }
}
