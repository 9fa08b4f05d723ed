//! Finds what a standby has missed if its source has compacted the next revision.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;

use api::mvccpb::KeyValue;
use boltdb::Reader;
use bytes::Bytes;
use mvcc::{RangeOptions, ReadTxn, Revision};
use prost::Message as _;
use snapshot::buckets::{KEY, META, SCHEDULED_COMPACT_REV};
use state::records::Gap;

use super::OutdatedKeys;
use crate::error::Result;
use crate::import;

/// The number of own keys that are read at a time.
const PAGE_KEYS: i64 = 10_000;

/// Why a standby cannot continue after a gap.
#[derive(Debug, thiserror::Error)]
pub enum GapError {
    /// The histories differ. The standby has this revision.
    #[error("the source was restored, and has compacted revision {0}")]
    Restored(i64),
    /// The missed changes exceed this number of bytes.
    #[error("the source has compacted more than {} MiB of changes that the standby lacks", .0 >> 20)]
    TooLarge(usize),
}

/// The keys of a snapshot at its compacted revision, as far as they are read.
#[derive(Default)]
struct Survivors {
    /// The changes of the standby that are still current.
    kept: BTreeSet<Revision>,
    /// The last change of each other key, with its sub revision.
    changed: BTreeMap<Bytes, (u32, KeyValue)>,
    /// The size of `changed`.
    bytes: usize,
    /// The keys that were created in the standby's history, which does not have them like this.
    foreign: BTreeSet<Bytes>,
}

impl Survivors {
    fn add(&mut self, own: &ReadTxn, compacted: i64, sub: u32, kv: KeyValue) {
        let meta = own.lookup(&kv.key);
        if let Some(meta) = meta {
            self.kept.remove(&meta.mod_revision);
        }
        self.foreign.remove(&kv.key);
        self.bytes -= self.changed.remove(&kv.key).map_or(0, |(_, old)| old.encoded_len());
        // A watch may start at the compacted revision, and needs its deletes.
        if kv.version == 0 && kv.mod_revision < compacted {
            return;
        }
        let meta = meta.filter(|meta| meta.create_revision == kv.create_revision);
        let has_known_origin = kv.version == 0 || kv.create_revision > own.revision() || meta.is_some();
        if kv.mod_revision > own.revision() && has_known_origin {
            self.bytes += kv.encoded_len();
            self.changed.insert(kv.key.clone(), (sub, kv));
        } else if let Some(meta) = meta.filter(|meta| meta.mod_revision.main() == kv.mod_revision) {
            self.kept.insert(meta.mod_revision);
        } else {
            self.foreign.insert(kv.key);
        }
    }

    /// Adds a delete at the first missed revision for each outdated key of the standby. So no later change takes an
    /// outdated value for its previous one.
    fn into_changes(self, own: &ReadTxn, outdated: &mut OutdatedKeys) -> Result<Vec<(u32, KeyValue)>> {
        let first = own.revision() + 1;
        let taken = self.changed.values().filter(|(_, kv)| kv.mod_revision == first);
        let mut sub = taken.map(|(sub, _)| sub.saturating_add(1)).max().unwrap_or(0);
        let mut changes = Vec::new();
        let mut options = RangeOptions::new("\0", "\0");
        options.limit = PAGE_KEYS;
        options.keys_only = true;
        loop {
            let page = own.range(&options)?;
            for kv in page.kvs {
                let key = KeyValue::decode(kv).map_err(|error| mvcc::Error::undecodable(&error))?.key;
                options.key = [&key[..], b"\0"].concat().into();
                let Some(meta) = own.lookup(&key).filter(|meta| !self.kept.contains(&meta.mod_revision))
                else {
                    continue;
                };
                let next = self.changed.get(&key).map(|(_, kv)| kv);
                outdated.changes.insert(meta.mod_revision);
                outdated.has_losses |= next.is_none_or(|kv| {
                    kv.create_revision != meta.create_revision || kv.version <= meta.version
                });
                if next.is_none_or(|kv| kv.mod_revision > first) {
                    changes.push((sub, KeyValue { key, mod_revision: first, ..KeyValue::default() }));
                    sub = sub.saturating_add(1);
                }
            }
            if !page.more {
                break;
            }
        }
        changes.extend(self.changed.into_values());
        changes.sort_unstable_by_key(|(sub, kv)| (kv.mod_revision, *sub));
        Ok(changes)
    }
}

/// The gap from the standby's keys to the compacted revision of a snapshot, without its leases, and the keys
/// that it makes outdated. The inner error stops the standby.
///
/// # Errors
/// The snapshot is damaged, or the keys cannot be read.
pub fn gap(
    snapshot: File,
    own: &ReadTxn,
    bytes_max: usize,
) -> Result<std::result::Result<(Gap, OutdatedKeys), GapError>> {
    let reader = Reader::new(snapshot)?;
    let compacted = reader.bucket(META)?.map(|meta| meta.get(SCHEDULED_COMPACT_REV)).transpose()?.flatten();
    let mut gap = Gap::default();
    let mut outdated = OutdatedKeys::default();
    gap.after = own.revision();
    gap.revision = compacted.and_then(|at| place(&at)).map_or(0, |at| at.0);
    if gap.revision <= gap.after {
        return Ok(Ok((gap, outdated)));
    }
    let mut survivors = Survivors::default();
    let mut is_raised = false;
    import::each(&reader, KEY, |record| {
        let (mod_revision, sub) = place(record.key).ok_or(boltdb::Error::Invalid)?;
        if record.value.is_empty() {
            is_raised |= mod_revision > gap.after;
        } else if mod_revision <= gap.revision && survivors.bytes <= bytes_max {
            let kv = KeyValue::decode(record.value).map_err(|_| boltdb::Error::Invalid)?;
            survivors.add(own, gap.revision, sub, KeyValue { mod_revision, ..kv });
        }
        Ok(())
    })?;
    if survivors.bytes <= bytes_max {
        if is_raised || !survivors.foreign.is_empty() {
            return Ok(Err(GapError::Restored(gap.after)));
        }
        (gap.subs, gap.changes) = survivors.into_changes(own, &mut outdated)?.into_iter().unzip();
        if gap.encoded_len() <= bytes_max {
            return Ok(Ok((gap, outdated)));
        }
    }
    Ok(Err(GapError::TooLarge(bytes_max)))
}

/// The main and the sub revision in etcd's key of a change.
fn place(key: &[u8]) -> Option<(i64, u32)> {
    let sub = u64::from_be_bytes(*key.get(9..)?.first_chunk()?);
    Some((i64::from_be_bytes(*key.first_chunk()?), sub.try_into().ok()?))
}
