//! Compaction: deletes old history.
//!
//! A compaction at revision `c` keeps the newest change of each key up to `c`, unless that change is a
//! tombstone older than `c`. Each record names the change it supersedes, so one scan over the requests since
//! the last compaction finds everything to delete:
//!
//! ```text
//! last compaction: 4        put a   put b   put a   del b   put a   put c
//!                             2       3       5       6       7       9
//!                                             └─ supersedes 2
//! compaction at 8: scan 4..=8                         └─ supersedes 3, and is deleted itself
//!                                                             └─ supersedes 5
//! kept:                                                       7       9
//! ```
//!
//! A tombstone exactly at `c` is kept, because a watch may start at `c` and must see the delete. The next
//! compaction begins its scan at request `c` and deletes it.
//!
//! # Concurrency with the writer
//!
//! The compacted revision is committed and published to readers first; from then on no reader may read the
//! records that will be deleted. Then any thread commits the deletes in chunks, while the writer commits its
//! own batches. That is safe because the two never touch the same record: compaction deletes only records and
//! entries of revisions up to `c`, which the writer has already written, and the writer adds only later ones.
//! Each also has its own record in the `meta` table. Reads at the current revision use live records, which
//! compaction never deletes. If a read at an older revision misses a record, [`Shared::compact_revision`]
//! tells why.
//!
//! Each chunk's batch includes the compaction's progress, so after a crash the compaction resumes at the
//! position on disk and counts no deleted byte twice.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use backend::{Table, WriteTx};

use crate::hash::{CompactionHash, Superseded};
use crate::history::corrupt_record;
use crate::key_value::KeyValue;
use crate::meta::Saved;
use crate::record::{self, Record};
use crate::view::Shared;
use crate::{Error, Result, Revision, index_entry};

/// A chunk may scan this many times more records than it may delete.
const SCANNED_PER_DELETED: usize = 16;

/// A scheduled compaction. Run it with [`run_chunk`](Self::run_chunk), on any thread.
///
/// If it is dropped or never run, the only loss is disk space:
/// [`Store::interrupted_compaction`](crate::Store::interrupted_compaction) returns it again after the store
/// is opened.
#[derive(Clone, Debug)]
pub struct Compaction {
    pub(crate) shared: Arc<Shared>,
    pub(crate) revision: i64,
    pub(crate) hash: bool,
}

impl Compaction {
    /// Hashes the history before deleting anything, for
    /// [`Reader::compaction_hashes`](crate::Reader::compaction_hashes). This reads the whole keyspace;
    /// without it a compaction reads only the changes since the last one.
    #[must_use]
    pub fn with_hash(self) -> Self {
        Self { hash: true, ..self }
    }

    /// The revision to compact at.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The number of changes that compactions have deleted since the store was opened.
    #[must_use]
    pub fn deleted(&self) -> u64 {
        self.shared.progress.lock().deleted
    }

    /// Deletes at most about `limit` changes and returns whether there are more to delete. The caller decides
    /// how long to pause between chunks. If the keyspace has been [replaced](crate::Store::replace), this
    /// does nothing and returns `false`.
    ///
    /// Call this after committing the transaction that scheduled the compaction. Before that commit, and
    /// forever if the transaction was dropped, it does nothing and returns `true`.
    ///
    /// # Errors
    /// The backend failed or is corrupt, or an earlier write failed.
    pub fn run_chunk(&self, limit: usize) -> Result<bool> {
        if self.shared.replaced.load(Ordering::Acquire) {
            return Ok(false);
        }
        self.shared.check_failed()?;
        if self.shared.compact_revision() < self.revision {
            return Ok(true);
        }
        let mut progress = self.shared.progress.lock();
        if progress.saved.finished < self.revision {
            let deleting = &self.shared.deleting_revision;
            deleting.store(self.revision.max(deleting.load(Ordering::Acquire)), Ordering::Release);
            progress.advance(self, limit.max(1))?;
        }
        Ok(progress.saved.finished < self.revision)
    }
}

/// The progress of compaction.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) saved: Saved,
    /// Compactions up to this revision may have started before the store was opened. Some of the records that
    /// they would hash may already be deleted, so they take no hash.
    interrupted: i64,
    /// The number of changes deleted since the store was opened.
    deleted: u64,
    stage: Option<Stage>,
    /// Whether the backend knows of the deletes of the running compaction.
    is_announced: bool,
}

#[derive(Debug)]
enum Stage {
    /// Collects the superseded changes, for the hash.
    Collect { from: Revision, superseded: Superseded },
    /// Hashes the history before anything is deleted.
    Hash { from: Revision, hash: CompactionHash },
    /// Deletes; `saved` holds the position.
    Delete { hash: Option<CompactionHash> },
}

impl Progress {
    /// Resumes at the position on disk; `scheduled` is the last scheduled compaction.
    pub(crate) fn resume(saved: Saved, scheduled: i64) -> Self {
        let interrupted = if saved.finished < scheduled { scheduled } else { -1 };
        Self { saved, interrupted, deleted: 0, stage: None, is_announced: false }
    }

    fn advance(&mut self, compaction: &Compaction, limit: usize) -> Result<()> {
        let shared = &*compaction.shared;
        let scanned = limit.saturating_mul(SCANNED_PER_DELETED);
        self.stage = Some(match self.stage.take().unwrap_or_else(|| self.begin(compaction)) {
            Stage::Collect { from, mut superseded } => {
                match scan(shared, from, self.saved.target, scanned, |revision, record, _| {
                    superseded.add(revision, record);
                    Ok(true)
                })? {
                    Some(from) => Stage::Collect { from, superseded },
                    None => {
                        let hash = CompactionHash::new(self.saved.finished, self.saved.target, superseded);
                        Stage::Hash { from: Revision::default(), hash }
                    }
                }
            }
            Stage::Hash { from, mut hash } => {
                match scan(shared, from, self.saved.target, scanned, |revision, record, _| {
                    hash.add(revision, record);
                    Ok(true)
                })? {
                    Some(from) => Stage::Hash { from, hash },
                    None => Stage::Delete { hash: Some(hash) },
                }
            }
            Stage::Delete { hash } => match self.delete(shared, limit, scanned)? {
                true => Stage::Delete { hash },
                false => {
                    if let Some(hash) = hash {
                        shared.hashes.lock().add(hash.finish());
                    }
                    return Ok(());
                }
            },
        });
        Ok(())
    }

    fn begin(&mut self, &Compaction { revision, hash, .. }: &Compaction) -> Stage {
        if self.saved.target > self.saved.finished {
            return Stage::Delete { hash: None };
        }
        let from = Revision::new(self.saved.finished.max(0), 0);
        self.saved.target = revision;
        self.saved.position = from;
        if !hash || revision <= self.interrupted {
            return Stage::Delete { hash: None };
        }
        Stage::Collect { from, superseded: Superseded::default() }
    }

    /// Deletes a chunk and returns whether there are more.
    fn delete(&mut self, shared: &Shared, limit: usize, scanned: usize) -> Result<bool> {
        if std::mem::replace(&mut self.is_announced, true) {
            shared.backend.continue_deletes()?;
        } else {
            shared.backend.begin_deletes()?;
        }
        let mut tx = shared.backend.begin();
        let mut deleted = Vec::new();
        let mut bytes = 0;
        let Saved { finished, target, position, .. } = self.saved;
        let mut entry = Vec::new();
        let next = scan(shared, position, target, scanned, |revision, record, place| {
            let key = KeyValue::decode(record.kv).ok_or_else(|| corrupt_record(place))?.key;
            let mut remove = |revision: Revision, len: u64| {
                remove_entry(&mut tx, key, revision, &mut entry);
                shared.values.remove(revision);
                deleted.push(revision);
                bytes += len;
            };
            // The previous compaction has already scanned this request; only its tombstones remain to be
            // deleted.
            if let Some(predecessor) = record.predecessor.filter(|_| revision.main() > finished) {
                remove(predecessor.revision, predecessor.len + Revision::LEN as u64);
            }
            if record.tombstone && revision.main() < target {
                remove(revision, record::accounted(record.kv.len()));
            }
            Ok(deleted.len() < limit)
        })?;
        // The backend inserts sorted tombstones faster.
        deleted.sort_unstable();
        for revision in &deleted {
            tx.delete(Table::Rev, &revision.to_bytes());
        }
        let mut saved = Saved { deleted: self.saved.deleted.saturating_add(bytes), ..self.saved };
        match next {
            Some(next) => saved.position = next,
            None => saved.finished = target,
        }
        saved.store(&mut tx);
        shared.backend.commit(tx).inspect_err(|_| shared.failed.store(true, Ordering::Release))?;
        shared.deleted.store(saved.deleted, Ordering::Release);
        self.saved = saved;
        self.deleted += deleted.len() as u64;
        if next.is_none() {
            self.is_announced = false;
            shared.backend.end_deletes()?;
        }
        Ok(next.is_some())
    }
}

pub(crate) fn remove(tx: &mut WriteTx, key: &[u8], revision: Revision, entry: &mut Vec<u8>) {
    tx.delete(Table::Rev, &revision.to_bytes());
    remove_entry(tx, key, revision, entry);
}

fn remove_entry(tx: &mut WriteTx, key: &[u8], revision: Revision, entry: &mut Vec<u8>) {
    entry.clear();
    index_entry::encode_entry(key, revision, entry);
    tx.delete(Table::Index, entry);
}

/// Scans at most `limit` records from `from` up to request `target`, until `visit` returns false. Returns the
/// position to resume at, or `None` at the end.
pub(crate) fn scan(
    shared: &Shared,
    from: Revision,
    target: i64,
    limit: usize,
    mut visit: impl FnMut(Revision, &Record<'_>, &[u8]) -> Result<bool>,
) -> Result<Option<Revision>> {
    let to = Revision::new(target.saturating_add(1), 0).to_bytes();
    let mut records = shared.backend.scan(Table::Rev, &from.to_bytes(), Some(&to))?;
    for _ in 0..limit {
        let Some((key, value)) = records.next()? else { return Ok(None) };
        let revision = Revision::from_bytes(key).ok_or_else(|| corrupt_record(key))?;
        let record = Record::decode(value).ok_or_else(|| corrupt_record(key))?;
        if !visit(revision, &record, key)? {
            return Ok(Some(Revision::new(revision.main(), revision.sub() + 1)));
        }
    }
    match records.next()? {
        None => Ok(None),
        Some((key, _)) => Revision::from_bytes(key).map(Some).ok_or_else(|| corrupt_record(key)),
    }
}

/// Checks that a compaction may be scheduled at this revision.
///
/// # Errors
/// The revision is already compacted, or is in the future.
pub(crate) fn check(revision: i64, scheduled: i64, now: i64) -> Result<()> {
    if revision <= scheduled {
        return Err(Error::Compacted);
    }
    if revision > now { Err(Error::FutureRevision) } else { Ok(()) }
}
