//! The hash of the key history in etcd's database file.
//!
//! Another member may already have deleted the records that a compaction makes obsolete. So of the records up
//! to the compacted revision, only the newest one of each key that exists at the hashed revision counts. The
//! file has no index of those. A first pass therefore records the newest change of each key that changed
//! after the last finished compaction, in 32 bytes per key; keys that did not change since then have only one
//! record. If no such record exists, etcd hashes all records, and this must do the same. `mvcc` hashes its
//! own records by the same rules.

use std::collections::HashMap;
use std::fs::File;

use api::mvccpb::KeyValue;
use boltdb::Reader;
use ctl::failure::{Failure, Result};
use mvcc::KvHash;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_128;

use super::words;

const KEY: &[u8] = b"key";

/// A revision in etcd's format: main and sub revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Revision {
    main: i64,
    sub: i64,
}

/// A record of the bucket `key`.
struct KeyRecord<'a> {
    revision: Revision,
    tombstone: bool,
    key: &'a [u8],
    value: &'a [u8],
}

impl KeyRecord<'_> {
    /// Identifies the user's key. A collision is less likely than a disk error.
    fn fingerprint(&self) -> Result<u128> {
        let kv = KeyValue::decode(self.value);
        let kv = kv.map_err(|error| strange(self.key, &error.to_string()))?;
        Ok(xxh3_128(&kv.key))
    }
}

pub(super) fn hash(reader: &Reader<File>, asked: i64) -> Result<KvHash> {
    let (scheduled, finished) = compactions(reader)?;
    let compacted = scheduled.max(finished);
    let revision = revision(reader, asked, compacted)?;
    // Without a compaction all records count, and the first pass is not needed.
    let newest = if compacted < 0 { HashMap::new() } else { newest(reader, finished, revision)? };
    let seed = crc32c::crc32c(KEY);
    let mut kept = seed;
    let mut all = seed;
    let mut any_kept = compacted < 0;
    each(reader, revision, |change| {
        let keep = compacted >= 0 && !change.tombstone && {
            let newest = newest.get(&change.fingerprint()?);
            newest.is_none_or(|newest| *newest == change.revision)
        };
        any_kept |= keep;
        if change.revision.main == compacted && change.tombstone {
            return Ok(());
        }
        all = append(all, change);
        if keep || change.revision.main > compacted {
            kept = append(kept, change);
        }
        Ok(())
    })?;
    let hash = if any_kept { kept } else { all };
    Ok(KvHash { hash, compact_revision: compacted, hash_revision: revision })
}

fn append(hash: u32, change: &KeyRecord<'_>) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(hash, change.key), change.value)
}

/// The revision to hash; an error if it is compacted or in the future.
fn revision(reader: &Reader<File>, asked: i64, compacted: i64) -> Result<i64> {
    let keys = reader.bucket(KEY).map_err(Failure::error)?;
    let keys = keys.ok_or_else(|| Failure::error(boltdb::Error::Invalid))?;
    let last = match keys.last().map_err(Failure::error)? {
        Some((key, _)) => parse(&key)?.0.main,
        None => 0,
    };
    let current = last.max(compacted).max(1);
    match asked {
        0 => Ok(current),
        asked if asked > 0 && asked < compacted => Err(words(mvcc::Error::Compacted)),
        asked if asked > current => Err(words(mvcc::Error::FutureRevision)),
        asked => Ok(asked),
    }
}

/// The revisions of the last scheduled and the last finished compaction; -1 for none.
fn compactions(reader: &Reader<File>) -> Result<(i64, i64)> {
    let meta = reader.bucket(b"meta").map_err(Failure::error)?;
    let meta = meta.ok_or_else(|| Failure::error(boltdb::Error::Invalid))?;
    let main = |name: &[u8]| -> Result<i64> {
        match meta.get(name).map_err(Failure::error)? {
            Some(value) => Ok(parse(&value)?.0.main),
            None => Ok(-1),
        }
    };
    Ok((main(b"scheduledCompactRev")?, main(b"finishedCompactRev")?))
}

/// The newest change up to `revision` of each key that changed after `finished`.
fn newest(reader: &Reader<File>, finished: i64, revision: i64) -> Result<HashMap<u128, Revision>> {
    let mut newest = HashMap::new();
    each(reader, revision, |change| {
        if change.revision.main > finished {
            newest.insert(change.fingerprint()?, change.revision);
        }
        Ok(())
    })?;
    Ok(newest)
}

/// Calls `visit` for the changes up to a revision, in order.
fn each(reader: &Reader<File>, revision: i64, mut visit: impl FnMut(&KeyRecord<'_>) -> Result) -> Result {
    let Some(keys) = reader.bucket(KEY).map_err(Failure::error)? else { return Ok(()) };
    let mut records = keys.cursor();
    while let Some(record) = records.next_record().map_err(Failure::error)? {
        let (at, tombstone) = parse(record.key)?;
        if at.main > revision {
            return Ok(());
        }
        visit(&KeyRecord { revision: at, tombstone, key: record.key, value: record.value })?;
    }
    Ok(())
}

/// Parses the key of a record: its revision, and whether it is a tombstone.
fn parse(key: &[u8]) -> Result<(Revision, bool)> {
    let number = |at: usize| key.get(at..at + 8)?.first_chunk().map(|bytes| i64::from_be_bytes(*bytes));
    match (number(0), key.get(8), number(9), key.get(17..)) {
        (Some(main), Some(b'_'), Some(sub), Some(rest)) if rest.is_empty() || rest == b"t" => {
            Ok((Revision { main, sub }, !rest.is_empty()))
        }
        _ => Err(strange(key, "its key is not a revision")),
    }
}

fn strange(key: &[u8], why: &str) -> Failure {
    let digits: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    Failure::error(format!("invalid record {digits}: {why}"))
}
