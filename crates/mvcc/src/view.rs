//! The state shared by readers, the writer and compaction.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use backend::Backend;

use crate::compaction::Progress;
use crate::counts::Counts;
use crate::hash::CompactionHashes;
use crate::pins::Pins;
use crate::recent_deletes::RecentDeletes;
use crate::sync::{ArcSwap, AtomicBool, AtomicI64, AtomicU64, Mutex};
use crate::tree::Tree;
use crate::value_cache::ValueCache;
use crate::{Error, Result};

/// The keyspace as of one commit.
#[derive(Clone, Debug)]
pub(crate) struct View {
    pub(crate) tree: Tree,
    pub(crate) revision: i64,
}

/// The state of a keyspace that several threads use.
///
/// Lock order: `progress` before `hashes` and `values`. No other two locks are held together.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) backend: Arc<dyn Backend>,
    /// The last commit. The writer stores it, readers load it.
    pub(crate) view: ArcSwap<View>,
    /// The last scheduled compaction that is committed, −1 for none. It is stored after the view of its
    /// commit and before any record is deleted for it. So a reader that misses a record and then loads this
    /// value can tell whether the record was compacted.
    pub(crate) compact_revision: AtomicI64,
    /// The last compaction that may have deleted records. It is stored before the first of them is deleted.
    pub(crate) deleting_revision: AtomicI64,
    /// Total size of all records ever written, maintained by the writer.
    pub(crate) written: AtomicU64,
    /// Total size of all records ever deleted, maintained by compaction.
    pub(crate) deleted: AtomicU64,
    /// Whether a write has failed.
    pub(crate) failed: AtomicBool,
    /// Whether another keyspace has replaced this one; only older reads still use it.
    pub(crate) replaced: AtomicBool,
    pub(crate) values: ValueCache,
    /// Old roots of the index, for reads in pages.
    pub(crate) pins: Mutex<Pins>,
    /// The sizes of ranges at old revisions, for reads in pages.
    pub(crate) counts: Mutex<Counts>,
    /// The last deletes, for counts at old revisions. The writer updates them before it stores the view.
    pub(crate) deletes: Mutex<RecentDeletes>,
    /// The progress of compaction. The lock is held while a chunk is compacted.
    pub(crate) progress: Mutex<Progress>,
    /// The hashes taken by the last compactions.
    pub(crate) hashes: Mutex<CompactionHashes>,
    /// Held while an old revision is hashed, which takes memory in proportion to the history; so only one
    /// such hash runs at a time.
    pub(crate) hashing: Mutex<()>,
}

impl Shared {
    pub(crate) fn compact_revision(&self) -> i64 {
        self.compact_revision.load(Ordering::Acquire)
    }

    /// # Errors
    /// The revision has been compacted.
    pub(crate) fn check_compacted(&self, revision: i64) -> Result<()> {
        if revision < self.compact_revision() { Err(Error::Compacted) } else { Ok(()) }
    }

    /// Like [`check_compacted`](Self::check_compacted), but passes until the compaction begins to delete.
    pub(crate) fn check_stored(&self, revision: i64) -> Result<()> {
        if revision < self.deleting_revision.load(Ordering::Acquire) { Err(Error::Compacted) } else { Ok(()) }
    }

    pub(crate) fn check_failed(&self) -> Result<()> {
        if self.failed.load(Ordering::Acquire) { Err(Error::Failed) } else { Ok(()) }
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        // Load `deleted` first: a record is written before it is deleted, so the difference cannot be
        // negative.
        let deleted = self.deleted.load(Ordering::Acquire);
        self.written.load(Ordering::Acquire).saturating_sub(deleted)
    }
}

#[cfg(test)]
mod tests {
    use backend::MemBackend;

    use super::*;
    use crate::{Compaction, LeaseId, RangeOptions, Reader, Store};

    /// Sets two keys to the number of the new revision, and schedules a compaction at that revision.
    fn write(store: &mut Store) -> Compaction {
        let mut txn = store.write();
        let revision = txn.revision() + 1;
        for key in ["k/a", "k/b"] {
            txn.put(key.into(), revision.to_string().into(), LeaseId::NONE).unwrap();
        }
        txn.end_request();
        let compaction = txn.compact(revision).unwrap();
        txn.commit().unwrap();
        compaction
    }

    fn new_store() -> Store {
        let mut store = Store::open(Arc::new(MemBackend::forgetful())).unwrap();
        write(&mut store);
        store
    }

    /// Reads both keys, and checks that they are of the revision of the result. Returns that revision.
    fn read(reader: &Reader) -> i64 {
        let result = reader.range(&RangeOptions::prefix("k/")).unwrap();
        let values: Vec<_> = result.key_values().unwrap().into_iter().map(|kv| kv.value).collect();
        assert_eq!(values, [result.revision.to_string(), result.revision.to_string()]);
        result.revision
    }

    #[test]
    fn reads_that_race_with_commits_and_compactions_see_whole_revisions_in_order() {
        testing::races::check(|| {
            let mut store = new_store();
            let reader = store.reader();
            testing::races::spawn(move || {
                for _ in 0..2 {
                    let compaction = write(&mut store);
                    testing::races::spawn(move || while compaction.run_chunk(1).unwrap() {});
                }
            });
            let mut last = 0;
            for _ in 0..2 {
                let compacted = reader.compact_revision();
                let revision = read(&reader);
                assert!(revision >= last.max(compacted));
                last = revision;
            }
        });
    }

    #[test]
    fn reads_that_race_with_a_replacement_see_one_keyspace() {
        testing::races::check(|| {
            let mut store = new_store();
            let mut next = new_store();
            write(&mut next);
            let reader = store.reader();
            testing::races::spawn(move || {
                store.replace(next);
                write(&mut store);
            });
            assert!(read(&reader) <= read(&reader));
        });
    }
}
