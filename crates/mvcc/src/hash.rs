//! etcd's HashKV: a CRC-32C of the history, comparable between members, and between etcd and this store.
//!
//! The hash covers the stored changes up to a revision, each as etcd's storage key and message. It must not
//! depend on how many compacted records have already been deleted. So of the changes up to the compacted
//! revision it covers only the keep set: the newest change of every key that is live at the hashed revision.
//! If no key is live, etcd hashes every stored change instead, and so does this code.
//!
//! For the current revision, the keep set is the index in memory. For an old revision it is not built. Each
//! record names the change it supersedes, so the records after the last finished compaction tell which
//! changes are *not* in the set. That takes memory in proportion to the history, so only one such hash is
//! computed at a time, and a compaction takes a hash only [on request](crate::Compaction::with_hash).

use std::collections::VecDeque;

use backend::Table;

use crate::history::corrupt_record;
use crate::key_value::KeyValue;
use crate::meta::Saved;
use crate::record::Record;
use crate::tree::Tree;
use crate::view::Shared;
use crate::{Error, Result, Revision};

/// The number of compaction hashes that are kept.
const COMPACTION_HASHES_MAX: usize = 10;
/// The first input of every hash: the name of etcd's bucket.
const SEED: &[u8] = b"key";

/// A hash of the history, and the revisions it depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvHash {
    /// The hash.
    pub hash: u32,
    /// The compacted revision when the hash was taken, −1 for none.
    pub compact_revision: i64,
    /// The last revision that the hash covers.
    pub hash_revision: i64,
}

/// The changes up to some revision that later changes supersede.
#[derive(Debug, Default)]
pub(crate) struct Superseded(Vec<Revision>);

impl Superseded {
    pub(crate) fn add(&mut self, _: Revision, record: &Record<'_>) {
        self.0.extend(record.predecessor.map(|predecessor| predecessor.revision));
    }
}

/// Hashes a history whose changes are added in order.
#[derive(Debug)]
pub(crate) struct HistoryHash {
    compact_revision: i64,
    revision: i64,
    /// The request whose tombstones are in the keep set; other tombstones are not.
    kept_tombstones: Option<i64>,
    superseded: std::iter::Peekable<std::vec::IntoIter<Revision>>,
    /// The hash to return if the keep set has any change.
    kept: u32,
    /// The hash to return if the keep set is empty; `None` once a change is known to be in it.
    all: Option<u32>,
}

/// The hash that a compaction takes before it deletes anything.
pub(crate) type CompactionHash = HistoryHash;

impl HistoryHash {
    /// The hash of a compaction; its keep set includes tombstones at the compacted revision.
    pub(crate) fn new(compact_revision: i64, revision: i64, superseded: Superseded) -> Self {
        Self::with(compact_revision, revision, superseded, Some(revision))
    }

    fn with(
        compact_revision: i64,
        revision: i64,
        superseded: Superseded,
        kept_tombstones: Option<i64>,
    ) -> Self {
        let mut superseded = superseded.0;
        superseded.sort_unstable();
        let seed = crc32c::crc32c(SEED);
        let superseded = superseded.into_iter().peekable();
        Self { compact_revision, revision, kept_tombstones, superseded, kept: seed, all: Some(seed) }
    }

    pub(crate) fn add(&mut self, revision: Revision, record: &Record<'_>) {
        if revision.main() > self.revision {
            return;
        }
        let keep = !self.is_superseded(revision)
            && (!record.tombstone || self.kept_tombstones == Some(revision.main()));
        if keep {
            self.all = None;
        }
        if revision.main() == self.compact_revision && record.tombstone {
            return;
        }
        if let Some(all) = &mut self.all {
            *all = append(*all, revision, record);
        }
        if keep || revision.main() > self.compact_revision {
            self.kept = append(self.kept, revision, record);
        }
    }

    fn is_superseded(&mut self, revision: Revision) -> bool {
        while self.superseded.next_if(|superseded| *superseded < revision).is_some() {}
        self.superseded.next_if_eq(&revision).is_some()
    }

    pub(crate) fn finish(self) -> KvHash {
        KvHash {
            hash: self.all.unwrap_or(self.kept),
            compact_revision: self.compact_revision,
            hash_revision: self.revision,
        }
    }
}

fn append(hash: u32, revision: Revision, record: &Record<'_>) -> u32 {
    let hash = if record.tombstone {
        crc32c::crc32c_append(hash, &revision.etcd_tombstone_key())
    } else {
        crc32c::crc32c_append(hash, &revision.etcd_key())
    };
    crc32c::crc32c_append(hash, record.kv)
}

/// The hashes of the last compactions. They can be queried even after their revision is compacted. etcd
/// returns the hash of a compaction at revision 0 for a query of the current revision; this code does not.
#[derive(Debug, Default)]
pub(crate) struct CompactionHashes(VecDeque<KvHash>);

impl CompactionHashes {
    pub(crate) fn add(&mut self, hash: KvHash) {
        if self.0.len() == COMPACTION_HASHES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(hash);
    }

    pub(crate) fn all(&self) -> Vec<KvHash> {
        self.0.iter().copied().collect()
    }

    fn find(&self, revision: i64) -> Option<KvHash> {
        self.0.iter().find(|hash| revision > 0 && hash.hash_revision == revision).copied()
    }
}

/// Whether the hash of `tree`'s revision covers a change.
fn is_hashed_now(tree: &Tree, compact_revision: i64, revision: Revision, record: &Record<'_>) -> bool {
    if revision.main() > compact_revision {
        return true;
    }
    if revision.main() == compact_revision && record.tombstone {
        return false;
    }
    let is_newest = |kv: KeyValue<'_>| tree.get(kv.key).is_some_and(|meta| meta.mod_revision == revision);
    tree.len() == 0 || KeyValue::decode(record.kv).is_some_and(is_newest)
}

pub(crate) fn hash_kv(shared: &Shared, asked: i64) -> Result<KvHash> {
    if let Some(hash) = shared.hashes.lock().find(asked) {
        return Ok(hash);
    }
    // The order matters: the snapshot must include everything up to `revision`, and the compacted revision,
    // which is read last, must account for every record that the snapshot lacks.
    let (revision, view, snapshot, compact_revision) = loop {
        let view = shared.view.load_full();
        let now = view.revision;
        let revision = if asked == 0 { now } else { asked };
        let snapshot = shared.backend.read()?;
        let compact_revision = shared.compact_revision();
        if revision > now {
            return Err(Error::FutureRevision);
        }
        if revision < 0 || revision >= compact_revision {
            break (revision, view, snapshot, compact_revision);
        }
        if asked > 0 {
            return Err(Error::Compacted);
        }
    };
    let end = Revision::new(revision.saturating_add(1).max(0), 0);
    let each = |from: Revision, visit: &mut dyn FnMut(Revision, &Record<'_>)| -> Result<()> {
        let mut records = snapshot.scan(Table::Rev, &from.to_bytes(), Some(&end.to_bytes()))?;
        while let Some((key, value)) = records.next()? {
            let revision = Revision::from_bytes(key).ok_or_else(|| corrupt_record(key))?;
            visit(revision, &Record::decode(value).ok_or_else(|| corrupt_record(key))?);
        }
        Ok(())
    };
    if revision == view.revision {
        let mut hash = crc32c::crc32c(SEED);
        each(Revision::default(), &mut |revision, record| {
            if is_hashed_now(&view.tree, compact_revision, revision, record) {
                hash = append(hash, revision, record);
            }
        })?;
        return Ok(KvHash { hash, compact_revision, hash_revision: revision });
    }
    let _one_at_a_time = shared.hashing.lock();
    // Read this from the snapshot, because a compaction may have finished since it was taken.
    let finished = Saved::load_from(&*snapshot)?.finished;
    let mut superseded = Superseded::default();
    each(Revision::new(finished.max(0), 0), &mut |revision, record| superseded.add(revision, record))?;
    let mut hash = HistoryHash::with(compact_revision, revision, superseded, None);
    each(Revision::default(), &mut |revision, record| hash.add(revision, record))?;
    Ok(hash.finish())
}
