//! A TCP relay that delays each direction.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::thread;
use std::time::Duration;

use super::{Delay, hold, median};

/// Passes the connections to a new loopback port on to `target`, until this process ends. Returns the address of the port.
pub(crate) fn relay(target: SocketAddr, delay: &Delay) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let delay = delay.clone();
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            // If the target does not listen yet, the caller sees a closed connection and tries again.
            drop(TcpStream::connect(target).and_then(|callee| join(&caller, &callee, &delay)));
        }
    });
    Ok(address)
}

fn join(one: &TcpStream, other: &TcpStream, delay: &Delay) -> io::Result<()> {
    for (from, to) in [(one, other), (other, one)] {
        to.set_nodelay(true)?;
        let from = from.try_clone()?;
        let to = to.try_clone()?;
        let delay = delay.clone();
        thread::spawn(move || pass(&from, &to, &delay));
    }
    Ok(())
}

fn pass(mut from: &TcpStream, mut to: &TcpStream, delay: &Delay) {
    let source = from.as_fd();
    let mut buffer = vec![0; 1 << 18];
    let take = |_| from.read(&mut buffer).ok().filter(|read| *read > 0).map(|read| buffer[..read].to_vec());
    hold(source, delay, take, |bytes| to.write_all(&bytes).is_ok());
    // This fails if the connection is closed already.
    drop(to.shutdown(Shutdown::Write));
}

/// The time that a byte needs through a relay and back.
pub(crate) fn round_trip(delay: &Delay) -> io::Result<Duration> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut caller = TcpStream::connect(relay(listener.local_addr()?, delay)?)?;
    let (mut callee, _) = listener.accept()?;
    median(|| {
        caller.write_all(&[0])?;
        callee.read_exact(&mut [0])?;
        callee.write_all(&[0])?;
        caller.read_exact(&mut [0])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_bytes_arrive_in_order_before_the_end_of_the_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let delay = Delay::default();
        delay.set(Duration::from_millis(5));
        let mut caller = TcpStream::connect(relay(listener.local_addr().unwrap(), &delay).unwrap()).unwrap();
        let sent: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_le_bytes).collect();
        let mut received = Vec::new();
        thread::scope(|scope| {
            scope.spawn(|| caller.write_all(&sent).and_then(|()| caller.shutdown(Shutdown::Write)).unwrap());
            listener.accept().unwrap().0.read_to_end(&mut received).unwrap();
        });
        assert!(received == sent, "{} of {} bytes", received.len(), sent.len());
    }
}
