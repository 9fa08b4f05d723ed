//! Writes gRPC messages: the bodies of requests to members, and of responses to clients.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use http_body::Frame;
use prost::encoding::{decode_varint, int64};
use serve::grpc::{PREFIX_BYTES, prefix};
use tonic::Status;
use tonic::body::Body;

/// The content type of calls and their responses.
pub(crate) const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
/// Smaller messages are copied and sent together. Larger ones are sent in pieces of this size without a copy,
/// so an event for many clients is in memory once.
const PIECE_BYTES: usize = 32 * 1024;

/// A response for a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    /// Many clients may share these bytes.
    pub(crate) response: Bytes,
    /// For a `WatchResponse`, the id of the client's watch. It replaces the id that [`split_at_id`] finds.
    pub(crate) watch_id: Option<i64>,
}

impl From<Bytes> for Answer {
    fn from(response: Bytes) -> Self {
        Self { response, watch_id: None }
    }
}

/// Splits a `WatchResponse` with its fields in the usual order into its header, its watch id and the rest.
pub(crate) fn split_at_id(response: &[u8]) -> (&[u8], i64, &[u8]) {
    let after_header = response.strip_prefix(b"\x0a").and_then(|mut rest| {
        let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
        rest.get(length..)
    });
    let rest = after_header.unwrap_or(response);
    let with_id = rest.strip_prefix(b"\x10").and_then(|mut rest| {
        let id = decode_varint(&mut rest).ok()?;
        Some((id.cast_signed(), rest))
    });
    let (id, after_id) = with_id.unwrap_or((0, rest));
    (&response[..response.len() - rest.len()], id, after_id)
}

/// The messages, each with its prefix.
pub(crate) fn join(messages: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Bytes {
    let mut buffer = BytesMut::new();
    for message in messages {
        let message = message.as_ref();
        buffer.reserve(PREFIX_BYTES + message.len());
        buffer.extend_from_slice(&prefix(message.len()));
        buffer.extend_from_slice(message);
    }
    buffer.freeze()
}

/// The last frame of a response.
pub(crate) fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    if let Err(invalid) = status.add_header(&mut trailers) {
        drop(invalid.add_header(&mut trailers));
    }
    Frame::trailers(trailers)
}

/// The response of a call with these messages. The first error ends it.
pub(crate) fn respond<A: Into<Answer> + 'static>(
    answers: impl Stream<Item = Result<A, Status>> + Send + 'static,
) -> Response<Body> {
    let answers = Some(answers.map(|answer| answer.map(Into::into)).boxed());
    let mut response = Response::new(Body::new(Frames { answers, pieces: VecDeque::new(), end: None }));
    response.headers_mut().insert(CONTENT_TYPE, GRPC);
    response
}

/// The body of a response.
struct Frames {
    /// `None` after the last one.
    answers: Option<BoxStream<'static, Result<Answer, Status>>>,
    pieces: VecDeque<Bytes>,
    /// The status that follows the pieces.
    end: Option<Status>,
}

impl Frames {
    /// Turns the answers that are ready into pieces, until there is enough to send.
    fn gather(&mut self, cx: &mut Context<'_>) {
        let mut buffer = BytesMut::new();
        while buffer.len() < PIECE_BYTES
            && self.pieces.is_empty()
            && let Some(answers) = &mut self.answers
            && let Poll::Ready(next) = answers.poll_next_unpin(cx)
        {
            let Some(Ok(Answer { response, watch_id })) = next else {
                self.end = Some(next.and_then(Result::err).unwrap_or_else(|| Status::ok("")));
                self.answers = None;
                break;
            };
            let (header, _, rest) = match watch_id {
                Some(_) => split_at_id(&response),
                None => (&[][..], 0, &response[..]),
            };
            // As in a member's response, the default value is left out.
            let watch_id = watch_id.filter(|id| *id != 0);
            let id_bytes = watch_id.map_or(0, |id| int64::encoded_len(2, &id));
            buffer.extend_from_slice(&prefix(header.len() + id_bytes + rest.len()));
            buffer.extend_from_slice(header);
            if let Some(id) = watch_id {
                int64::encode(2, &id, &mut buffer);
            }
            if rest.len() < PIECE_BYTES {
                buffer.extend_from_slice(rest);
            } else {
                self.pieces.extend([buffer.split().freeze(), response.slice_ref(rest)]);
            }
        }
        if !buffer.is_empty() {
            self.pieces.push_back(buffer.freeze());
        }
    }
}

impl http_body::Body for Frames {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.gather(cx);
        if let Some(mut piece) = self.pieces.pop_front() {
            if piece.len() > 2 * PIECE_BYTES {
                self.pieces.push_front(piece.split_off(PIECE_BYTES));
            }
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        match self.answers {
            Some(_) => Poll::Pending,
            None => Poll::Ready(self.end.take().map(|status| Ok(trailers(&status)))),
        }
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::WatchResponse;
    use prost::Message as _;
    use serve::ClientMemory;

    use super::*;
    use crate::messages::Messages;

    #[tokio::test]
    async fn messages_of_any_size_arrive_in_order_before_the_status() {
        let sizes = [0, 1, PIECE_BYTES - 9, 5, PIECE_BYTES, 3 * PIECE_BYTES, 5 * PIECE_BYTES + 1, 2];
        let response = |size: usize, watch_id| WatchResponse {
            header: size.is_multiple_of(2).then(Default::default),
            watch_id,
            cancel_reason: "x".repeat(size),
            ..WatchResponse::default()
        };
        let answers = sizes.into_iter().zip(-1..).map(move |(size, id)| {
            Ok(Answer { response: response(size, 99).encode_to_vec().into(), watch_id: Some(id) })
        });
        let answers = futures_util::stream::iter(answers.chain([Err(Status::aborted("why"))]));
        let mut read = Messages::of_member(respond(answers).into_body(), usize::MAX, ClientMemory::default());
        for (size, id) in sizes.into_iter().zip(-1..) {
            assert!(read.next().await.unwrap().unwrap() == response(size, id).encode_to_vec());
        }
        assert_eq!(read.next().await.unwrap_err().message(), "why");
    }
}
