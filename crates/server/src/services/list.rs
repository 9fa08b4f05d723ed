//! Sends a large response of Range while its values are being read.
//!
//! The reading thread waits for the client, so a response of any size holds a few megabytes, and the positions of its
//! records.
//!
//! The values come from a snapshot of the backend, which keeps compacted records on disk. So a member that is short
//! of disk space does not wait for a slow client.

use std::sync::Arc;
use std::time::Duration;

use api::{Method, status};
use futures_util::stream;
use mvcc::{List, RangeOptions, Target};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};

use super::caller::{Caller, ReadRight};
use super::{GrpcServer, encode};
use crate::admission::{PoolPermit, Share};
use crate::grpc::pairs::PairCutter;
use crate::grpc::pieces::{self, PIECE_BYTES};
use crate::grpc::{Failure, Framed, Frames};

/// The size of the values that are read at a time. They fit into the cache of a core.
const CHUNK_BYTES: usize = 256 * 1024;
/// How many pieces are read ahead of the client.
const PIECES_AHEAD: usize = 16;
/// The memory of those pieces and of a chunk, which may end with a large value.
const BUFFER_BYTES: usize = 3 * 1024 * 1024;
/// The memory of the position of a record.
const KEY_BYTES: usize = 24;
/// How long a response waits for its client in total before it gives way to a disk that is short of space.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// How often a waiting response checks that.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Whether the response consists of stored records whose order is known before they are read.
pub(super) fn is_possible(options: &RangeOptions) -> bool {
    !options.keys_only && !options.count_only && options.target != Target::Value
}

/// A range that the caller may read.
pub(super) struct ListRequest {
    pub(super) server: Arc<GrpcServer>,
    pub(super) caller: Caller,
    pub(super) options: RangeOptions,
    pub(super) right: ReadRight,
    /// The encoded request, for the log.
    pub(super) raw: bytes::Bytes,
}

/// The result of an attempt to begin the response.
enum Attempt {
    Begun(Box<dyn Frames>),
    /// The attempt must be repeated with a share of this size.
    Again(usize),
}

/// Takes the result of an attempt.
type Reply = oneshot::Sender<Result<Attempt, Failure>>;

impl ListRequest {
    /// Returns when the keys are found.
    pub(super) async fn begin(self) -> Result<Box<dyn Frames>, Failure> {
        let RangeOptions { key, range_end, limit, .. } = &self.options;
        let keys = self.server.member.reader.count(key, range_end);
        let keys = usize::try_from(if *limit > 0 { keys.min(*limit) } else { keys }).unwrap_or(0);
        let mut estimate = BUFFER_BYTES + keys * KEY_BYTES;
        let this = Arc::new(self);
        loop {
            let (thread, share) = this.server.admission.reserve_list(this.caller.connection, estimate).await;
            let turn = this.server.admission.turn(this.caller.connection).await;
            let reading = Arc::clone(&this);
            let (reply, attempt) = oneshot::channel();
            this.server.member.host.blocking(move || {
                let _thread = thread;
                reading.read(share, turn, reply);
            });
            match attempt.await.map_err(|_| status::STOPPED)?? {
                Attempt::Begun(frames) => return Ok(frames),
                Attempt::Again(bytes) => estimate = bytes,
            }
        }
    }

    /// Finds the keys, replies, and then reads the values.
    fn read(&self, share: Share, turn: PoolPermit, reply: Reply) {
        let member = &self.server.member;
        let mut reply = Some(reply);
        let mut reply = |attempt| drop(reply.take().map(|reply| reply.send(attempt)));
        let began = member.clock.now();
        let reserved = share.bytes();
        let listed = member.reader.with_list(&self.options, |list, revision| {
            let needed = memory(list);
            if !share.allows(needed) {
                // The keys may grow further until the next attempt.
                return reply(Ok(Attempt::Again(needed + needed / 4)));
            }
            let cutter = match self.envelope(list, revision) {
                Ok(cutter) => cutter,
                Err(failure) => return reply(Err(failure)),
            };
            drop(turn);
            let (sender, queued) = mpsc::channel(PIECES_AHEAD);
            // A failure must not wait for the client.
            let last = sender.try_reserve().expect("the queue is empty");
            reply(Ok(Attempt::Begun(self.frames(share, queued))));
            let length = cutter.length();
            let mut pieces =
                ResponsePieces { request: self, sender: &sender, cutter, waited: Duration::ZERO };
            if let Err(failure) = host::block_on(pieces.send_all(list)) {
                member.damage.report(&failure);
                return last.send(Err(failure));
            }
            let took = member.clock.now().saturating_sub(began + pieces.waited);
            self.server.log_stats(Method::Range.path(), || self.caller.clone(), took, &self.raw, Ok(length));
        });
        match listed {
            Ok(()) => {}
            // The current revision is a newer one by now.
            Err(mvcc::Error::Compacted) if self.options.revision <= 0 => reply(Ok(Attempt::Again(reserved))),
            Err(error) => reply(Err(error.into())),
        }
    }

    /// Checks that the list may be sent, and begins its message.
    fn envelope(&self, list: &List<'_>, revision: i64) -> Result<PairCutter, Failure> {
        let member = &self.server.member;
        self.right.recheck(&member.users.rules())?;
        let head = encode::Range { header: Some(member.header(revision)), ..Default::default() };
        let tail = encode::Range { more: list.more, count: list.count, ..Default::default() };
        let cutter =
            PairCutter::new(&head.encode_to_vec(), (encode::KVS, list.lengths()), tail.encode_to_vec())?;
        member.access_sampler.read(&self.options.key, &self.options.range_end, cutter.length());
        Ok(cutter)
    }

    /// The response, which passes the queued pieces to the client.
    fn frames(&self, share: Share, mut queued: mpsc::Receiver<Framed>) -> Box<dyn Frames> {
        Box::new(pieces::spawn(&self.server.admission, self.caller.connection, |client| async move {
            let _share = share;
            client.forward(stream::poll_fn(move |cx| queued.poll_recv(cx))).await
        }))
    }
}

/// The memory that a list takes while it is sent.
fn memory(list: &List<'_>) -> usize {
    let largest = list.lengths().max().unwrap_or(0);
    list.lengths().count() * KEY_BYTES + PIECES_AHEAD * PIECE_BYTES + CHUNK_BYTES + largest
}

/// Cuts a response into pieces, and queues them for the client.
struct ResponsePieces<'a> {
    request: &'a ListRequest,
    sender: &'a mpsc::Sender<Framed>,
    cutter: PairCutter,
    /// How long the queue has been full.
    waited: Duration,
}

impl ResponsePieces<'_> {
    /// Loads the key-value pairs, and sends the response.
    async fn send_all(&mut self, list: &List<'_>) -> Result<(), Failure> {
        let mut chunks = list.chunks(CHUNK_BYTES);
        loop {
            while let Some(piece) = self.cutter.pop() {
                self.send(piece).await?;
            }
            let _turn = self.request.server.admission.turn(self.request.caller.connection).await;
            let Some(kvs) = chunks.next() else { return Ok(()) };
            kvs?.into_iter().for_each(|kv| self.cutter.push(&kv));
        }
    }

    async fn send(&mut self, piece: bytes::Bytes) -> Result<(), Failure> {
        let member = &self.request.server.member;
        while self.sender.capacity() == 0 && !self.sender.is_closed() {
            if self.waited > WAIT_MAX && member.disk.is_short() {
                tracing::warn!("aborting a response: the client reads it slowly while disk space is short");
                return Err(status::REQUEST_TOO_MANY_REQUESTS.into());
            }
            let began = member.clock.now();
            // Waking this thread for each piece would cost more than reading the piece.
            drop(member.host.timeout(CHECK_INTERVAL, self.sender.reserve_many(PIECES_AHEAD / 2)).await);
            self.waited += member.clock.now().saturating_sub(began);
        }
        self.sender.try_send(Ok(piece)).map_err(|_| Failure::canceled())
    }
}
