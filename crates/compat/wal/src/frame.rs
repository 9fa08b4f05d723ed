//! The frames of a segment. A frame is eight bytes with the record's length, the record, and zero padding to
//! a multiple of eight bytes.

use std::io::{self, Read};

use bytes::Bytes;
use prost::Message as _;

use crate::record::Framed;

/// The size of the length field before a record.
const HEAD: u64 = 8;

/// The size of a sector, which a disk writes completely or not at all.
const SECTOR: u64 = 512;

/// The result of reading the next frame of a segment.
#[derive(Debug)]
pub(crate) enum Next {
    /// A record and its frame.
    Record(Framed, Raw),
    /// The end of the segment: the file ends here, or the rest was preallocated and never written.
    End,
    /// The file ends within the frame.
    Short,
    /// The record does not decode; the error and its frame.
    Undecodable(String, Raw),
}

/// The undecoded body of a frame.
#[derive(Debug)]
pub(crate) struct Raw {
    body: Bytes,
    /// The offset of the body in the file.
    begin: u64,
}

impl Raw {
    /// The length of the frame.
    pub(crate) fn frame_len(&self) -> u64 {
        HEAD + self.body.len() as u64
    }

    /// Whether one of the body's sectors is all zeros, like a sector that was never written to the disk.
    pub(crate) fn has_unwritten_sector(&self) -> bool {
        let mut rest = self.body.as_ref();
        let mut at = self.begin;
        while !rest.is_empty() {
            let to_boundary = usize::try_from(SECTOR - at % SECTOR).expect("at most a sector");
            let (sector, behind) = rest.split_at(to_boundary.min(rest.len()));
            if sector.iter().all(|byte| *byte == 0) {
                return true;
            }
            at += sector.len() as u64;
            rest = behind;
        }
        false
    }
}

/// Reads the frame at `offset` in a file of `len` bytes. It never allocates more than the remaining length of
/// the file.
pub(crate) fn next(file: &mut impl Read, offset: u64, len: u64) -> io::Result<Next> {
    let left = len.saturating_sub(offset);
    if left == 0 {
        return Ok(Next::End);
    }
    if left < HEAD {
        return Ok(Next::Short);
    }
    let mut head = [0; 8];
    if let Err(error) = file.read_exact(&mut head) {
        return short(error);
    }
    let head = u64::from_le_bytes(head);
    if head == 0 {
        return Ok(Next::End);
    }
    let record = head & (u64::MAX >> 8);
    // The highest bit tells whether there is padding; the lowest three bits of the same byte are its length.
    let padding = if head >> 63 == 1 { head >> 56 & 7 } else { 0 };
    let body_len = record + padding;
    if body_len > left - HEAD {
        return Ok(Next::Short);
    }
    let (Ok(record), Ok(body_len)) = (usize::try_from(record), usize::try_from(body_len)) else {
        return Ok(Next::Short);
    };
    let mut body = vec![0; body_len];
    if let Err(error) = file.read_exact(&mut body) {
        return short(error);
    }
    let raw = Raw { body: body.into(), begin: offset + HEAD };
    Ok(match Framed::decode(raw.body.slice(..record)) {
        Ok(framed) => Next::Record(framed, raw),
        Err(error) => Next::Undecodable(error.to_string(), raw),
    })
}

/// If the file was truncated after it was opened, treat it like a short file.
fn short(error: io::Error) -> io::Result<Next> {
    if error.kind() == io::ErrorKind::UnexpectedEof { Ok(Next::Short) } else { Err(error) }
}

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn write(framed: &Framed, out: &mut Vec<u8>) {
    let record = framed.encode_to_vec();
    let padding = (8 - record.len() % 8) % 8;
    let mut head = record.len() as u64;
    if padding > 0 {
        head |= (0x80 | padding as u64) << 56;
    }
    out.extend_from_slice(&head.to_le_bytes());
    out.extend_from_slice(&record);
    out.resize(out.len() + padding, 0);
}
