//! The format of [`Table::Lease`](backend::Table::Lease). The key is the lease's id, 8 bytes big endian. The
//! value is a message with the same fields as etcd's lease records, so that a migration copies it unchanged.

use api::LeaseId;
use bytes::Bytes;
use prost::Message as _;

use crate::{Error, Result};

/// A stored lease. It does not include the attached keys: each key stores its lease, and the server attaches
/// the keys at startup.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Record {
    /// The lease's id, as in the key.
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    /// The granted time to live in seconds.
    #[prost(int64, tag = "2")]
    pub(crate) ttl: i64,
    /// The remaining seconds at the last checkpoint, 0 for none.
    #[prost(int64, tag = "3")]
    pub(crate) remaining_ttl: i64,
}

impl Record {
    /// The key of this lease's record.
    pub(crate) const fn key(id: LeaseId) -> [u8; 8] {
        id.get().to_be_bytes()
    }

    /// Decodes a record.
    pub(crate) fn parse(key: &[u8], value: &[u8]) -> Result<(LeaseId, Self)> {
        let corrupt = |reason| Error::Corrupt { key: Bytes::copy_from_slice(key), reason };
        let id: [u8; 8] = key.try_into().map_err(|_| corrupt("the key is not 8 bytes long"))?;
        let record = Self::decode(value).map_err(|_| corrupt("the value is not a lease"))?;
        if record.id != i64::from_be_bytes(id) {
            return Err(corrupt("the value names another lease"));
        }
        Ok((LeaseId::new(record.id), record))
    }
}

/// Returns the value of a record without its checkpoint, so that the lease starts with its full time to live.
pub fn without_checkpoint(value: &[u8]) -> std::result::Result<Vec<u8>, prost::DecodeError> {
    Ok(Record { remaining_ttl: 0, ..Record::decode(value)? }.encode_to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_has_etcds_field_numbers() {
        let record = Record { id: 1, ttl: 10, remaining_ttl: 5 };
        assert_eq!(record.encode_to_vec(), [0x08, 1, 0x10, 10, 0x18, 5]);
        assert_eq!(Record::key(LeaseId::new(-2)), [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xfe]);
    }

    #[test]
    fn invalid_records_are_corrupt() {
        let value = Record { id: 7, ttl: 10, remaining_ttl: 0 }.encode_to_vec();
        assert!(Record::parse(&Record::key(LeaseId::new(7)), &value).is_ok());
        let check = |key: &[u8], value: &[u8]| {
            assert!(matches!(Record::parse(key, value), Err(Error::Corrupt { .. })), "{key:?} {value:?}");
        };
        check(&Record::key(LeaseId::new(8)), &value);
        check(b"short", &value);
        check(&Record::key(LeaseId::new(7)), b"\xff\xff");
        check(&Record::key(LeaseId::new(7)), b"");
    }
}
