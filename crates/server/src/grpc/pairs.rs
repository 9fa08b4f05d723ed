//! Cuts a response with stored key-value pairs into [pieces](super::pieces).
//!
//! Encoding the whole response first takes up to twice as long, mostly for the kernel to provide the memory. Here the memory
//! of a piece that was sent is used again for a later one.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::{Stream, stream};
use prost::encoding::{self, WireType, encoded_len_varint};

use super::pieces::PIECE_BYTES;
use super::{Failure, Framed, PREFIX_BYTES, SEND_BYTES, frame};
use crate::admission::Share;

/// Smaller pairs are cut at once, because each has an allocation that the share does not count.
const SMALL_PAIR_BYTES: usize = 1024;

/// A framed message, of which all but the pairs is known.
pub(crate) struct PairCutter {
    /// The number of the field of the pairs.
    field: u32,
    /// The fields after the pairs.
    tail: Vec<u8>,
    /// The size of the message, and of what is in no complete piece yet.
    length: usize,
    rest: usize,
    piece: Vec<u8>,
    complete: VecDeque<Bytes>,
}

/// The size of pairs of these lengths as a field.
pub(crate) fn field_len(field: u32, lengths: impl Iterator<Item = usize>) -> usize {
    lengths.map(|length| encoding::key_len(field) + encoded_len_varint(length as u64) + length).sum()
}

/// Appends what precedes a message of this length as a field.
pub(crate) fn begin_field(field: u32, length: usize, out: &mut impl bytes::BufMut) {
    encoding::encode_key(field, WireType::LengthDelimited, out);
    encoding::encode_varint(length as u64, out);
}

impl PairCutter {
    /// Begins a message with the fields in `head`, pairs of these lengths, and the fields in `tail`.
    ///
    /// # Errors
    /// The response is too large to be sent.
    pub(crate) fn new(
        head: &[u8],
        (field, lengths): (u32, impl Iterator<Item = usize>),
        tail: Vec<u8>,
    ) -> Result<Self, Failure> {
        let length = head.len() + field_len(field, lengths) + tail.len();
        if length > SEND_BYTES {
            return Err(Failure::too_large_to_send(length, SEND_BYTES));
        }
        let (piece, complete) = Default::default();
        let mut cutter = Self { field, tail, length, rest: PREFIX_BYTES + length, piece, complete };
        cutter.append(&frame::prefix(length));
        cutter.append(head);
        cutter.end_if_due();
        Ok(cutter)
    }

    /// The size of the message.
    pub(crate) const fn length(&self) -> usize {
        self.length
    }

    /// Adds the next pair, which has the announced length.
    pub(crate) fn push(&mut self, pair: &[u8]) {
        let mut head = [0; 16];
        let mut unused = &mut head[..];
        begin_field(self.field, pair.len(), &mut unused);
        let unused = unused.len();
        self.append(&head[..head.len() - unused]);
        self.append(pair);
        self.end_if_due();
    }

    /// The next piece, if it is complete.
    pub(crate) fn pop(&mut self) -> Option<Bytes> {
        self.complete.pop_front()
    }

    /// The pieces of a response whose pairs are in memory. They hold the share.
    pub(crate) fn cut(mut self, mut pairs: Vec<Bytes>, share: Share) -> impl Stream<Item = Framed> {
        if self.length < pairs.len() * SMALL_PAIR_BYTES {
            std::mem::take(&mut pairs).into_iter().for_each(|pair| self.push(&pair));
        }
        let mut pairs = pairs.into_iter();
        let share = share.shrink(self.length);
        stream::iter((0..(PREFIX_BYTES + self.length).div_ceil(PIECE_BYTES)).map(move |_| {
            let _held = &share;
            loop {
                match self.pop() {
                    Some(piece) => return Ok(piece),
                    None => self.push(&pairs.next().expect("the pairs have the announced lengths")),
                }
            }
        }))
    }

    fn end_if_due(&mut self) {
        if self.rest == self.piece.len() + self.tail.len() {
            let tail = std::mem::take(&mut self.tail);
            self.append(&tail);
        }
    }

    fn append(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let room = self.rest.min(PIECE_BYTES) - self.piece.len();
            assert!(room > 0, "the pairs have the announced lengths");
            let (fitting, rest) = bytes.split_at(room.min(bytes.len()));
            self.piece.reserve_exact(room);
            self.piece.extend_from_slice(fitting);
            if fitting.len() == room {
                self.rest -= self.piece.len();
                self.complete.push_back(std::mem::take(&mut self.piece).into());
            }
            bytes = rest;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, TryStreamExt as _};
    use prost::Message as _;

    use super::*;
    use crate::services::encode::{self, Range};

    #[test]
    fn the_pieces_are_the_encoded_message_wherever_they_end() {
        let header = Some(api::etcdserverpb::ResponseHeader { revision: 7, ..Default::default() });
        let near_the_end = (PIECE_BYTES - 24..PIECE_BYTES).map(|length| vec![length, 1]);
        for lengths in near_the_end.chain([vec![], vec![0], vec![200; 1000], vec![3 * PIECE_BYTES]]) {
            for count in [0, 300] {
                let kvs: Vec<Bytes> = lengths.iter().map(|length| vec![1; *length].into()).collect();
                let head = Range { header, ..Range::default() }.encode_to_vec();
                let tail = Range { count, ..Range::default() }.encode_to_vec();
                let cutter = PairCutter::new(&head, (2, lengths.iter().copied()), tail).unwrap();
                let pieces = cutter.cut(kvs.clone(), Share::default()).try_collect::<Vec<_>>();
                let pieces = pieces.now_or_never().unwrap().unwrap();
                let whole = encode::frame(&Range { header, kvs, more: false, count }).unwrap();
                assert!(pieces.iter().eq(whole.chunks(PIECE_BYTES)), "{lengths:?}");
            }
        }
    }

    /// Regression: stalled responses with many keys took twice the memory of their shares.
    #[test]
    fn only_large_pairs_are_kept_until_they_are_sent() {
        for (length, is_kept) in [(12, false), (8000, true)] {
            let pair = Bytes::from(vec![1; length]);
            let cutter = PairCutter::new(&[], (2, [length; 100].into_iter()), Vec::new()).unwrap();
            let _pieces = cutter.cut(vec![pair.clone(); 100], Share::default());
            assert_eq!(!pair.is_unique(), is_kept);
        }
    }

    #[test]
    fn a_response_over_the_send_limit_is_refused() {
        assert!(PairCutter::new(&[], (2, [1 << 20; 2047].into_iter()), Vec::new()).is_ok());
        assert!(PairCutter::new(&[], (2, [1 << 20; 2048].into_iter()), Vec::new()).is_err());
    }
}
