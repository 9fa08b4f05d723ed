//! Fuzz target for the frame reader.

use bytes::{Bytes, BytesMut};

use super::{Encoding, Messages, ReceiveBuffer, push};
use crate::admission::{Admission, ConnectionId, Partial};

const LIMIT: usize = 64;

/// Checks that the messages do not depend on how the body is split. The first byte is the size of the pieces.
pub fn frame(bytes: &[u8]) {
    let Some((piece, body)) = bytes.split_first() else { return };
    let (whole, refused) = read(std::iter::once(body));
    assert_eq!(read(body.chunks(usize::from(*piece).max(1))), (whole.clone(), refused));
    let mut again = BytesMut::new();
    for message in &whole {
        assert!(message.len() <= LIMIT);
        push(&mut again, &[message]);
    }
    assert!(body.starts_with(&again), "the messages are those in the body");
}

/// Returns the messages, and whether the reader refused the rest.
fn read<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> (Vec<Bytes>, bool) {
    let admission = Admission::new(host::Host::REAL, 0);
    let mut messages = Messages {
        source: None,
        buffer: ReceiveBuffer::Whole(Bytes::new()),
        encoding: Encoding::Identity,
        limit: LIMIT,
        taken: 0,
        request: Bytes::new(),
        counter: None,
        partial: Partial::new(&admission, ConnectionId::default()),
        inflated: Partial::new(&admission, ConnectionId::default()),
    };
    let mut read = Vec::new();
    for piece in pieces {
        messages.buffer.append(Bytes::copy_from_slice(piece));
        loop {
            match messages.buffered() {
                Ok(Some(message)) => read.push(message),
                Ok(None) => break,
                Err(_) => return (read, true),
            }
        }
    }
    (read, false)
}
