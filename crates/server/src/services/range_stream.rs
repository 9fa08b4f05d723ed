//! The RangeStream method: sends a range in chunks, all at the same revision.
//!
//! In key order, each chunk is read when the client is ready for it. With another sort target, the whole
//! range is read and sorted as for Range, and holds its share of the memory budget until it is sent.

use std::sync::Arc;

use api::etcdserverpb::RangeRequest;
use api::etcdserverpb::range_request::SortTarget;
use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{decode_key, decode_varint};
use state::range_options;

use super::caller::Caller;
use super::methods::Opened;
use super::{GrpcServer, ReadScope, check, decode, encode, kv};
use crate::admission::{Admission, ConnectionId};
use crate::grpc::frame::PREFIX_BYTES;
use crate::grpc::pairs::{self, PairCutter};
use crate::grpc::pieces::{self, PieceSender};
use crate::grpc::{Failure, Messages, frame};
use crate::member::MemberState;

pub(super) async fn open(server: &Arc<GrpcServer>, caller: &Caller, messages: &mut Messages<'_>) -> Opened {
    let raw = messages.only().await?;
    server.retry_on_stale_auth(caller, raw, move |raw| begin(server, caller, raw)).await
}

async fn begin(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Opened {
    let request: RangeRequest = decode(&raw)?;
    check::range_stream(&request)?;
    let member = Arc::clone(&server.member);
    let admission = Arc::clone(&server.admission);
    let connection = caller.connection;
    let chunk_bytes = server.limits.request_bytes;
    if request.sort_target() != SortTarget::Key && !request.count_only {
        let mut range = SortedResponse::new(kv::range(server, caller, raw).await?);
        return Ok(Box::new(pieces::spawn(&admission, connection, |client| async move {
            loop {
                let (chunk, is_last) = range.next_chunk(chunk_bytes);
                client.send(chunk).await?;
                if is_last {
                    return Ok(());
                }
            }
        })));
    }
    if !request.serializable {
        server.read(ReadScope::Keys).await?;
    }
    let right = server.authorize_read(caller, |permit| permit.range(&request)).await?;
    server.audit_read(caller, api::Method::RangeStream, &request.key, &request.range_end);
    let mut options = range_options(&request);
    options.target = mvcc::Target::Key;
    let range = (options.key.clone(), options.range_end.clone());
    let chunks = server.member.reader.stream(options, chunk_bytes)?;
    // All chunks are read at the current revision, so one check is enough.
    right.recheck(&server.member.users.rules())?;
    Ok(Box::new(pieces::spawn(&server.admission, connection, |client| {
        send(member, admission, connection, chunk_bytes, range, chunks, client)
    })))
}

/// Sends the chunks one by one. Each is read on a thread for blocking work, when the client has received the
/// previous one and the memory budget has room.
async fn send(
    member: Arc<MemberState>,
    admission: Arc<Admission>,
    connection: ConnectionId,
    chunk_bytes: usize,
    (key, range_end): (Bytes, Bytes),
    chunks: mvcc::RangeStream,
    client: PieceSender,
) -> Result<(), Failure> {
    let mut rest = Some(chunks);
    while let Some(chunks) = rest {
        // The number of keys adapts only to a chunk that is twice as large.
        let share = admission.reserve(connection, 2 * chunk_bytes).await;
        let state = Arc::clone(&member);
        let (chunk, share) =
            admission.run(connection, chunk_bytes, move || (read(&state, chunks), share)).await?;
        let (cutter, kvs, more) = chunk?;
        member.access_sampler.read(&key, &range_end, cutter.length());
        client.forward(cutter.cut(kvs, share)).await?;
        rest = more;
    }
    Ok(())
}

/// Returns the next chunk with its pairs, and the rest of the range unless this was the last one.
fn read(
    member: &MemberState,
    mut chunks: mvcc::RangeStream,
) -> Result<(PairCutter, Vec<Bytes>, Option<mvcc::RangeStream>), Failure> {
    let mvcc::Chunk { revision, kvs, more, count, last } = chunks.next_chunk()?;
    let header = encode::Range { header: last.then(|| member.header(revision)), ..Default::default() };
    let tail = encode::Range { more, count, ..Default::default() }.encode_to_vec();
    let mut head = Vec::new();
    let lengths = || kvs.iter().map(Bytes::len);
    let length = header.encoded_len() + pairs::field_len(encode::KVS, lengths()) + tail.len();
    pairs::begin_field(encode::STREAMED_RANGE, length, &mut head);
    head.extend(header.encode_to_vec());
    Ok((PairCutter::new(&head, (encode::KVS, lengths()), tail)?, kvs, (!last).then_some(chunks)))
}

/// A complete response of Range, which is sent in chunks.
struct SortedResponse {
    header: Bytes,
    /// The fields after the header: first the keys, then those that belong to the last chunk.
    fields: Bytes,
}

impl SortedResponse {
    fn new(answer: Bytes) -> Self {
        let mut fields = answer.slice(PREFIX_BYTES..);
        let header = fields.split_to(message_len(&fields, 1).unwrap_or(0));
        Self { header, fields }
    }

    /// Returns the next chunk, and whether it is the last. Any other contains at least `chunk_bytes` of
    /// key-value pairs.
    fn next_chunk(&mut self, chunk_bytes: usize) -> (Bytes, bool) {
        let mut length = 0;
        while length < chunk_bytes {
            let Some(more) = message_len(&self.fields[length..], 2) else {
                return (chunk(&[&self.header, &self.fields]), true);
            };
            length += more;
        }
        (chunk(&[&self.fields.split_to(length)]), false)
    }
}

/// Encodes a chunk from encoded fields.
fn chunk(fields: &[&[u8]]) -> Bytes {
    frame::message(&encode::RangeStream { range: Some(fields.concat().into()) })
}

/// Returns the size of the next field if it is a message with this number.
fn message_len(fields: &[u8], number: u32) -> Option<usize> {
    let mut rest = fields;
    if decode_key(&mut rest).ok()?.0 != number {
        return None;
    }
    let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
    Some(fields.len() - rest.len() + length)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt as _;
    use mvcc::RangeOptions;

    use super::*;
    use crate::apply::testing::parts;
    use crate::grpc::Frames as _;

    const MIB: usize = 1024 * 1024;

    /// Streams of disconnected clients kept waiting for room in the memory budget, ahead of active clients.
    #[tokio::test]
    async fn dropped_streams_stop_waiting_for_memory() {
        let member = parts(1, &Arc::default()).member;
        let chunks = member.reader.stream(RangeOptions::new("a", "b"), MIB).unwrap();
        let admission = Arc::new(Admission::new(member.host, 2 * MIB));
        let connection = ConnectionId::default();
        let taken = admission.reserve(connection, 2 * MIB).await;
        let waiting = Arc::clone(&admission);
        let range = (Bytes::from("a"), Bytes::from("b"));
        let mut stream = pieces::spawn(&admission, connection, |client| {
            send(member, waiting, connection, MIB, range, chunks, client)
        });
        // Lets the task run.
        tokio::task::yield_now().await;
        assert!(poll_fn(|cx| stream.poll_frames(cx)).now_or_never().is_none());
        drop(stream);
        // Lets the task end.
        tokio::task::yield_now().await;
        let mut next = Box::pin(admission.reserve(connection, 2 * MIB));
        assert!(next.as_mut().now_or_never().is_none());
        drop(taken);
        assert!(next.as_mut().now_or_never().is_some());
    }
}
