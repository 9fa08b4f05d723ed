//! Entry points for fuzzing: a reader of any bytes, which panics if an invariant breaks, and a writer that
//! creates logs to damage.

use bytes::Bytes;
use prost::Message as _;

use crate::record::{self, Framed};
use crate::segment::Segment;
use crate::{Error, Log, Reader, Record};

/// Reads the bytes as a log of two segments. The first two bytes give the length of the first segment.
pub fn log(bytes: &[u8]) {
    let Some((at, bytes)) = bytes.split_first_chunk() else { return };
    let at = usize::from(u16::from_le_bytes(*at)).min(bytes.len());
    let (first, second) = bytes.split_at(at);
    let reader = || reader(&[first.to_vec(), second.to_vec()]);

    let mut records = reader();
    let whole = loop {
        match records.next_record() {
            Ok(Some(_)) => {}
            Ok(None) => break true,
            Err(Error::Corrupt { place, .. }) => {
                assert!(place.offset <= bytes.len() as u64);
                break false;
            }
            Err(error) => panic!("a read from memory succeeds: {error}"),
        }
    };
    assert!(records.bytes_read() <= bytes.len() as u64);
    assert!(matches!(records.next_record(), Ok(None)), "there are no records after the end");
    assert!(whole || records.torn().is_none());

    let mut log = Log::new(reader(), 0);
    let mut index = 0;
    let ended = loop {
        match log.next_committed() {
            Ok(Some(entry)) => {
                index += 1;
                assert_eq!(entry.index, index, "entries have no gaps");
                assert!(index <= log.commit());
            }
            Ok(None) => break true,
            Err(_) => break false,
        }
    };
    assert!(!ended || whole, "a damaged log must return an error");
    for entry in log.into_uncommitted() {
        index += 1;
        assert_eq!(entry.index, index, "entries have no gaps");
    }
}

/// Creates a reader of segments in memory; their names are their indices.
#[must_use]
pub fn reader(segments: &[Vec<u8>]) -> Reader {
    let segments = segments.iter().enumerate();
    Reader::of(segments.map(|(n, bytes)| Segment::in_memory(&n.to_string(), bytes.clone())).collect())
}

/// Writes a log in etcd's format.
#[derive(Debug, Default)]
pub struct Writer {
    /// The bytes of each segment.
    pub segments: Vec<Vec<u8>>,
    crc: u32,
}

impl Writer {
    /// Starts the next segment.
    pub fn cut(&mut self) {
        let mut segment = Vec::new();
        let chain = Framed { kind: record::CRC, crc: self.crc, data: Bytes::new() };
        crate::frame::write(&chain, &mut segment);
        self.segments.push(segment);
    }

    /// Appends a record to the last segment, which must exist.
    pub fn add(&mut self, record: &Record) {
        let (kind, data) = match record {
            Record::Metadata(data) => (record::METADATA, data.clone()),
            Record::Entry(entry) => (record::ENTRY, entry.encode_to_vec().into()),
            Record::HardState(state) => (record::HARD_STATE, state.encode_to_vec().into()),
            Record::Snapshot(mark) => (record::SNAPSHOT, mark.encode_to_vec().into()),
        };
        self.crc = crc32c::crc32c_append(self.crc, &data);
        let segment = self.segments.last_mut().expect("`cut` has been called");
        crate::frame::write(&Framed { kind, crc: self.crc, data }, segment);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_damaged_seeds_break_no_invariant() {
        testing::smoke::run("wal_log", log);
    }
}
