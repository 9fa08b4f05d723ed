//! Runs a channel to another member in one task, and sends each small call with one write.
//!
//! tonic and hyper pass a call through four tasks, which wake other threads on the way. They write its headers, its message
//! and its end separately, and each write wakes the other member.
//!
//! This changes neither the bytes nor their order, and no write waits for a timer or for another call. It saves a fifth of
//! the CPU time of a lone linearizable read at a follower. Writes and idle clusters gain nothing.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use serve::self_wakes::absorb;
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};
use tokio::sync::mpsc;

/// A larger write is not copied, but sent by itself.
const BUFFER_BYTES: usize = 32 << 10;

/// The connections that have skipped a flush in the current turn of their task. A channel has two while one shuts down.
#[derive(Default)]
pub(super) struct SkippedFlushes {
    turn: u64,
    connections: Vec<Waker>,
}

fn lock(skipped: &Mutex<SkippedFlushes>) -> MutexGuard<'_, SkippedFlushes> {
    skipped.lock()
}

/// The executor of one channel. Its task ends when the channel and all its futures have.
pub(super) struct ChannelTask(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl ChannelTask {
    /// Each turn runs the futures as far as they get, and then wakes the connection. h2 flushes again at each poll.
    pub(super) fn spawn(skipped: Arc<Mutex<SkippedFlushes>>) -> Self {
        let (sender, added) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let futures = pin!(run_all(added));
            let mut futures = pin!(absorb(futures));
            let turns = pin!(poll_fn(|context| {
                let polled = futures.as_mut().poll(context);
                let mut skipped = lock(&skipped);
                skipped.turn += 1;
                skipped.connections.drain(..).for_each(Waker::wake);
                polled
            }));
            absorb(turns).await;
        });
        Self(sender)
    }
}

fn run_all(mut added: mpsc::UnboundedReceiver<BoxFuture<'static, ()>>) -> impl Future<Output = ()> {
    let mut running = FuturesUnordered::new();
    poll_fn(move |context| {
        let has_ended = loop {
            match added.poll_recv(context) {
                Poll::Ready(Some(future)) => running.push(future),
                rest => break rest.is_ready(),
            }
        };
        while ready!(running.poll_next_unpin(context)).is_some() {}
        if has_ended { Poll::Ready(()) } else { Poll::Pending }
    })
}

impl hyper::rt::Executor<BoxFuture<'static, ()>> for ChannelTask {
    fn execute(&self, future: BoxFuture<'static, ()>) {
        // The task ends earlier only with its runtime.
        drop(self.0.send(future));
    }
}

/// A connection that buffers small writes until the next turn of its task.
pub(super) struct LateFlush<I> {
    io: BufWriter<I>,
    skipped: Arc<Mutex<SkippedFlushes>>,
    /// The turn in which the first flush was skipped since the last complete one.
    since: Option<u64>,
}

impl<I: AsyncWrite> LateFlush<I> {
    pub(super) fn new(io: I, skipped: Arc<Mutex<SkippedFlushes>>) -> Self {
        Self { io: BufWriter::with_capacity(BUFFER_BYTES, io), skipped, since: None }
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> AsyncRead for LateFlush<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for LateFlush<I> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { io, skipped, since } = &mut *self;
        if !io.buffer().is_empty() {
            let mut skipped = lock(skipped);
            if *since.get_or_insert(skipped.turn) == skipped.turn {
                skipped.connections.push(cx.waker().clone());
                return Poll::Ready(Ok(()));
            }
        }
        let flushed = ready!(Pin::new(io).poll_flush(cx));
        *since = None;
        Poll::Ready(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use hyper::rt::Executor as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

    use super::*;

    /// Writes and flushes each part in a poll of its own, and then flushes at each poll, as h2 does.
    async fn send(mut io: impl AsyncWrite + Unpin, parts: Vec<Vec<u8>>) {
        for part in parts {
            io.write_all(&part).await.unwrap();
            io.flush().await.unwrap();
            poll_fn(|context| {
                context.waker().wake_by_ref();
                Poll::Ready(())
            })
            .await;
            futures_util::pending!();
        }
        poll_fn(|context| {
            drop(Pin::new(&mut io).poll_flush(context));
            Poll::<()>::Pending
        })
        .await;
    }

    /// Records each write.
    pub(in crate::network) struct Writes(pub(in crate::network) mpsc::UnboundedSender<Vec<u8>>);

    impl AsyncWrite for Writes {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            Poll::Ready(self.0.send(bytes.to_vec()).map(|()| bytes.len()).map_err(io::Error::other))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn the_parts_of_a_call_leave_in_one_write() {
        let skipped = Arc::default();
        let (sender, mut writes) = mpsc::unbounded_channel();
        let io = LateFlush::new(Writes(sender), Arc::clone(&skipped));
        ChannelTask::spawn(skipped).execute(send(io, vec![vec![1], vec![2], vec![3]]).boxed());
        assert_eq!(writes.recv().await.unwrap(), [1, 2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn all_bytes_of_two_connections_pass_buffering_transports_with_full_sockets() {
        for bytes in (0..3 * BUFFER_BYTES).step_by(4099) {
            let skipped = Arc::default();
            let parts = vec![vec![1; 50], vec![2; bytes], vec![3; bytes % 2]];
            let task = ChannelTask::spawn(Arc::clone(&skipped));
            let peers: [DuplexStream; 2] = std::array::from_fn(|_| {
                let (ours, theirs) = tokio::io::duplex(1000);
                let io = LateFlush::new(BufWriter::with_capacity(64 << 10, ours), Arc::clone(&skipped));
                task.execute(send(io, parts.clone()).boxed());
                theirs
            });
            for mut peer in peers {
                let mut read = vec![0; parts.concat().len()];
                tokio::time::timeout(Duration::from_millis(1), peer.read_exact(&mut read))
                    .await
                    .unwrap()
                    .unwrap();
                assert!(read == parts.concat(), "{bytes}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_task_ends_with_the_last_future_of_a_dropped_channel() {
        let skipped = Arc::default();
        let second = Duration::from_secs(1);
        ChannelTask::spawn(Arc::clone(&skipped)).execute(tokio::time::sleep(3 * second).boxed());
        for owners in [2, 1] {
            tokio::time::sleep(2 * second).await;
            assert_eq!(Arc::strong_count(&skipped), owners);
        }
    }
}
