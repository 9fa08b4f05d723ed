//! Converts the body of an HTTP request to framed messages.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use http_body::Body;
use prost_reflect::MessageDescriptor;

use super::parse::parse;
use crate::admission::{Partial, unread_bytes};
use crate::grpc::{Failure, Frames, push_frame};

/// Reads consecutive JSON objects, and returns each as a framed message.
pub(super) struct Requests<B> {
    body: B,
    message: MessageDescriptor,
    /// Received data of the next object.
    buffer: BytesMut,
    scan: Scan,
    /// Whether to return an empty message if the body ends without an object.
    is_due: bool,
    /// The largest size of an object, in bytes. It is twice the limit for a message, because base64 makes
    /// keys and values a third longer. The limit for the message itself is checked later.
    limit: usize,
    /// Accounts for the memory of the buffer while an object is incomplete.
    partial: Partial<'static>,
}

impl<B> Requests<B> {
    pub(super) fn new(
        body: B,
        message: MessageDescriptor,
        is_unary: bool,
        limit: usize,
        partial: Partial<'static>,
    ) -> Self {
        let buffer = BytesMut::new();
        let scan = Scan::default();
        Self { body, message, buffer, scan, is_due: is_unary, limit: limit.saturating_mul(2), partial }
    }

    /// Returns the next message if its object is complete.
    fn next(&mut self) -> Option<Result<Bytes, Failure>> {
        let end = self.scan.end(&self.buffer)?;
        let object = self.buffer.split_to(end);
        self.partial.ended(self.buffer.capacity());
        self.scan = Scan::default();
        // A unary call keeps its turn until its response.
        if !std::mem::take(&mut self.is_due) {
            self.partial.end_turn();
        }
        Some(message(&self.message, &object))
    }

    /// Handles the end of the body.
    fn last(&mut self) -> Option<Result<Bytes, Failure>> {
        let rest = std::mem::take(&mut self.buffer);
        if !rest.trim_ascii().is_empty() {
            return Some(message(&self.message, &rest));
        }
        std::mem::take(&mut self.is_due).then(|| message(&self.message, b"{}"))
    }

    /// Whether an object has begun. Whitespace before it is discarded.
    fn has_begun(&mut self) -> bool {
        let blanks = self.buffer.len() - self.buffer.trim_ascii_start().len();
        self.buffer.advance(blanks);
        self.scan.seen -= blanks;
        !self.buffer.is_empty()
    }
}

impl<B: Body<Data = Bytes> + Send + Unpin> Frames for Requests<B> {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        loop {
            if let Some(message) = self.next() {
                return Poll::Ready(Some(message));
            }
            if self.has_begun() {
                let rest = unread_bytes(&self.body, self.buffer.len(), self.limit);
                ready!(self.partial.poll_turn(cx, self.buffer.len(), rest))?;
            }
            let Poll::Ready(arrived) = Pin::new(&mut self.body).poll_frame(cx) else {
                if !self.has_begun() {
                    return Poll::Pending;
                }
                return self.partial.poll_late(cx).map(|late| Some(Err(late)));
            };
            let data = match arrived {
                Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
                Some(Err(_)) => return Poll::Ready(Some(Err(Failure::canceled()))),
                None => return Poll::Ready(self.last()),
            };
            let length = self.buffer.len() + data.len();
            if length > self.limit {
                return Poll::Ready(Some(Err(Failure::too_large(length, self.limit))));
            }
            self.buffer.extend_from_slice(&data);
            if !self.partial.hold(self.buffer.capacity()) {
                return Poll::Ready(Some(Err(api::status::REQUEST_TOO_MANY_REQUESTS.into())));
            }
        }
    }
}

/// Converts a JSON object to a framed message.
pub(super) fn message(message: &MessageDescriptor, object: &[u8]) -> Result<Bytes, Failure> {
    let mut frame = BytesMut::new();
    push_frame(&mut frame, &[&parse(message, object)?]);
    Ok(frame.freeze())
}

/// Finds the end of an object that arrives in parts, and reads each byte only once.
#[derive(Default)]
struct Scan {
    seen: usize,
    depth: usize,
    quoted: bool,
    escaped: bool,
}

impl Scan {
    fn end(&mut self, text: &[u8]) -> Option<usize> {
        while let Some(&byte) = text.get(self.seen) {
            self.seen += 1;
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' if self.quoted => self.escaped = true,
                b'"' => self.quoted = !self.quoted,
                _ if self.quoted => {}
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => {
                    self.depth = self.depth.saturating_sub(1);
                    if self.depth == 0 {
                        return Some(self.seen);
                    }
                }
                _ => {}
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use api::json::POOL;
    use std::convert::Infallible;
    use std::future::poll_fn;
    use std::time::Duration;

    use futures_util::{StreamExt as _, stream};
    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;
    use crate::admission::Admission;

    #[test]
    fn the_end_of_an_object_is_found_in_data_of_any_size() {
        let text = br#" {"a":"}\"}","b":[{}]} {"c":1}"#;
        let end = text.len() - r#" {"c":1}"#.len();
        assert_eq!(Scan::default().end(text), Some(end));
        let mut scan = Scan::default();
        let ends: Vec<usize> =
            (0..=text.len()).filter_map(|length| scan.end(&text[..length])).take(1).collect();
        assert_eq!(ends, [end]);
        assert_eq!(Scan::default().end(b"{\"a\":"), None);
    }

    fn descriptor() -> MessageDescriptor {
        POOL.get_message_by_name("etcdserverpb.PutRequest").unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn incomplete_objects_time_out_and_idle_streams_do_not() {
        let silent_after = |said: &'static str| {
            let said = Ok::<_, Infallible>(Frame::data(Bytes::from_static(said.as_bytes())));
            let body = StreamBody::new(stream::iter([said]).chain(stream::pending()));
            let admission = Admission::new(host::Host::REAL, 0);
            Requests::new(
                body,
                descriptor(),
                false,
                1000,
                Partial::new(&admission, Default::default()).take(),
            )
        };
        let long = Duration::from_secs(60 * 60);
        let mut begun = silent_after("\n{\"key\":");
        let given_up = tokio::time::timeout(long, poll_fn(|cx| begun.poll_frames(cx))).await;
        assert_eq!(given_up.expect("the object times out"), Some(Err(api::status::TIMEOUT.into())));
        let mut stream = silent_after("{} \n");
        assert!(matches!(poll_fn(|cx| stream.poll_frames(cx)).await, Some(Ok(_))));
        let next = tokio::time::timeout(long, poll_fn(|cx| stream.poll_frames(cx))).await;
        next.expect_err("no object has begun");
    }
}
