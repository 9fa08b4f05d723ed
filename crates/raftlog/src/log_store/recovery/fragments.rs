//! The format of RocksDB's write-ahead log.
//!
//! A file consists of blocks of 32 KiB, and a block of fragments. Each fragment has a header of 11 bytes: the
//! checksum of what follows, the length, the type, and the number of the file, which distinguishes it from
//! remains in a recycled file. A batch is a single fragment, or a first one, middle ones and a last one.
//!
//! Only the beginning of a block never holds the bytes of a value.

use std::ops::Range;

use crate::log_store::mark::{HEAD, Mark};

pub(super) const BLOCK: usize = 32 * 1024;
pub(super) const HEADER: usize = 11;
/// RocksDB also reads fragments whose header lacks the number of the file. It writes none to a log.
const SHORT_HEADER: usize = 7;

const WHOLE: u8 = 5;
const FIRST: u8 = 6;
const LAST: u8 = 8;

pub(super) enum Fragment {
    Intact {
        first: bool,
        last: bool,
        payload: Range<usize>,
    },
    /// Bytes that are no valid fragment: the data has ended, or is damaged.
    Damaged,
}

/// What to look for in the rest of a block after damage, where no length can be trusted.
#[derive(Clone, Copy)]
pub(super) enum Wanted {
    Nothing,
    Marked(Mark),
    Anything,
}

/// The fragments of a file.
pub(super) struct Fragments<'a> {
    bytes: &'a [u8],
    /// The lower half of the file's number, as in the fragment headers.
    number: [u8; 4],
    position: usize,
}

impl<'a> Fragments<'a> {
    pub(super) fn new(bytes: &'a [u8], number: u64) -> Self {
        let low = number.to_le_bytes();
        Self { bytes, number: [low[0], low[1], low[2], low[3]], position: 0 }
    }

    pub(super) fn next(&mut self, wanted: Wanted) -> Option<Fragment> {
        let left = BLOCK - self.position % BLOCK;
        if left < HEADER {
            self.position += left;
        }
        let at = self.position;
        if at >= self.bytes.len() {
            return None;
        }
        let Some((kind, payload)) = self.header(at).filter(|_| self.is_intact(at, HEADER)) else {
            self.position = self.after_damage(at, wanted);
            return Some(Fragment::Damaged);
        };
        self.position = payload.end;
        Some(Fragment::Intact {
            first: matches!(kind, WHOLE | FIRST),
            last: matches!(kind, WHOLE | LAST),
            payload,
        })
    }

    /// Whether a block begins with a fragment of an earlier file.
    pub(super) fn has_remains(&self) -> bool {
        (0..self.bytes.len()).step_by(BLOCK).any(|at| !self.has_number(at) && self.is_intact(at, HEADER))
    }

    /// Whether RocksDB would accept a fragment at this offset that lacks the mark.
    pub(super) fn misleads_rocksdb(&self, at: usize, mark: Mark) -> bool {
        self.is_intact(at, SHORT_HEADER)
            || self.has_number(at) && self.is_intact(at, HEADER) && !mark.is_on(&self.bytes[at + HEADER..])
    }

    fn has_number(&self, at: usize) -> bool {
        self.bytes.get(at + SHORT_HEADER..at + HEADER) == Some(&self.number)
    }

    /// The range of the payload according to a header of this size; `None` if it does not fit into the block.
    fn payload(&self, at: usize, header_bytes: usize) -> Option<Range<usize>> {
        let header = self.bytes.get(at..at + header_bytes)?;
        let length = header_bytes + usize::from(u16::from_le_bytes([header[4], header[5]]));
        (at % BLOCK + length <= BLOCK && at + length <= self.bytes.len())
            .then_some(at + header_bytes..at + length)
    }

    /// The type and the payload, if the header fits a fragment of a batch in this file.
    fn header(&self, at: usize) -> Option<(u8, Range<usize>)> {
        let kind =
            *self.bytes.get(at + 6).filter(|kind| matches!(**kind, WHOLE..=LAST) && self.has_number(at))?;
        Some((kind, self.payload(at, HEADER)?))
    }

    fn is_intact(&self, at: usize, header_bytes: usize) -> bool {
        self.payload(at, header_bytes).is_some_and(|payload| {
            self.bytes[at..]
                .starts_with(&mask(crc32c::crc32c(&self.bytes[at + 6..payload.end])).to_le_bytes())
        })
    }

    /// The offset of the next fragment in this block that is wanted, or of the next block.
    fn after_damage(&self, damage: usize, wanted: Wanted) -> usize {
        static ZEROS: [u8; BLOCK] = [0; BLOCK];
        let end = (damage + 1).next_multiple_of(BLOCK).min(self.bytes.len());
        if ZEROS.starts_with(&self.bytes[damage..end]) {
            return end;
        }
        let is_wanted = |(kind, payload): (u8, Range<usize>)| match wanted {
            Wanted::Nothing => false,
            // The mark may be in the next block. The caller checks it when the batch is complete.
            Wanted::Marked(_) if payload.len() < HEAD => kind == FIRST && payload.end == end,
            Wanted::Marked(mark) => mark.is_on(&self.bytes[payload]),
            Wanted::Anything => true,
        };
        (damage + 1..end)
            .find(|&at| self.header(at).is_some_and(is_wanted) && self.is_intact(at, HEADER))
            .unwrap_or(end)
    }
}

/// RocksDB masks checksums so that checksums of data that contains checksums work.
pub(in crate::log_store) fn mask(sum: u32) -> u32 {
    sum.rotate_right(15).wrapping_add(0xa282_ead8)
}
