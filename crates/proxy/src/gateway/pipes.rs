//! Moves bytes between sockets by Linux's `splice`, which needs a pipe between them.
//!
//! A pipe costs two descriptors, and holds memory of the kernel while its receiver stalls. So all connections share a few
//! pipes, and a connection that gets none uses its buffer.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

const PIPES_MAX: usize = 16;
const PIPE_BYTES: usize = 512 << 10;

/// The pipes of a gateway.
#[derive(Debug)]
pub(super) struct Pipes {
    /// Each of these pipes is empty.
    idle: Mutex<Vec<Pipe>>,
    /// Each pipe in use holds a permit.
    permits: Semaphore,
}

impl Default for Pipes {
    fn default() -> Self {
        Self { idle: Mutex::default(), permits: Semaphore::new(PIPES_MAX) }
    }
}

impl Pipes {
    /// Passes on some of the bytes that have arrived, and returns their number. With `None`, nothing has moved and the
    /// caller must read: no pipe is available, the system forbids `splice`, or the sender may have closed its side.
    ///
    /// # Errors
    /// A connection is broken, or `WouldBlock` if nothing has arrived.
    pub(super) async fn splice(&self, from: &TcpStream, to: &TcpStream) -> io::Result<Option<usize>> {
        let Ok(_permit) = self.permits.try_acquire() else { return Ok(None) };
        let idle = self.idle.lock().pop();
        let Some(pipe) = idle.or_else(Pipe::new) else { return Ok(None) };
        let filled = from.try_io(Interest::READABLE, || pipe.fill(from));
        if let Ok(bytes) = filled {
            // An error or a cancellation closes the pipe here, so its bytes never reach another connection.
            pipe.drain(to, bytes).await?;
        }
        self.idle.lock().push(pipe);
        filled.map(|bytes| (bytes > 0).then_some(bytes))
    }

    #[cfg(test)]
    pub(super) fn idle_count(&self) -> usize {
        self.idle.lock().len()
    }
}

#[derive(Debug)]
struct Pipe {
    reader: OwnedFd,
    writer: OwnedFd,
}

impl Pipe {
    /// Returns `None` if the process has no free descriptors, or the user may not have such a large pipe. A small pipe
    /// would be slower than a buffer.
    fn new() -> Option<Self> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).ok()?;
        fcntl_setpipe_size(&writer, PIPE_BYTES).ok()?;
        Some(Self { reader, writer })
    }

    /// The pipe must be empty, so that `WouldBlock` refers to the socket.
    fn fill(&self, from: &TcpStream) -> io::Result<usize> {
        match splice(from, &self.writer, PIPE_BYTES) {
            Err(Errno::INVAL | Errno::NOSYS | Errno::PERM) => Ok(0),
            filled => Ok(filled?),
        }
    }

    async fn drain(&self, to: &TcpStream, mut bytes: usize) -> io::Result<()> {
        while bytes > 0 {
            match to.async_io(Interest::WRITABLE, || Ok(splice(&self.reader, to, bytes)?)).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                sent => bytes -= sent,
            }
        }
        Ok(())
    }
}

fn splice(from: impl AsFd, to: impl AsFd, bytes: usize) -> rustix::io::Result<usize> {
    rustix::io::retry_on_intr(|| rustix::pipe::splice(&from, None, &to, None, bytes, SpliceFlags::NONBLOCK))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::task::JoinHandle;

    use super::*;
    use crate::gateway::copy::tests::connection;

    /// Splices from an endless sender until the returned receiver, which reads nothing, keeps a further pipe in use.
    async fn stall(pipes: &Arc<Pipes>) -> (JoinHandle<io::Error>, TcpStream) {
        let (mut sender, from) = connection().await;
        let (to, receiver) = connection().await;
        tokio::spawn(async move { while sender.write_all(&vec![1; 1 << 20]).await.is_ok() {} });
        // A full socket stalls the first splice.
        let filler = vec![1; 1 << 20];
        to.writable().await.unwrap();
        while to.try_write(&filler).is_ok() {}
        let permits = pipes.permits.available_permits();
        let shared = Arc::clone(pipes);
        let task = tokio::spawn(async move {
            loop {
                from.readable().await.unwrap();
                match shared.splice(&from, &to).await {
                    Err(error) if error.kind() != io::ErrorKind::WouldBlock => return error,
                    _ => tokio::task::yield_now().await,
                }
            }
        });
        while pipes.permits.available_permits() == permits {
            tokio::task::yield_now().await;
        }
        (task, receiver)
    }

    /// Offers a message to the pipes, and returns what arrives.
    async fn spliced(pipes: &Pipes) -> Vec<u8> {
        let (mut sender, from) = connection().await;
        let (to, mut receiver) = connection().await;
        sender.write_all(b"message").await.unwrap();
        from.readable().await.unwrap();
        pipes.splice(&from, &to).await.unwrap();
        drop(to);
        let mut received = Vec::new();
        receiver.read_to_end(&mut received).await.unwrap();
        received
    }

    #[tokio::test]
    async fn the_bytes_of_a_broken_or_cancelled_connection_reach_no_other() {
        let pipes = Arc::new(Pipes::default());
        let (broken, receiver) = stall(&pipes).await;
        drop(receiver);
        broken.await.unwrap();
        assert_eq!(spliced(&pipes).await, b"message");
        let (cancelled, _receiver) = stall(&pipes).await;
        cancelled.abort();
        cancelled.await.unwrap_err();
        assert_eq!(spliced(&pipes).await, b"message");
        assert_eq!(pipes.permits.available_permits(), PIPES_MAX);
    }

    #[tokio::test]
    async fn a_connection_does_not_wait_for_a_pipe() {
        let pipes = Pipes::default();
        let _all = pipes.permits.try_acquire_many(PIPES_MAX.try_into().unwrap()).unwrap();
        assert_eq!(spliced(&pipes).await, b"");
    }

    #[tokio::test]
    async fn a_quiet_connection_holds_no_pipe() {
        let pipes = Pipes::default();
        let (quiet, to) = connection().await;
        assert_eq!(pipes.splice(&quiet, &to).await.unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert_eq!(pipes.idle_count(), 1);
    }
}
