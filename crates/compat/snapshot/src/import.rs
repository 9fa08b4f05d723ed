//! Reads the buckets of an etcd database file.

use std::fs::File;

use boltdb::{Reader, Record};

use crate::buckets::{FINISHED_COMPACT_REV, KEY, META, SCHEDULED_COMPACT_REV};
use crate::{Error, Result};

/// The revisions of the last scheduled and the last finished compaction.
pub fn compactions(reader: &Reader<File>) -> Result<(i64, i64)> {
    let missing = || Error::File(boltdb::Error::Invalid);
    // A bbolt file without these buckets does not belong to etcd.
    let meta = reader.bucket(META)?.ok_or_else(missing)?;
    reader.bucket(KEY)?.ok_or_else(missing)?;
    let compaction = |key: &[u8]| -> Result<i64> {
        let Some(value) = meta.get(key)? else { return Ok(-1) };
        let main = value.first_chunk().filter(|_| value.len() == 17);
        main.map(|main| i64::from_be_bytes(*main)).ok_or_else(|| {
            Error::Invalid(format!(
                "{} in the snapshot is not a valid revision",
                String::from_utf8_lossy(key)
            ))
        })
    };
    Ok((compaction(SCHEDULED_COMPACT_REV)?, compaction(FINISHED_COMPACT_REV)?))
}

/// Visits the records of a bucket. It may be missing, because older versions of etcd do not have all buckets.
pub fn each_in_bucket<E: From<boltdb::Error>>(
    reader: &Reader<File>,
    bucket: &[u8],
    mut visit: impl FnMut(&Record<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let Some(bucket) = reader.bucket(bucket)? else { return Ok(()) };
    let mut records = bucket.cursor();
    while let Some(record) = records.next_record()? {
        visit(&record)?;
    }
    Ok(())
}
