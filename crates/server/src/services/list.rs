//! Sends a large response of Range while its values are being read.
//!
//! Creating the whole response first takes several times as long, mostly for the kernel to provide the memory.
//! Here the memory of a piece that was sent is used again for a later one. The reading thread does not wait for
//! the client, so a slow client holds its share of the memory budget, but no thread and no old records.

use std::sync::Arc;

use futures_util::stream;
use mvcc::{List, RangeOptions, Target};
use prost::Message as _;
use prost::encoding::{self, encoded_len_varint};
use tokio::sync::{mpsc, oneshot};

use super::caller::ReadRight;
use super::{GrpcServer, encode, kv};
use crate::admission::{ConnectionId, Share};
use crate::grpc::body::FutureFrames;
use crate::grpc::pieces::{self, PIECE_BYTES};
use crate::grpc::{Failure, Framed, Frames, SEND_BYTES, frame};

/// The size of the values that are read at a time. They fit into the cache of a core.
const CHUNK_BYTES: usize = 256 * 1024;
/// The number of the field `kvs` in `RangeResponse`.
const KVS: u32 = 2;

/// Whether the response consists of stored records whose order is known before they are read.
pub(super) fn is_possible(options: &RangeOptions) -> bool {
    !options.keys_only && !options.count_only && options.target != Target::Value
}

/// A range that the caller may read.
pub(super) struct ListRequest {
    pub(super) server: Arc<GrpcServer>,
    pub(super) connection: ConnectionId,
    pub(super) options: RangeOptions,
    pub(super) right: ReadRight,
    /// The size of the encoded request, for the log.
    pub(super) bytes: usize,
}

/// The result of an attempt to begin the response.
enum Attempt {
    Begun(Box<dyn Frames>),
    /// The attempt must be repeated with a share of this size.
    Again(usize),
}

impl ListRequest {
    /// Returns when the keys are found. `estimate` is the expected size of the response.
    pub(super) async fn begin(self, mut estimate: usize) -> Result<Box<dyn Frames>, Failure> {
        let this = Arc::new(self);
        loop {
            let share = this.server.admission.reserve(this.connection, estimate).await;
            let (reading, (reply, attempt)) = (Arc::clone(&this), oneshot::channel());
            let read = move || reading.read(share, |attempt| drop(reply.send(attempt)));
            this.server.admission.start(this.connection, read).await;
            match attempt.await.map_err(|_| api::status::STOPPED)?? {
                Attempt::Begun(frames) => return Ok(frames),
                Attempt::Again(bytes) => estimate = bytes,
            }
        }
    }

    /// Finds the keys, calls `reply`, and then reads the values.
    fn read(&self, mut share: Share, reply: impl FnOnce(Result<Attempt, Failure>)) {
        let Self { server, options, right, .. } = self;
        let (began, view) = (server.member.clock.now(), server.member.reader.read());
        let list = match view.list(options) {
            Ok(list) => list,
            // The current revision is a newer one by now.
            Err(mvcc::Error::Compacted) if options.revision <= 0 => {
                return reply(Ok(Attempt::Again(share.bytes())));
            }
            Err(error) => return reply(Err(error.into())),
        };
        if let Err(refusal) = right.recheck(&server.member.users.rules()) {
            return reply(Err(refusal));
        }
        let head =
            encode::Range { header: Some(server.member.header(view.revision())), ..Default::default() };
        let head = match encode::response(&server.member, &head) {
            Ok(frame) => frame.slice(frame::PREFIX_BYTES..),
            Err(failure) => return reply(Err(failure)),
        };
        let tail = encode::Range { more: list.more, count: list.count, ..Default::default() };
        let length = head.len() + list.lengths().map(field_len).sum::<usize>() + tail.encoded_len();
        if length > SEND_BYTES {
            return reply(Err(Failure::too_large_to_send(length, SEND_BYTES)));
        }
        if !share.allows(length) {
            // The keys may grow further until the next attempt.
            return reply(Ok(Attempt::Again(2 * length)));
        }
        share.shrink(length);
        server.member.access_sampler.read(&options.key, &options.range_end, length);

        let (admission, connection) = (Arc::clone(&server.admission), self.connection);
        let (sender, mut queued) = mpsc::unbounded_channel();
        reply(Ok(Attempt::Begun(Box::new(FutureFrames::new(|client| async move {
            let _share = share;
            pieces::forward(&admission, connection, stream::poll_fn(|cx| queued.poll_recv(cx)), &client).await
        })))));
        let mut pieces = ResponsePieces { sender, piece: Vec::new() };
        pieces.push(&frame::prefix(length));
        pieces.push(&head);
        if let Err(failure) = pieces.push_pairs(&list) {
            server.member.damage.report(&failure);
            return drop(pieces.sender.send(Err(failure)));
        }
        pieces.push(&tail.encode_to_vec());
        pieces.send();
        let took = server.member.clock.now().saturating_sub(began);
        server.log_if_slow(kv::RANGE, took, self.bytes, Ok(length));
    }
}

/// Cuts a response into pieces, and queues them for the client.
struct ResponsePieces {
    sender: mpsc::UnboundedSender<Framed>,
    piece: Vec<u8>,
}

impl ResponsePieces {
    /// Loads the key-value pairs, and appends them as fields of the response.
    fn push_pairs(&mut self, list: &List<'_>) -> Result<(), Failure> {
        let mut head = Vec::new();
        for kvs in list.chunks(CHUNK_BYTES) {
            if self.sender.is_closed() {
                return Err(Failure::canceled());
            }
            for kv in kvs? {
                head.clear();
                encoding::encode_key(KVS, encoding::WireType::LengthDelimited, &mut head);
                encoding::encode_varint(kv.len() as u64, &mut head);
                self.push(&head);
                self.push(&kv);
            }
        }
        Ok(())
    }

    fn push(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.piece.len() == PIECE_BYTES {
                self.send();
            }
            let room = PIECE_BYTES - self.piece.len();
            let (fitting, rest) = bytes.split_at(room.min(bytes.len()));
            self.piece.reserve_exact(room);
            self.piece.extend_from_slice(fitting);
            bytes = rest;
        }
    }

    fn send(&mut self) {
        // This fails only if the client has gone.
        drop(self.sender.send(Ok(std::mem::take(&mut self.piece).into())));
    }
}

/// The size of a key-value pair of this length as a field.
fn field_len(length: usize) -> usize {
    encoding::key_len(KVS) + encoded_len_varint(length as u64) + length
}
