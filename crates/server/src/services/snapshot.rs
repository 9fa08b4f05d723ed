//! The Snapshot method: sends the whole state as an etcd database file in pieces, followed by its hash.
//!
//! A separate thread measures the file, and then writes it from the same view into the
//! pieces. Only a few pieces wait for the client, so the memory does not depend on the size of the state.
//! Writes continue meanwhile.
//!
//! Reads need the same threads, so the number of concurrent snapshots is limited and further ones wait. A
//! slow client still gets the whole snapshot. It is aborted only if the client reads nothing for some time
//! while others wait.

use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::SnapshotResponse;
use backend::Backend;
use bytes::BytesMut;
use host::Host;
use prost::Message as _;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::GrpcServer;
use super::caller::Caller;
use super::methods::Opened;
use crate::admission::{ConnectionId, Pool};
use crate::grpc::body::FutureFrames;
use crate::grpc::{Failure, Framed, Messages, blocking, frame};
use crate::member::MemberState;

/// The size of a piece.
const PIECE_BYTES: usize = 32 << 10;
/// The thread hands its pieces over in batches of this size, because each hand-over wakes it.
const BATCH_BYTES: usize = 8 * PIECE_BYTES;
/// The progress is logged after this many bytes.
const REPORT_BYTES: u64 = 1 << 30;
/// How long a client may read nothing while others wait.
const READ_STALL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn open(server: &GrpcServer, caller: &Caller, messages: &mut Messages<'_>) -> Opened {
    messages.only().await?;
    let member = Arc::clone(&server.member);
    let turns = server.admission.snapshots.clone();
    Ok(Box::new(stream(member, turns, caller.connection, READ_STALL_TIMEOUT)))
}

fn stream(
    member: Arc<MemberState>,
    turns: Pool,
    connection: ConnectionId,
    stall_timeout: Duration,
) -> FutureFrames {
    FutureFrames::new(move |sender| serve(member, Client { sender, turns, connection, stall_timeout }))
}

/// Waits for a turn and sends the snapshot.
async fn serve(member: Arc<MemberState>, client: Client) -> Result<(), Failure> {
    let turn = client.turns.acquire(client.connection, 1).await;
    if member.host.is_simulated() {
        // A simulation has no thread that could wait for the client, so it queues all pieces.
        let (sender, mut pieces) = mpsc::channel(1 << 20);
        send(&*member.backend.get(), &Client { sender, turns: client.turns.clone(), ..client })?;
        while let Some(piece) = pieces.recv().await {
            client.sender.send(piece).await.map_err(|_| Failure::canceled())?;
        }
        return Ok(());
    }
    let sent = blocking(Host::REAL, move || {
        let _turn = turn;
        let began = member.clock.now();
        let sent = send(&*member.backend.get(), &client);
        member.counters.times.snapshots.add(member.clock.now().saturating_sub(began));
        sent.map_err(Failure::from)
    });
    sent.await?.inspect_err(|failure| {
        tracing::warn!(error = &*failure.text, "failed to send database snapshot to client");
    })
}

/// The client of a snapshot, as seen by the thread that writes it.
struct Client {
    sender: mpsc::Sender<Framed>,
    turns: Pool,
    connection: ConnectionId,
    stall_timeout: Duration,
}

impl Client {
    /// Waits until another piece can be queued.
    ///
    /// # Errors
    /// The client has disconnected, or reads nothing while others wait.
    async fn room(&self) -> io::Result<mpsc::Permit<'_, Framed>> {
        loop {
            match tokio::time::timeout(self.stall_timeout, self.sender.reserve()).await {
                Ok(Ok(room)) => return Ok(room),
                Ok(Err(_)) => return Err(io::Error::new(ErrorKind::BrokenPipe, "the client disconnected")),
                Err(_) if self.turns.delayed_since(self.connection).is_some() => {
                    let text = "the client reads nothing while others wait for their snapshots";
                    return Err(io::Error::new(ErrorKind::TimedOut, text));
                }
                Err(_) => {}
            }
        }
    }
}

fn send(backend: &dyn Backend, client: &Client) -> crate::Result<()> {
    let view = backend.read()?;
    tracing::info!("measuring database snapshot");
    let mut total_bytes = 0;
    datadir::write_snapshot_with_hash(&*view, |length| {
        total_bytes = length;
        tracing::info!(total_bytes, "sending database snapshot to client");
        Ok(SnapshotPieces { piece: BytesMut::new(), batch: Vec::new(), remaining: length, client })
    })?;
    tracing::info!(total_bytes, "successfully sent database snapshot to client");
    Ok(())
}

/// Splits the file into pieces and sends them. As in etcd, the hash has a piece of its own.
struct SnapshotPieces<'a> {
    piece: BytesMut,
    /// The framed pieces that are not handed over yet.
    batch: Vec<u8>,
    /// The number of bytes before the hash that are not sent yet.
    remaining: u64,
    client: &'a Client,
}

impl SnapshotPieces<'_> {
    fn end_piece(&mut self) {
        if self.piece.is_empty() {
            return;
        }
        let blob = self.piece.split().freeze();
        let remaining_bytes = self.remaining.saturating_sub(blob.len() as u64);
        if remaining_bytes / REPORT_BYTES < self.remaining / REPORT_BYTES {
            tracing::info!(remaining_bytes, "a client is receiving its snapshot");
        }
        self.remaining = remaining_bytes;
        let version = datadir::STORAGE_VERSION.to_owned();
        let response = SnapshotResponse { header: None, remaining_bytes, blob, version };
        if self.batch.is_empty() {
            self.batch.reserve(BATCH_BYTES + PIECE_BYTES);
        }
        self.batch.extend(frame::prefix(response.encoded_len()));
        response.encode(&mut self.batch).expect("a vector grows as needed");
    }

    fn send(&mut self) -> io::Result<()> {
        if !self.batch.is_empty() {
            let room = self
                .client
                .sender
                .try_reserve()
                .or_else(|_| Handle::current().block_on(self.client.room()))?;
            room.send(Ok(std::mem::take(&mut self.batch).into()));
        }
        Ok(())
    }
}

impl Write for SnapshotPieces<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = match usize::try_from(self.remaining) {
            Ok(last @ 1..PIECE_BYTES) => last,
            _ => PIECE_BYTES,
        };
        let taken = bytes.len().min(length - self.piece.len());
        self.piece.extend_from_slice(&bytes[..taken]);
        if self.piece.len() == length {
            self.end_piece();
        }
        if self.batch.len() >= BATCH_BYTES {
            self.send()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.end_piece();
        self.send()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use api::LeaseId;
    use tokio::runtime::Builder;

    use super::*;
    use crate::apply::testing::parts;
    use crate::grpc::Frames as _;

    /// A member whose snapshot is larger than the queued pieces.
    fn new_member() -> Arc<MemberState> {
        let parts = parts(1, &Arc::default());
        let mut store = parts.machine.into_store();
        let mut txn = store.write();
        txn.put("k".into(), vec![0; 8 * BATCH_BYTES].into(), LeaseId::NONE).unwrap();
        txn.commit().unwrap();
        parts.member
    }

    async fn next(stream: &mut FutureFrames) -> Option<Framed> {
        poll_fn(|cx| stream.poll_frames(cx)).await
    }

    /// Each client that had stopped reading its snapshot blocked a thread forever, until no thread was left
    /// for reads.
    #[test]
    fn stalled_snapshots_leave_threads_for_reads() {
        let turns = Pool::new(2);
        let runtime = Builder::new_current_thread().enable_time().max_blocking_threads(3).build().unwrap();
        runtime.block_on(async {
            let member = new_member();
            let open = |number| {
                stream(Arc::clone(&member), turns.clone(), ConnectionId::new(number), READ_STALL_TIMEOUT)
            };
            let mut stalled: Vec<FutureFrames> = (0..10).map(open).collect();
            assert!(next(&mut stalled[0]).await.unwrap().is_ok());
            let read = tokio::time::timeout(READ_STALL_TIMEOUT / 2, blocking(Host::REAL, || ()));
            assert!(read.await.is_ok());
        });
    }

    #[tokio::test]
    async fn stalled_snapshots_are_aborted_while_others_wait() {
        let turn = Pool::new(1);
        let member = new_member();
        let mut stalled =
            stream(Arc::clone(&member), turn.clone(), ConnectionId::new(1), Duration::from_millis(1));
        assert!(next(&mut stalled).await.unwrap().is_ok());
        let mut patient = stream(member, turn, ConnectionId::new(2), READ_STALL_TIMEOUT);
        while let Some(piece) = next(&mut patient).await {
            assert!(piece.is_ok());
        }
        let mut last = None;
        while let Some(piece) = next(&mut stalled).await {
            last = Some(piece);
        }
        assert!(last.unwrap().is_err());
    }
}
