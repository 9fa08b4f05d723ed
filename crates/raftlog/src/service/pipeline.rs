//! Passes a stream of entries to openraft, so that a follower with a slow disk keeps up.
//!
//! openraft reads only 64 requests of a stream ahead of their responses, and each response waits for a sync. So the stream
//! is cut into parts, which openraft takes for separate streams. A part begins when openraft has queued the last request of
//! the previous one. Requests and responses thus keep their order, and each response still waits for its sync.
//!
//! Requests hold their memory until their responses. Beyond a limit, the next request waits for an earlier response. That
//! response needs only the disk, and to the leader the wait looks like a late message.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use host::Host;
use openraft::error::Fatal;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::raft::Raft;
use crate::types::{LogEntry, TypeConfig};

/// A part ends when it has reached one of these limits.
const PART_REQUESTS: usize = 64;
const PART_BYTES: usize = 1 << 20;
/// How many parts may wait for the disk.
const PARTS: usize = 64;

type RequestStream = BoxStream<'static, AppendEntriesRequest<TypeConfig>>;

/// Returns the responses, up to the first one that is no success.
pub(super) fn append(
    host: Host,
    raft: Raft,
    requests: RequestStream,
    bytes_max: usize,
) -> impl Stream<Item = Result<AppendResult<TypeConfig>, Fatal<TypeConfig>>> {
    let bytes_max = host.limit("received KiB", (bytes_max >> 10).clamp(1, 1 << 18)) << 10;
    let bytes_max = u32::try_from(bytes_max).expect("it is at most 256 MiB");
    let room = Arc::new(Semaphore::new(bytes_max as usize));
    let (hold, mut held) = mpsc::unbounded_channel();
    let mut requests = requests
        .then(move |request| {
            let bytes = u32::try_from(size(&request)).unwrap_or(u32::MAX).min(bytes_max);
            let hold = hold.clone();
            Arc::clone(&room).acquire_many_owned(bytes).map(move |permit| {
                drop(hold.send(permit));
                request
            })
        })
        .boxed();
    let (begun, mut parts) = mpsc::channel(PARTS);
    let length = host.limit("pipeline part requests", PART_REQUESTS);
    let cut = async move {
        while let Ok(place) = begun.reserve().await {
            let (pass_on, rest) = oneshot::channel();
            place.send(raft.stream_append(part(requests, length, pass_on)).boxed());
            let Ok(rest) = rest.await else { break };
            requests = rest;
        }
        stream::empty()
    };
    let responses = stream::poll_fn(move |context| parts.poll_recv(context)).flatten();
    let responses = responses.inspect(move |_| drop(held.try_recv()));
    let responses = stream::select(responses, cut.flatten_stream()).boxed();
    stream::unfold(Some(responses), |responses| async move {
        let mut responses = responses?;
        let response = responses.next().await?;
        let rest = matches!(response, Ok(Ok(_))).then_some(responses);
        Some((response, rest))
    })
}

fn size(request: &AppendEntriesRequest<TypeConfig>) -> usize {
    request.entries.iter().map(LogEntry::size).sum()
}

/// The first requests. When its reader asks for one more, `pass_on` gets the others.
fn part(requests: RequestStream, length: usize, pass_on: oneshot::Sender<RequestStream>) -> RequestStream {
    let part =
        stream::unfold((requests, pass_on, 0, 0), move |(mut requests, pass_on, count, bytes)| async move {
            if count >= length || bytes >= PART_BYTES {
                drop(pass_on.send(requests));
                return None;
            }
            let request = requests.next().await?;
            let bytes = bytes + size(&request);
            Some((request, (requests, pass_on, count + 1, bytes)))
        });
    part.boxed()
}
