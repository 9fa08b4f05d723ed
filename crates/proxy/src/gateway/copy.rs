//! Copies one direction of a connection.
//!
//! Small messages go through a buffer, which needs the fewest system calls. On Linux, bulk data goes through a pipe and
//! stays in the kernel. A direction has its buffer or its pipe only while data flows.

use std::io;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};

/// What one direction of a connection holds while its receiver stalls. A connection stays below 128 KiB with both.
const BUFFER_BYTES: usize = 56 * 1024;
/// After a step of this size, the next one is probably large, too.
const BULK_BYTES: usize = 16 * 1024;

/// What the connections of a gateway share for copying.
#[derive(Debug, Default)]
pub(super) struct Copier {
    #[cfg(target_os = "linux")]
    pipes: super::pipes::Pipes,
}

impl Copier {
    /// Copies until the sender closes its side, and then closes the receiver's.
    pub(super) async fn copy(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
        let mut is_bulk = false;
        let mut last_bytes = 0;
        loop {
            from.readable().await?;
            match self.step(&mut from, &mut to, is_bulk).await {
                Ok(0) => return to.shutdown().await,
                Ok(moved) => {
                    last_bytes = moved;
                    is_bulk |= moved >= BULK_BYTES;
                }
                // Splicing ends only at an empty socket, because a read would wait there with its buffer.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => is_bulk = last_bytes >= BULK_BYTES,
                Err(error) => return Err(error),
            }
        }
    }

    /// Passes on some of the bytes that have arrived, and returns their number.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux has `splice`"))]
    async fn step(
        &self,
        from: &mut ReadHalf<'_>,
        to: &mut WriteHalf<'_>,
        is_bulk: bool,
    ) -> io::Result<usize> {
        #[cfg(target_os = "linux")]
        if is_bulk && let Some(moved) = self.pipes.splice(from.as_ref(), to.as_ref()).await? {
            return Ok(moved);
        }
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        let moved = from.read_buf(&mut buffer).await?;
        to.write_all(&buffer).await?;
        Ok(moved)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// The two ends of a connection.
    pub(in crate::gateway) async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let caller = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (caller, listener.accept().await.unwrap().0)
    }

    /// Sends messages of these sizes, each after the previous one has arrived, and then closes the connection.
    async fn check_messages(copier: &Copier, sizes: &[usize]) {
        let (mut sender, mut from) = connection().await;
        let (mut to, mut receiver) = connection().await;
        let pattern: Vec<u8> = (0..=250).collect();
        let exchange = async {
            for size in sizes {
                let sent = &pattern.repeat(size.div_ceil(pattern.len()))[..*size];
                let mut received = vec![0; *size];
                tokio::try_join!(sender.write_all(sent), receiver.read_exact(&mut received)).unwrap();
                assert!(received == sent, "{size}");
            }
            drop(sender);
            assert_eq!(receiver.read(&mut [0]).await.unwrap(), 0);
        };
        let (copied, ()) = tokio::join!(copier.copy(from.split().0, to.split().1), exchange);
        copied.unwrap();
    }

    #[tokio::test]
    async fn small_and_large_messages_arrive_unchanged_before_the_end() {
        let copier = Copier::default();
        check_messages(&copier, &[1, 8 << 20, 1, BULK_BYTES, 5, BUFFER_BYTES + 1, 100]).await;
        check_messages(&copier, &[BULK_BYTES]).await;
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn only_bulk_data_takes_a_pipe() {
        let copier = Copier::default();
        check_messages(&copier, &[100; 20]).await;
        assert_eq!(copier.pipes.idle_count(), 0);
        check_messages(&copier, &[1 << 20; 3]).await;
        assert_eq!(copier.pipes.idle_count(), 1);
    }

    /// Regression: a client that stalled in a large response held 1 MiB.
    #[tokio::test]
    async fn a_fast_sender_fills_only_a_small_buffer() {
        let (mut sender, mut from) = connection().await;
        let (mut to, mut receiver) = connection().await;
        tokio::spawn(async move { sender.write_all(&vec![0; 16 << 20]).await });
        tokio::spawn(async move { tokio::io::copy(&mut receiver, &mut tokio::io::sink()).await });
        let copier = Copier::default();
        let mut total = 0;
        while total < 16 << 20 {
            let moved = copier.step(&mut from.split().0, &mut to.split().1, false).await.unwrap();
            assert!((1..64 * 1024).contains(&moved), "{moved}");
            total += moved;
        }
    }
}
