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
use host::Host;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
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
/// The number of the field `blob` in a `SnapshotResponse`.
const BLOB_FIELD: u32 = 3;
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
        Ok(SnapshotPieces::new(length, client))
    })?;
    tracing::info!(total_bytes, "successfully sent database snapshot to client");
    Ok(())
}

/// Splits the file into pieces and sends them. As in etcd, the hash has a piece of its own.
struct SnapshotPieces<'a> {
    /// The framed pieces that are not handed over yet. The last one may be incomplete.
    batch: Vec<u8>,
    /// The number of bytes that the last piece still lacks.
    missing: usize,
    /// The number of bytes between the end of the last piece and the hash.
    remaining: u64,
    /// The encoded fields that follow the bytes of each piece.
    tail: Vec<u8>,
    client: &'a Client,
}

impl<'a> SnapshotPieces<'a> {
    fn new(length: u64, client: &'a Client) -> Self {
        let tail =
            SnapshotResponse { version: datadir::STORAGE_VERSION.to_owned(), ..SnapshotResponse::default() };
        Self { batch: Vec::new(), missing: 0, remaining: length, tail: tail.encode_to_vec(), client }
    }

    /// Encodes what precedes the bytes of a piece, so that these are copied only once.
    fn begin_piece(&mut self, length: usize) {
        let remaining_bytes = self.remaining.saturating_sub(length as u64);
        if remaining_bytes / REPORT_BYTES < self.remaining / REPORT_BYTES {
            tracing::info!(remaining_bytes, "a client is receiving its snapshot");
        }
        self.remaining = remaining_bytes;
        self.missing = length;
        if self.batch.is_empty() {
            self.batch.reserve(BATCH_BYTES + PIECE_BYTES);
        }
        let head = SnapshotResponse { remaining_bytes, ..SnapshotResponse::default() };
        let blob_len = key_len(BLOB_FIELD) + encoded_len_varint(length as u64) + length;
        self.batch.extend(frame::prefix(head.encoded_len() + blob_len + self.tail.len()));
        head.encode(&mut self.batch).expect("a vector grows as needed");
        encode_key(BLOB_FIELD, WireType::LengthDelimited, &mut self.batch);
        encode_varint(length as u64, &mut self.batch);
    }

    /// Hands the batch over, unless its last piece is incomplete.
    fn send(&mut self) -> io::Result<()> {
        if !self.batch.is_empty() && self.missing == 0 {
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
        if bytes.is_empty() {
            return Ok(0);
        }
        if self.missing == 0 {
            // The hash follows the file, and arrives in one write.
            let length = match self.remaining {
                0 => bytes.len(),
                remaining => usize::try_from(remaining).unwrap_or(usize::MAX),
            };
            self.begin_piece(length.min(PIECE_BYTES));
        }
        let taken = bytes.len().min(self.missing);
        self.batch.extend_from_slice(&bytes[..taken]);
        self.missing -= taken;
        if self.missing == 0 {
            self.batch.extend_from_slice(&self.tail);
        }
        if self.batch.len() >= BATCH_BYTES {
            self.send()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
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

    #[test]
    fn pieces_are_encoded_as_whole_messages_would_be() {
        for length in [1, PIECE_BYTES, BATCH_BYTES + 4096] {
            let file: Vec<u8> = (0..=250).cycle().take(length).collect();
            let hash = [9; 32];
            let (sender, mut batches) = mpsc::channel(10);
            let connection = ConnectionId::new(1);
            let client =
                Client { sender, turns: Pool::new(1), connection, stall_timeout: READ_STALL_TIMEOUT };
            let mut pieces = SnapshotPieces::new(length as u64, &client);
            for part in file.chunks(5000).chain([&hash[..]]) {
                pieces.write_all(part).unwrap();
            }
            pieces.flush().unwrap();
            let mut sent = Vec::new();
            while let Ok(batch) = batches.try_recv() {
                sent.extend_from_slice(&batch.unwrap());
            }
            let mut expected = Vec::new();
            let mut remaining_bytes = length as u64;
            for blob in file.chunks(PIECE_BYTES).chain([&hash[..]]) {
                remaining_bytes = remaining_bytes.saturating_sub(blob.len() as u64);
                let version = datadir::STORAGE_VERSION.to_owned();
                let response =
                    SnapshotResponse { header: None, remaining_bytes, blob: blob.to_vec().into(), version };
                expected.extend(frame::prefix(response.encoded_len()));
                response.encode(&mut expected).unwrap();
            }
            assert!(sent == expected, "{length}");
        }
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
