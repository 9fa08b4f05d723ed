//! Reads the gRPC messages of a client or a member. A message counts as memory of the client's connection from
//! its first byte until it is dropped.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use api::status::{REQUEST_TOO_MANY_REQUESTS, TIMEOUT};
use bytes::{Buf as _, Bytes};
use futures_util::{Stream, StreamExt as _, stream};
use http::HeaderMap;
use http_body_util::BodyExt as _;
use serve::grpc::{Encoding, FrameError, PREFIX_BYTES, declared_length, is_compressed};
use serve::{ClientMemory, Reservation};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::{Code, Status};

/// A larger message counts with this size, so that a connection can hold one message of any size.
pub(crate) const COUNTED_MAX: usize = 128 * 1024 * 1024;
/// The estimated memory of a message besides its bytes.
const OVERHEAD_BYTES: usize = 128;
/// The timeout from the first byte of a request to its last, as in a member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of requests of a stream that may wait, as in a member.
const WAITING_MAX: usize = 100_000;
const NO_MEMORY: &str = "grpc-proxy: the unread responses of this connection leave no memory for another";

/// The messages in a body.
pub(crate) struct Messages {
    body: Body,
    /// Received data that was not returned yet.
    data: Bytes,
    sender: Sender,
    encoding: Encoding,
    limit: usize,
    memory: ClientMemory,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sender {
    Client,
    Member,
}

impl Messages {
    /// The requests of a call with these headers, each of at most `limit` bytes.
    pub(crate) fn of_client(
        headers: &HeaderMap,
        body: Body,
        limit: usize,
        memory: ClientMemory,
    ) -> Result<Self, Status> {
        let encoding = Encoding::of(headers).map_err(refusal)?;
        Ok(Self { body, data: Bytes::new(), sender: Sender::Client, encoding, limit, memory })
    }

    /// The responses of a member, each of at most `limit` bytes.
    pub(crate) fn of_member(body: Body, limit: usize, memory: ClientMemory) -> Self {
        Self { body, data: Bytes::new(), sender: Sender::Member, encoding: Encoding::Identity, limit, memory }
    }

    /// The next message, or `None` at the end. Dropping the future loses a part of the message.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        Ok(self.next_apart().await?.map(|(message, reservation)| reservation.hold(message)))
    }

    /// Like [`next`](Self::next), but the message counts only until its reservation is dropped.
    pub(crate) async fn next_apart(&mut self) -> Result<Option<(Bytes, Reservation)>, Status> {
        if !self.has_data().await? {
            return Ok(None);
        }
        let message = match self.sender {
            Sender::Member => self.message().await,
            Sender::Client => tokio::time::timeout(REQUEST_TIMEOUT, self.message())
                .await
                .unwrap_or_else(|_| Err(Status::unavailable(TIMEOUT.text()))),
        };
        message.map(Some)
    }

    /// The messages as a stream, which ends after an error.
    pub(crate) fn into_stream(self) -> impl Stream<Item = Result<Bytes, Status>> + Send {
        stream::try_unfold(self, |mut messages| async move {
            Ok(messages.next().await?.map(|message| (message, messages)))
        })
    }

    /// Reads the requests of a stream while earlier ones are handled, because h2 closes a connection with
    /// too many unread small messages.
    pub(crate) fn read_ahead(self) -> Requests {
        let (sender, queue) = mpsc::channel(WAITING_MAX);
        let read = async move {
            let mut messages = std::pin::pin!(self.into_stream());
            while let Some(message) = messages.next().await
                && sender.send(message).await.is_ok()
            {}
        };
        Requests { queue, _task: JoinSet::from_iter([read]) }
    }

    /// Waits for data. Returns `false` at the end of the body.
    async fn has_data(&mut self) -> Result<bool, Status> {
        while self.data.is_empty() {
            let Some(frame) = self.body.frame().await.transpose()? else { return Ok(false) };
            match frame.into_data() {
                Ok(data) => self.data = data,
                Err(frame) => {
                    let trailers = frame.trailers_ref().filter(|_| self.sender == Sender::Member);
                    let failure = trailers.and_then(Status::from_header_map);
                    return failure.filter(|status| status.code() != Code::Ok).map_or(Ok(false), Err);
                }
            }
        }
        Ok(true)
    }

    async fn message(&mut self) -> Result<(Bytes, Reservation), Status> {
        let mut prefix = [0; PREFIX_BYTES];
        for byte in &mut prefix {
            self.needs_data().await?;
            *byte = self.data.get_u8();
        }
        let length = declared_length(prefix);
        if length > self.limit {
            return Err(too_large(length, self.limit));
        }
        let mut message = Vec::new();
        let mut reservation = self.memory.reserve(0);
        self.count(&mut reservation, OVERHEAD_BYTES)?;
        while message.len() < length {
            self.needs_data().await?;
            let missing = length - message.len();
            let part = self.data.split_to(self.data.len().min(missing));
            self.count(&mut reservation, part.len().min(COUNTED_MAX.saturating_sub(message.len())))?;
            // The buffer grows with the data that has arrived, not with the declared length.
            if message.capacity() - message.len() < part.len() {
                message.reserve_exact(message.len().max(part.len()).min(missing));
            }
            message.extend_from_slice(&part);
        }
        if is_compressed(prefix).map_err(refusal)? {
            message = self.encoding.inflate(&message, self.limit).map_err(refusal)?;
            self.count(&mut reservation, message.len())?;
        }
        Ok((message.into(), reservation))
    }

    async fn needs_data(&mut self) -> Result<(), Status> {
        if self.has_data().await? { Ok(()) } else { Err(Status::internal("unexpected EOF")) }
    }

    fn count(&self, reservation: &mut Reservation, bytes: usize) -> Result<(), Status> {
        match (reservation.try_grow(bytes), self.sender) {
            (true, _) => Ok(()),
            (false, Sender::Client) => Err(Status::unknown(REQUEST_TOO_MANY_REQUESTS.text())),
            // "Too many requests" would tell the client that its call has had no effect.
            (false, Sender::Member) => Err(Status::resource_exhausted(NO_MEMORY)),
        }
    }
}

/// The requests of a stream, from [`Messages::read_ahead`].
pub(crate) struct Requests {
    queue: mpsc::Receiver<Result<Bytes, Status>>,
    _task: JoinSet<()>,
}

impl Stream for Requests {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.queue.poll_recv(cx)
    }
}

fn refusal(error: FrameError) -> Status {
    match error {
        FrameError::ResourceExhausted(text) => Status::resource_exhausted(text),
        FrameError::Unimplemented(text) => Status::unimplemented(text),
        other => Status::internal(other.to_string()),
    }
}

/// The refusal of a message, in the words of gRPC for Go.
pub(crate) fn too_large(length: usize, limit: usize) -> Status {
    refusal(FrameError::too_large(length, limit))
}

/// Whether the proxy has dropped a response for lack of memory.
pub(crate) fn lacked_memory(status: &Status) -> bool {
    status.message() == NO_MEMORY
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;
    use crate::frames::join;

    const MIB: usize = 1024 * 1024;

    /// A client that sends this data and then nothing.
    fn sent(data: Bytes, limit: usize, memory: &ClientMemory) -> Messages {
        let frames = stream::iter([Ok::<_, Status>(Frame::data(data))]).chain(stream::pending());
        let headers = HeaderMap::from_iter([("grpc-encoding".parse().unwrap(), "gzip".parse().unwrap())]);
        Messages::of_client(&headers, Body::new(StreamBody::new(frames)), limit, memory.clone()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_incomplete_request_times_out() {
        let request = join([&b"abc"[..]]);
        let memory = ClientMemory::default();
        for length in 1..request.len() {
            let failure = sent(request.slice(..length), 3, &memory).next().await.unwrap_err();
            assert_eq!(failure.message(), TIMEOUT.text());
        }
        let mut messages = sent(request, 3, &memory);
        assert_eq!(messages.next().await.unwrap().unwrap(), "abc");
        tokio::time::timeout(10 * REQUEST_TIMEOUT, messages.next()).await.unwrap_err();
    }

    #[tokio::test]
    async fn requests_count_until_they_are_dropped() {
        let memory = ClientMemory::new(serve::MemoryLimit::default());
        let _others = memory.reserve(210 * MIB);
        let request = join([&vec![0; 6 * MIB][..]]);
        let first = sent(request.clone(), usize::MAX, &memory).next().await.unwrap();
        let failure = sent(request.clone(), usize::MAX, &memory).next().await.unwrap_err();
        assert_eq!(failure.message(), REQUEST_TOO_MANY_REQUESTS.text());
        drop(first);
        sent(request, usize::MAX, &memory).next().await.unwrap();
    }

    #[tokio::test]
    async fn the_limit_applies_after_decompression() {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&[7; 1000]).unwrap();
        let mut request = join([&encoder.finish().unwrap()[..]]).to_vec();
        request[0] = 1;
        let read = async |limit| sent(request.clone().into(), limit, &ClientMemory::default()).next().await;
        assert_eq!(read(1000).await.unwrap().unwrap(), [7; 1000][..]);
        assert_eq!(read(999).await.unwrap_err().code(), Code::ResourceExhausted);
    }
}
