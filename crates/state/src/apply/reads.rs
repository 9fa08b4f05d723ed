//! Data that is only read for the response: the ranges of transactions, and previous key-value pairs.
//!
//! Nothing that is written depends on these reads, and every member checks beforehand whether they would
//! fail. So only a member with a waiting client reads this data: not the others, and not a restarted member
//! that replays its log.

use bytes::Bytes;
use mvcc::Reader;

use crate::{Output, TxnOutput};

/// Whether a client of this member waits for the result. Once this is false it stays false.
pub(super) type Awaited<'a> = &'a dyn Fn() -> bool;

/// The size of the largest response that gRPC can carry, in bytes.
pub const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;

/// A transaction may read as many bytes as are live, plus this many for keys that it reads repeatedly. Nested
/// transactions can contain a hundred thousand ranges of one large key, which would exhaust the memory.
const REPEATED_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The size of what a transaction has read for its response.
pub(super) struct Reads<'a> {
    awaited: Awaited<'a>,
    bytes: usize,
    /// Nothing more is read above this size. The last range may exceed it.
    bytes_max: usize,
}

impl<'a> Reads<'a> {
    pub(super) fn new(reader: &Reader, awaited: Awaited<'a>) -> Self {
        let bytes_max = reader.live_bytes().saturating_add(REPEATED_BYTES_MAX);
        Self::up_to(usize::try_from(bytes_max).unwrap_or(usize::MAX).min(RESPONSE_BYTES_MAX), awaited)
    }

    pub(super) fn up_to(bytes_max: usize, awaited: Awaited<'a>) -> Self {
        Self { awaited, bytes: 0, bytes_max }
    }

    /// Whether more results should be read: a client waits, and the limit is not exceeded.
    pub(super) fn are_wanted(&self) -> bool {
        self.bytes <= self.bytes_max && (self.awaited)()
    }

    /// Adds the size of encoded key-value pairs.
    pub(super) fn count<'b>(&mut self, kvs: impl IntoIterator<Item = &'b Bytes>) {
        self.bytes += kvs.into_iter().map(Bytes::len).sum::<usize>();
    }

    /// The output, or `TooLarge` if the limit was exceeded.
    pub(super) fn finish(&self, output: TxnOutput) -> Output {
        if self.bytes > self.bytes_max {
            return Output::TooLarge { bytes: self.bytes, bytes_max: self.bytes_max };
        }
        Output::Txn(output)
    }
}
