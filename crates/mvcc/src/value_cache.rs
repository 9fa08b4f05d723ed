//! Keeps the messages of live keys in memory, so that lists and watches need not read the backend.
//!
//! A committed record never changes, and a replaced keyspace has another cache. So a message in the cache is always
//! that of the backend, however late it arrives. Hashes, exports and the history do not use the cache.
//!
//! A put makes room for itself: superseded messages go first, then the oldest ones. A read only uses free room, so that a
//! list of a large store evicts nothing.
//!
//! A new key may never be read. So the cache takes only as many bytes of new keys as reads have missed.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::sync::{Mutex, MutexGuard};
use crate::view::{Shared, lock};
use crate::{Result, Revision};

/// Each shard has its own lock and an equal part of the budget. Tests fill fewer shards sooner.
const SHARDS: usize = if cfg!(test) { 1 } else { 16 };
/// Superseded messages stay a moment, for the watches that ask for previous values.
const SUPERSEDED_BYTES_MAX: usize = (4 << 20) / SHARDS;
/// What the cache takes of new keys before the first miss.
const FIRST_CREDIT_BYTES: usize = (4 << 20) / SHARDS;

/// The state of the [value cache](crate::Store::open_with_cache). The counters begin again when the store is replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheStats {
    /// The memory in use.
    pub bytes: usize,
    /// The budget.
    pub bytes_max: usize,
    /// The values that were read from memory.
    pub hits: u64,
    /// The values that were read from the backend.
    pub misses: u64,
}

pub(crate) struct ValueCache {
    bytes_max: AtomicUsize,
    shards: [Mutex<Shard>; SHARDS],
}

#[derive(Default)]
struct Shard {
    /// These are copies, which take less memory than shared `Bytes`.
    messages: BTreeMap<Revision, Arc<[u8]>>,
    bytes: usize,
    /// The superseded messages with their costs. Some may be gone already.
    superseded: VecDeque<(Revision, usize)>,
    superseded_bytes: usize,
    /// What the shard still takes of new keys.
    credit_bytes: usize,
    hits: u64,
    misses: u64,
}

/// The memory of a message, with the allocator's rounding and its place in the map.
fn cost(message: &[u8]) -> usize {
    message.len() + message.len() / 8 + 80
}

impl Shard {
    fn insert(&mut self, revision: Revision, message: Arc<[u8]>) {
        self.bytes += cost(&message);
        self.bytes -= self.messages.insert(revision, message).map_or(0, |old| cost(&old));
    }

    fn remove(&mut self, revision: Revision) {
        self.bytes -= self.messages.remove(&revision).map_or(0, |old| cost(&old));
    }

    fn spend_credit(&mut self, bytes: usize) -> bool {
        let Some(rest) = self.credit_bytes.checked_sub(bytes) else { return false };
        self.credit_bytes = rest;
        true
    }

    fn evict(&mut self) {
        if let Some((revision, cost)) = self.superseded.pop_front() {
            self.superseded_bytes -= cost;
            self.remove(revision);
        } else if let Some((_, oldest)) = self.messages.pop_first() {
            self.bytes -= cost(&oldest);
        }
    }
}

impl ValueCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let shard = |_| Mutex::new(Shard { credit_bytes: FIRST_CREDIT_BYTES, ..Shard::default() });
        Self { bytes_max: bytes_max.into(), shards: std::array::from_fn(shard) }
    }

    fn bytes_max(&self) -> usize {
        self.bytes_max.load(Ordering::Relaxed)
    }

    pub(crate) fn resize(&self, bytes_max: usize) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
        for mut shard in self.shards.iter().map(lock) {
            while shard.bytes > bytes_max / SHARDS {
                shard.evict();
            }
        }
    }

    fn shard(&self, revision: Revision) -> MutexGuard<'_, Shard> {
        // The multiplication spreads keys that are written in turns.
        let mixed = (revision.main() ^ revision.sub()).cast_unsigned().wrapping_mul(0x9e37_79b9_7f4a_7c15);
        lock(&self.shards[(((mixed >> 32) * SHARDS as u64) >> 32) as usize])
    }

    fn get(&self, revision: Revision) -> Option<Bytes> {
        let mut shard = self.shard(revision);
        let found = shard.messages.get(&revision).cloned();
        *if found.is_some() { &mut shard.hits } else { &mut shard.misses } += 1;
        drop(shard);
        found.map(Bytes::from_owner)
    }

    /// Like [`get`](Self::get), but counts no miss, because the caller may not read the backend.
    pub(crate) fn find(&self, revision: Revision) -> Option<Bytes> {
        let mut shard = self.shard(revision);
        let found = Bytes::from_owner(Arc::clone(shard.messages.get(&revision)?));
        shard.hits += 1;
        Some(found)
    }

    pub(crate) fn contains(&self, revision: Revision) -> bool {
        self.shard(revision).messages.contains_key(&revision)
    }

    /// Adds the message of a committed put.
    pub(crate) fn put(&self, revision: Revision, message: &[u8], is_new_key: bool) {
        let Some(room) = (self.bytes_max() / SHARDS).checked_sub(cost(message)) else { return };
        if is_new_key && !self.shard(revision).spend_credit(cost(message)) {
            return;
        }
        let (message, mut shard) = (message.into(), self.shard(revision));
        while shard.bytes > room {
            shard.evict();
        }
        shard.insert(revision, message);
    }

    /// Notes that a committed change has superseded this one.
    pub(crate) fn supersede(&self, revision: Revision) {
        let mut shard = self.shard(revision);
        let Some(cost) = shard.messages.get(&revision).map(|message| cost(message)) else { return };
        shard.superseded.push_back((revision, cost));
        shard.superseded_bytes += cost;
        while shard.superseded_bytes > SUPERSEDED_BYTES_MAX {
            shard.evict();
        }
    }

    /// Forgets a record that a compaction deletes.
    pub(crate) fn remove(&self, revision: Revision) {
        self.shard(revision).remove(revision);
    }

    pub(crate) fn stats(&self) -> CacheStats {
        let mut stats = CacheStats { bytes_max: self.bytes_max(), ..CacheStats::default() };
        for shard in self.shards.iter().map(lock) {
            stats.bytes += shard.bytes;
            stats.hits += shard.hits;
            stats.misses += shard.misses;
        }
        stats
    }
}

impl Shared {
    /// Returns the messages of these changes from the cache, and the others from `load`. It keeps those, if the caller
    /// knows a revision at which all were live.
    pub(crate) fn cached(
        &self,
        revisions: &[Revision],
        live_at: Option<i64>,
        load: impl FnOnce(&[Revision]) -> Result<Vec<Option<Bytes>>>,
    ) -> Result<Vec<Option<Bytes>>> {
        let cache = &self.values;
        if cache.bytes_max() == 0 {
            return load(revisions);
        }
        let mut found: Vec<_> = revisions.iter().map(|revision| cache.get(*revision)).collect();
        let missing = revisions.iter().zip(&found).filter(|(_, message)| message.is_none());
        let missing: Vec<_> = missing.map(|(revision, _)| *revision).collect();
        if missing.is_empty() {
            return Ok(found);
        }
        let gaps = found.iter_mut().filter(|message| message.is_none());
        for ((gap, loaded), revision) in gaps.zip(load(&missing)?).zip(missing) {
            if let (Some(message), Some(live_at)) = (&loaded, live_at) {
                let mut shard = cache.shard(revision);
                shard.credit_bytes = shard.credit_bytes.saturating_add(cost(message));
                // A compaction that is published later takes this lock later, and removes the message.
                if shard.bytes + cost(message) <= cache.bytes_max() / SHARDS
                    && live_at >= self.compact_revision()
                {
                    shard.insert(revision, message[..].into());
                }
            }
            *gap = loaded;
        }
        Ok(found)
    }
}

impl fmt::Debug for ValueCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.stats().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use backend::MemBackend;

    use super::*;
    use crate::{LeaseId, Store};

    /// Room for three of the values below.
    const BUDGET: usize = 4000;

    fn put(store: &mut Store, keys: &str) {
        for key in keys.bytes() {
            let mut txn = store.write();
            txn.put(vec![key].into(), vec![key; 1000].into(), LeaseId::NONE).unwrap();
            txn.commit().unwrap();
        }
    }

    /// Reads the keys, and returns those that came from memory.
    fn hits(store: &Store, keys: &str) -> String {
        let reader = store.reader();
        let is_hit = |key: &u8| {
            let before = reader.cache_stats().hits;
            assert_eq!(reader.get(vec![*key]).unwrap().unwrap().value, vec![*key; 1000]);
            reader.cache_stats().hits > before
        };
        keys.bytes().filter(is_hit).map(char::from).collect()
    }

    #[test]
    fn puts_evict_superseded_and_then_old_values_and_reads_evict_none() {
        let backend = Arc::new(MemBackend::new());
        let mut store = Store::open_with_cache(backend.clone(), BUDGET).unwrap();
        put(&mut store, "abbbcc");
        assert_eq!(hits(&store, "abc"), "abc");
        put(&mut store, "d");
        assert_eq!(hits(&store, "aabcd"), "bcd");
        store.replace(Store::open_with_cache(backend, BUDGET).unwrap());
        assert_eq!(hits(&store, "abcdabcd"), "abc");
    }

    #[test]
    fn new_keys_take_only_as_much_memory_as_reads_have_missed() {
        let mut store = Store::open_with_cache(Arc::new(MemBackend::forgetful()), usize::MAX).unwrap();
        let mut txn = store.write();
        for key in 0..5000_u16 {
            txn.put(key.to_be_bytes().to_vec().into(), vec![0; 900].into(), LeaseId::NONE).unwrap();
        }
        txn.commit().unwrap();
        assert!(store.reader().cache_stats().bytes <= FIRST_CREDIT_BYTES);
        put(&mut store, "abcc");
        assert_eq!(hits(&store, "abcab"), "cab");
        put(&mut store, "def");
        assert_eq!(hits(&store, "def"), "de");
    }

    #[test]
    fn the_history_of_one_key_does_not_fill_the_budget() {
        let mut store = Store::open_with_cache(Arc::new(MemBackend::forgetful()), usize::MAX).unwrap();
        put(&mut store, &"a".repeat(5000));
        assert!(store.reader().cache_stats().bytes < SUPERSEDED_BYTES_MAX + BUDGET);
    }

    #[test]
    fn a_read_that_races_with_a_compaction_keeps_no_deleted_record() {
        races::check(|| {
            let backend = Arc::new(MemBackend::forgetful());
            put(&mut Store::open(backend.clone()).unwrap(), "aa");
            let mut store = Store::open_with_cache(backend, BUDGET).unwrap();
            let (reader, is_done) = (store.reader(), Arc::new(Mutex::new(false)));
            let check_if_last = move |reader: &crate::Reader| {
                let is_last = std::mem::replace(&mut *lock(&is_done), true);
                assert!(!is_last || reader.cache_stats().bytes == 0);
            };
            let check = check_if_last.clone();
            races::spawn(move || {
                let mut txn = store.write();
                let compaction = txn.compact(3).unwrap();
                txn.commit().unwrap();
                while compaction.run_chunk(9).unwrap() {}
                check(&store.reader());
            });
            drop(reader.range(&crate::RangeOptions { revision: 2, ..crate::RangeOptions::new("a", "") }));
            check_if_last(&reader);
        });
    }
}
