//! The contents of a segment: a header, and records of the change stream.

use bytes::Bytes;
use changes::{Position, Record, UsersVersion};
use prost::Message as _;

use crate::name::Name;
use crate::retention::Retention;
use crate::{Error, Result};

/// The first message of a segment.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SegmentHeader {
    /// The position before the first record.
    #[prost(message, required, tag = "1")]
    pub(crate) start: Position,
    /// The users in the last snapshot that the writer had saved. A later `run` takes a snapshot if they have changed.
    #[prost(message, optional, tag = "2")]
    pub(crate) users: Option<UsersVersion>,
    /// The retention of the backup, if the writer knew it.
    #[prost(message, optional, tag = "3")]
    pub(crate) retention: Option<Retention>,
    /// Set if the writer is stopping: for how many milliseconds it keeps the location for its restart.
    #[prost(int64, optional, tag = "4")]
    pub(crate) hold_millis: Option<i64>,
}

impl SegmentHeader {
    /// The contents of a segment with these encoded records.
    pub(crate) fn with(&self, records: &[u8]) -> Vec<u8> {
        [&self.encode_length_delimited_to_vec(), records].concat()
    }
}

/// A segment that is being read. Its records are decoded one by one, and checked against its name.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) name: Name,
    pub(crate) header: SegmentHeader,
    /// The revision and the time behind the records that were read.
    reached: (i64, i64),
    rest: Bytes,
}

impl Segment {
    pub(crate) fn new(name: Name, mut contents: Bytes) -> Result<Self> {
        let header = SegmentHeader::decode_length_delimited(&mut contents).ok();
        let header =
            header.filter(|header| (header.start.revision, header.start.time) == (name.start, name.since));
        let header =
            header.ok_or_else(|| Error::broken(format!("{name} does not begin as its name says")))?;
        Ok(Self { name, header, reached: (name.start, name.since), rest: contents })
    }

    pub(crate) fn next_record(&mut self) -> Result<Option<Record>> {
        let name = self.name;
        let (revision, time) = self.reached;
        let broken = |what: &str| Error::broken(format!("{name} {what} after revision {revision}"));
        if self.rest.is_empty() {
            return if self.reached == (name.last, name.until) { Ok(None) } else { Err(broken("ends")) };
        }
        let record = Record::read(&mut self.rest).map_err(|_| broken("has an invalid record"))?;
        match &record {
            Some(Record::Revision(next)) if revision < name.last && next.revision == revision + 1 => {
                self.reached.0 = next.revision;
            }
            Some(Record::Observation(next)) if time < next.time && next.time <= name.until => {
                self.reached.1 = next.time;
            }
            Some(_) => return Err(broken("has a record out of order")),
            None => return Err(broken("has a record of a newer etcd-rs")),
        }
        Ok(record)
    }

    /// Reads all records, and returns the position behind them.
    pub(crate) fn end(mut self) -> Result<Position> {
        let mut position = self.header.start.clone();
        while let Some(record) = self.next_record()? {
            assert!(position.advance(&record), "`next_record` checks the order");
        }
        position.forget_old();
        Ok(position)
    }
}
