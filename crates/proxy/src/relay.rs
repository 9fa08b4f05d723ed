//! Passes the response of a member on as fast as the client reads it.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::Frame;
use serve::grpc::{PREFIX_BYTES, declared_length};
use serve::{ClientMemory, Reservation};
use tonic::Status;
use tonic::body::Body;

use crate::frames::trailers;
use crate::lanes::Lane;

/// The receive window of a stream to a member, as the crate `etcd-rs-client` sets it.
const STREAM_WINDOW: usize = 1024 * 1024;
/// How many windows of streams fit into the receive window of a connection.
const WINDOWS_MAX: usize = 8;
/// If less of a message is missing, the data that waits is not counted.
const SMALL_BYTES: usize = 4096;

/// The body of a member's response. It always ends with a status, and keeps the lane until it is dropped.
pub(crate) struct Relay {
    /// `None` after the status.
    body: Option<Body>,
    lane: Arc<Lane>,
    memory: ClientMemory,
    position: Position,
    /// Counts what the member may send into the receive window until the client takes the next piece.
    window: Option<Reservation>,
}

/// Follows the borders of messages.
#[derive(Debug, Default)]
struct Position {
    prefix: [u8; PREFIX_BYTES],
    /// How much of the next prefix has passed.
    prefix_bytes: usize,
    /// How much of the current message has not passed.
    missing: usize,
}

impl Position {
    fn pass(&mut self, mut data: &[u8]) {
        loop {
            let part = self.missing.min(data.len());
            self.missing -= part;
            let Some((byte, rest)) = data[part..].split_first() else { return };
            self.prefix[self.prefix_bytes] = *byte;
            self.prefix_bytes = (self.prefix_bytes + 1) % PREFIX_BYTES;
            if self.prefix_bytes == 0 {
                self.missing = declared_length(self.prefix);
            }
            data = rest;
        }
    }
}

impl Relay {
    pub(crate) fn new(body: Body, lane: Arc<Lane>, memory: ClientMemory) -> Self {
        Self { body: Some(body), lane, memory, position: Position::default(), window: None }
    }

    fn count_window(&mut self) {
        let missing = self.position.missing;
        if missing >= SMALL_BYTES && self.lane.blocked.load(Ordering::Relaxed) < WINDOWS_MAX {
            self.lane.blocked.fetch_add(1, Ordering::Relaxed);
            self.window = Some(self.memory.reserve(missing.min(STREAM_WINDOW)));
        }
    }

    fn release_window(&mut self) {
        if self.window.take().is_some() {
            self.lane.blocked.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.release_window();
    }
}

impl http_body::Body for Relay {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.release_window();
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        // Clients try again after `Unavailable`, if their call allows it.
        let frame = match ready!(Pin::new(body).poll_frame(cx)) {
            Some(Ok(frame)) => frame,
            Some(Err(broken)) => trailers(&Status::unavailable(broken.message())),
            None => trailers(&Status::unavailable("the member closed the stream")),
        };
        match frame.data_ref() {
            Some(data) => {
                self.position.pass(data);
                self.count_window();
            }
            None => self.body = None,
        }
        Poll::Ready(Some(Ok(frame)))
    }
}

#[cfg(test)]
mod tests {
    use client::{Client, ConnectOptions};
    use http_body_util::{BodyExt as _, Full};

    use super::*;
    use crate::frames::join;
    use crate::lanes::Lanes;

    #[tokio::test]
    async fn the_window_counts_while_the_client_does_not_read() {
        // No call is made, so no connection is opened.
        let lane = Lanes::new(Client::connect(ConnectOptions::new(["127.0.0.1:0"])).await.unwrap()).common();
        let memory = ClientMemory::default();
        let begin = join([vec![0; 2 * STREAM_WINDOW]]).slice(..100);
        let mut relays = Vec::new();
        for count in 1..20 {
            let mut relay = Relay::new(Body::new(Full::new(begin.clone())), lane.clone(), memory.clone());
            relay.frame().await.unwrap().unwrap();
            relays.push(relay);
            assert_eq!(memory.bytes(), count.min(WINDOWS_MAX) * STREAM_WINDOW);
        }
        let end = relays[0].frame().await.unwrap().unwrap().into_trailers().unwrap();
        assert_eq!(Status::from_header_map(&end).unwrap().code(), tonic::Code::Unavailable);
        drop(relays);
        assert_eq!((memory.bytes(), lane.blocked.load(Ordering::Relaxed)), (0, 0));
    }

    #[test]
    fn the_position_does_not_depend_on_the_pieces() {
        let data = join([&[1; 7][..], &[], &[2; 300]]);
        for piece in 1..data.len() {
            let mut position = Position::default();
            data[..data.len() - 100].chunks(piece).for_each(|data| position.pass(data));
            assert_eq!((position.missing, position.prefix_bytes), (100, 0));
        }
    }
}
