//! Reads and writes gRPC's message frames, and counts their memory. [`serve::grpc`] has the format.

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use api::status;
use bytes::{Bytes, BytesMut};
use http_body::Body as _;
use hyper::body::Incoming;
use prost::Message;
pub(crate) use serve::grpc::{Encoding, PREFIX_BYTES, prefix};
use serve::grpc::{declared_length, is_compressed};

use super::metrics::Received;
use super::{Failure, Frames};
use crate::admission::{Admission, ConnectionId, Partial};

/// A complete request up to this size is not counted, so that it takes no lock.
const UNCOUNTED_BYTES_MAX: usize = 4096;

/// Appends a frame whose message is the concatenation of `parts`.
pub(crate) fn push(frames: &mut BytesMut, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    frames.reserve(PREFIX_BYTES + length);
    frames.extend_from_slice(&prefix(length));
    for part in parts {
        frames.extend_from_slice(part);
    }
}

/// Creates a frame with a message of `length` bytes that `encode` writes.
pub(crate) fn framed(length: usize, encode: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    frame.extend_from_slice(&prefix(length));
    encode(&mut frame);
    debug_assert_eq!(frame.len(), PREFIX_BYTES + length, "the length in the prefix is the written one");
    frame.freeze()
}

/// Encodes a message as a frame.
pub(crate) fn message(message: &impl Message) -> Bytes {
    framed(message.encoded_len(), |frame| {
        message.encode(frame).expect("the buffer grows as needed");
    })
}

/// Reads framed messages of at most `limit` bytes from the body of a request.
pub(crate) struct Messages<'a> {
    /// `None` after [`take`](Self::take).
    source: Option<FrameSource>,
    /// Received data that was not returned yet.
    buffer: ReceiveBuffer,
    encoding: Encoding,
    limit: usize,
    /// The total size of the returned messages.
    taken: usize,
    /// The result of [`only`](Self::only).
    request: Bytes,
    /// Counts the messages of a stream; `None` for unary calls.
    counter: Option<Received>,
    /// Accounts for the memory of the buffer, and of the message of a unary call until the call ends.
    partial: Partial<'a>,
    /// Accounts for the memory of a decompressed message, until the next one is read or the call ends. A
    /// small request can create a large message.
    inflated: Partial<'a>,
}

/// The source of framed messages.
enum FrameSource {
    /// The body of a gRPC call.
    Body(Incoming),
    /// Frames that the member creates, for example from JSON.
    Made(Box<dyn Frames>),
}

impl FrameSource {
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        match self {
            Self::Body(body) => loop {
                match ready!(Pin::new(&mut *body).poll_frame(cx)) {
                    // Trailers of a request have no meaning in gRPC.
                    Some(Ok(frame)) => {
                        if let Ok(data) = frame.into_data() {
                            return Poll::Ready(Some(Ok(data)));
                        }
                    }
                    Some(Err(_)) => return Poll::Ready(Some(Err(Failure::canceled()))),
                    None => return Poll::Ready(None),
                }
            },
            Self::Made(frames) => frames.poll_frames(cx),
        }
    }
}

/// Received data. A message that arrived in one piece is returned without a copy.
enum ReceiveBuffer {
    Whole(Bytes),
    Growing(BytesMut),
}

impl ReceiveBuffer {
    fn as_slice(&self) -> &[u8] {
        match self {
            Self::Whole(bytes) => bytes,
            Self::Growing(bytes) => bytes,
        }
    }

    /// The memory that the buffer has allocated. Data that arrived in one piece belongs to the connection.
    fn grown(&self) -> usize {
        match self {
            Self::Whole(_) => 0,
            Self::Growing(bytes) => bytes.capacity(),
        }
    }

    /// The bytes that the first message lacks; 0 while its length is unknown.
    fn missing(&self) -> usize {
        let begun = self.as_slice().split_first_chunk();
        begun.map_or(0, |(prefix, rest)| declared_length(*prefix).saturating_sub(rest.len()))
    }

    /// The capacity doubles, up to the end of the message.
    fn append(&mut self, data: Bytes) {
        match self {
            Self::Whole(bytes) if bytes.is_empty() => *self = Self::Whole(data),
            Self::Growing(bytes) if bytes.len() + data.len() <= bytes.capacity() => {
                bytes.extend_from_slice(&data);
            }
            _ => {
                let length = self.as_slice().len() + data.len();
                let spare = length.min(self.missing().saturating_sub(data.len()));
                let mut grown = BytesMut::with_capacity(length + spare);
                grown.extend_from_slice(self.as_slice());
                grown.extend_from_slice(&data);
                *self = Self::Growing(grown);
            }
        }
    }

    fn take(&mut self, length: usize) -> Bytes {
        match self {
            Self::Whole(bytes) => bytes.split_to(length),
            Self::Growing(bytes) => bytes.split_to(length).freeze(),
        }
    }
}

impl<'a> Messages<'a> {
    pub(crate) fn new(
        body: Incoming,
        encoding: Encoding,
        limit: usize,
        admission: &'a Admission,
        connection: ConnectionId,
    ) -> Self {
        Self::of(FrameSource::Body(body), encoding, limit, admission, connection)
    }

    /// Reads frames that the member has created from a request in another format.
    pub(crate) fn made(
        frames: Box<dyn Frames>,
        limit: usize,
        admission: &'a Admission,
        connection: ConnectionId,
    ) -> Self {
        Self::of(FrameSource::Made(frames), Encoding::Identity, limit, admission, connection)
    }

    fn of(
        source: FrameSource,
        encoding: Encoding,
        limit: usize,
        admission: &'a Admission,
        connection: ConnectionId,
    ) -> Self {
        Self {
            source: Some(source),
            buffer: ReceiveBuffer::Whole(Bytes::new()),
            encoding,
            limit,
            taken: 0,
            request: Bytes::new(),
            counter: None,
            partial: Partial::new(admission, connection),
            inflated: Partial::new(admission, connection),
        }
    }

    /// Whether the messages come from a gRPC call, so that the response is sent as it is.
    pub(crate) fn is_grpc(&self) -> bool {
        matches!(self.source, Some(FrameSource::Body(_)))
    }

    /// Sets the counter for the messages of a stream.
    pub(crate) fn count(&mut self, counter: Option<Received>) {
        self.counter = counter;
    }

    /// The total size of the returned messages.
    pub(crate) fn taken(&self) -> usize {
        self.taken
    }

    /// Moves the body to a new reader, which a streaming handler can own.
    pub(crate) fn take(&mut self) -> Messages<'static> {
        let buffer = std::mem::replace(&mut self.buffer, ReceiveBuffer::Whole(Bytes::new()));
        Messages {
            source: self.source.take(),
            buffer,
            encoding: self.encoding,
            limit: self.limit,
            taken: 0,
            request: Bytes::new(),
            counter: self.counter.take(),
            partial: self.partial.take(),
            inflated: self.inflated.take(),
        }
    }

    /// Returns the next message, or `None` when the client has closed its side of the stream.
    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        let message = ready!(self.poll_message(cx));
        self.partial.end_turn();
        Poll::Ready(message)
    }

    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        self.inflated.hold(0);
        loop {
            match self.buffered() {
                Ok(Some(message)) => return Poll::Ready(Some(Ok(message))),
                Ok(None) => {}
                Err(failure) => return Poll::Ready(Some(Err(failure))),
            }
            let Some(source) = &mut self.source else { return Poll::Ready(None) };
            ready!(self.partial.poll_turn(cx, self.buffer.as_slice().len(), self.buffer.missing()))?;
            let Poll::Ready(arrived) = source.poll_data(cx) else { return self.poll_rest(cx) };
            match arrived {
                Some(Ok(data)) => {
                    self.buffer.append(data);
                    if !self.partial.hold(self.buffer.grown()) {
                        return Poll::Ready(Some(Err(status::REQUEST_TOO_MANY_REQUESTS.into())));
                    }
                }
                Some(Err(failure)) => return Poll::Ready(Some(Err(failure))),
                None if self.buffer.as_slice().is_empty() => return Poll::Ready(None),
                None => {
                    return Poll::Ready(Some(Err(Failure::internal("the request ended within a message"))));
                }
            }
        }
    }

    /// Waits for more data. An incomplete message is counted, and must be complete before the timeout.
    fn poll_rest(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        let begun = self.buffer.as_slice().len();
        if begun == 0 {
            return Poll::Pending;
        }
        if !self.partial.hold(begun.max(self.buffer.grown())) {
            return Poll::Ready(Some(Err(status::REQUEST_TOO_MANY_REQUESTS.into())));
        }
        self.partial.poll_late(cx).map(|late| Some(Err(late)))
    }

    /// Reads the message of a unary request.
    pub(crate) async fn only(&mut self) -> Result<Bytes, Failure> {
        let message = std::future::poll_fn(|cx| self.poll_message(cx)).await;
        let message = message.unwrap_or_else(|| Err(Failure::internal("the request contains no message")))?;
        // The handler keeps the message while it waits for its turn.
        if message.len() > UNCOUNTED_BYTES_MAX && !self.partial.hold(self.buffer.grown() + message.len()) {
            return Err(status::REQUEST_TOO_MANY_REQUESTS.into());
        }
        self.request = message.clone();
        Ok(message)
    }

    /// The message of a unary request, if it was read.
    pub(crate) fn request(&self) -> &Bytes {
        &self.request
    }

    fn buffered(&mut self) -> Result<Option<Bytes>, Failure> {
        let Some((&prefix, rest)) = self.buffer.as_slice().split_first_chunk() else { return Ok(None) };
        let length = declared_length(prefix);
        if length > self.limit {
            return Err(Failure::too_large(length, self.limit));
        }
        if rest.len() < length {
            return Ok(None);
        }
        self.buffer.take(PREFIX_BYTES);
        let mut message = self.buffer.take(length);
        if is_compressed(prefix)? {
            message = self.inflate(&message)?;
        }
        self.taken += message.len();
        if let Some(counter) = &self.counter {
            counter.add(message.len());
        }
        self.partial.ended(self.buffer.grown());
        Ok(Some(message))
    }

    fn inflate(&mut self, message: &[u8]) -> Result<Bytes, Failure> {
        let message = self.encoding.inflate(message, self.limit)?;
        if !self.inflated.hold(message.capacity()) {
            return Err(status::REQUEST_TOO_MANY_REQUESTS.into());
        }
        Ok(message.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_become_one_message() {
        let mut frames = BytesMut::new();
        push(&mut frames, &[b"ab", b"c"]);
        push(&mut frames, &[]);
        assert_eq!(&frames[..], b"\0\0\0\0\x03abc\0\0\0\0\0");
    }

    #[test]
    fn pieces_are_joined_and_complete_messages_are_not_copied() {
        let whole = Bytes::from_static(b"abcdef");
        let mut buffer = ReceiveBuffer::Whole(Bytes::new());
        buffer.append(whole.clone());
        assert_eq!(buffer.take(3).as_ptr(), whole.as_ptr());
        buffer.append(Bytes::from_static(b"gh"));
        assert_eq!(buffer.as_slice(), b"defgh");
        assert_eq!(buffer.take(4), "defg");
    }

    /// Returns some bytes once, then stays pending.
    struct Silent(Option<&'static [u8]>);

    impl Frames for Silent {
        fn poll_frames(&mut self, _: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
            self.0.take().map_or(Poll::Pending, |said| Poll::Ready(Some(Ok(Bytes::from_static(said)))))
        }
    }

    fn silent_after(said: &'static [u8]) -> Messages<'static> {
        let admission = Admission::new(host::Host::REAL, 0);
        Messages::made(Box::new(Silent(Some(said))), 100, &admission, ConnectionId::default()).take()
    }

    #[tokio::test(start_paused = true)]
    async fn incomplete_messages_time_out_and_idle_streams_do_not() {
        let long = std::time::Duration::from_secs(3600);
        let mut begun = silent_after(b"\0\0\0\0\x05ab");
        let given_up = tokio::time::timeout(long, begun.only()).await.expect("the message times out");
        assert_eq!(given_up, Err(status::TIMEOUT.into()));
        let mut stream = silent_after(b"\0\0\0\0\x02ab");
        assert_eq!(stream.only().await, Ok("ab".into()));
        tokio::time::timeout(long, stream.only()).await.expect_err("no message has begun");
    }
}
