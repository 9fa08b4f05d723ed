//! Keeps the messages of live keys in memory, so that lists and watches need not read the backend.
//!
//! A committed record never changes, and a replaced keyspace has another cache. So a message in the cache always
//! equals the backend's record, however late it arrives. Hashes, exports and the history do not use the cache.
//!
//! A put makes room for itself: superseded messages go first, then the oldest ones. A read only uses free room, so that a
//! list of a large store evicts nothing.
//!
//! A new key may never be read. So the cache takes only as many bytes of new keys as reads have missed.
//!
//! These rules may be limited to a share of the budget. The rest is then for the [hot set](hot_set), which takes what
//! reads keep missing, and shrinks when they end. One list then adds only a [ration](ration) to the whole cache.

mod hot_set;
mod ration;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use self::hot_set::{Heat, HotSet};
use self::ration::Ration;
use crate::sync::{Mutex, MutexGuard};
use crate::tree::Tree;
use crate::view::Shared;
use crate::{RangeOptions, Result, Revision, range};

/// Each shard has its own lock and an equal part of the budget. Tests fill fewer shards sooner.
const SHARDS: usize = if cfg!(test) { 1 } else { 16 };
/// Superseded messages stay a moment, for the watches that ask for previous values.
const SUPERSEDED_BYTES_MAX: usize = (4 << 20) / SHARDS;
/// What the cache takes of new keys before the first miss.
const FIRST_CREDIT_BYTES: usize = (4 << 20) / SHARDS;
/// The memory of a message's place in a map.
const ENTRY_BYTES: usize = 80;
/// How many values age before readers get the lock of their shard again.
const AGED_PER_LOCK: usize = if cfg!(test) { 2 } else { 1024 };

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
    /// The share of the budget that is not for the hot set.
    cold_bytes_max: AtomicUsize,
    shards: [Mutex<Shard>; SHARDS],
    ration: Mutex<Ration>,
}

/// A read of the values of keys that were live at a revision.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LiveRead {
    pub(crate) revision: i64,
    /// Whether the read spends the ration.
    is_list: bool,
}

impl LiveRead {
    pub(crate) const fn of_key(revision: i64) -> Self {
        Self { revision, is_list: false }
    }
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
    hot: HotSet,
    hits: u64,
    misses: u64,
}

/// The memory of a message, with the allocator's rounding and its place in the map.
fn cost(message: &[u8]) -> usize {
    message.len() + message.len() / 8 + ENTRY_BYTES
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

    /// Inserts a message in place of others, unless it exceeds the budget alone.
    fn force(&mut self, revision: Revision, message: Arc<[u8]>, bytes_max: usize) {
        let Some(room) = bytes_max.checked_sub(cost(&message)) else { return };
        while self.bytes > room {
            self.evict();
        }
        self.insert(revision, message);
    }

    fn peek(&self, revision: Revision) -> Option<&Arc<[u8]>> {
        self.hot.peek(revision).or_else(|| self.messages.get(&revision))
    }
}

impl ValueCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let shard = |_| Mutex::new(Shard { credit_bytes: FIRST_CREDIT_BYTES, ..Shard::default() });
        Self {
            bytes_max: bytes_max.into(),
            cold_bytes_max: usize::MAX.into(),
            shards: std::array::from_fn(shard),
            ration: Mutex::default(),
        }
    }

    fn bytes_max(&self) -> usize {
        self.bytes_max.load(Ordering::Relaxed)
    }

    /// The budgets of a shard for its cold values, and for its hot set.
    fn shard_budgets(&self) -> (usize, usize) {
        let all = self.bytes_max();
        let cold = all.min(self.cold_bytes_max.load(Ordering::Relaxed));
        (cold / SHARDS, (all - cold) / SHARDS)
    }

    pub(crate) fn resize(&self, bytes_max: usize) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
        self.shrink();
    }

    pub(crate) fn limit_cold(&self, bytes_max: usize) {
        if self.cold_bytes_max.swap(bytes_max, Ordering::Relaxed) != bytes_max {
            self.shrink();
        }
    }

    fn shrink(&self) {
        let (cold, hot) = self.shard_budgets();
        for mut shard in self.shards.iter().map(Mutex::lock) {
            while shard.bytes > cold {
                shard.evict();
            }
            shard.hot.shrink_to(hot);
        }
    }

    pub(crate) fn has_hot_set(&self) -> bool {
        self.shards.iter().any(|shard| shard.lock().hot.bytes > 0)
    }

    /// The shards take turns, because a lock that is taken again at once may starve its waiters.
    pub(crate) fn age(&self) {
        let mut turns: VecDeque<_> = self.shards.iter().map(|shard| (shard, None)).collect();
        while let Some((shard, from)) = turns.pop_front() {
            let next = shard.lock().hot.age(from, AGED_PER_LOCK);
            turns.extend(next.map(|next| (shard, Some(next))));
        }
    }

    fn shard(&self, revision: Revision) -> MutexGuard<'_, Shard> {
        // The multiplication spreads keys that are written in turns.
        let mixed = (revision.main() ^ revision.sub()).cast_unsigned().wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.shards[(((mixed >> 32) * SHARDS as u64) >> 32) as usize].lock()
    }

    /// Only the reads of ranges keep a value hot. The reads of writes and watches would do so whenever it is updated.
    fn get(&self, revision: Revision, is_range: bool) -> Option<Bytes> {
        let mut shard = self.shard(revision);
        let found = if is_range {
            shard.hot.read(revision).or_else(|| shard.messages.get(&revision).cloned())
        } else {
            shard.peek(revision).cloned()
        };
        *if found.is_some() { &mut shard.hits } else { &mut shard.misses } += 1;
        drop(shard);
        found.map(Bytes::from_owner)
    }

    /// Like [`get`](Self::get), but counts no miss, because the caller may not read the backend.
    pub(crate) fn find(&self, revision: Revision) -> Option<Bytes> {
        let mut shard = self.shard(revision);
        let found = Bytes::from_owner(Arc::clone(shard.peek(revision)?));
        shard.hits += 1;
        Some(found)
    }

    /// Adds the message of a committed put, which supersedes `previous`.
    pub(crate) fn put(&self, revision: Revision, message: &[u8], previous: Option<Revision>) {
        let (cold, hot) = self.shard_budgets();
        if let Some(heat) = previous.and_then(|previous| self.supersede(previous))
            && self.shard(revision).hot.inherit(revision, message, heat, hot)
        {
            return;
        }
        if cost(message) <= cold && (previous.is_some() || self.shard(revision).spend_credit(cost(message))) {
            let message = message.into();
            self.shard(revision).force(revision, message, cold);
        }
    }

    /// Notes that a committed change has superseded this one. Returns what the hot set knew of it.
    pub(crate) fn supersede(&self, revision: Revision) -> Option<Heat> {
        let mut shard = self.shard(revision);
        let (message, heat) = shard.hot.remove(revision).unzip();
        if let Some(message) = message.flatten() {
            shard.force(revision, message, self.shard_budgets().0);
        }
        if let Some(cost) = shard.messages.get(&revision).map(|message| cost(message)) {
            shard.superseded.push_back((revision, cost));
            shard.superseded_bytes += cost;
            while shard.superseded_bytes > SUPERSEDED_BYTES_MAX {
                shard.evict();
            }
        }
        heat
    }

    /// Forgets a record that a compaction deletes.
    pub(crate) fn remove(&self, revision: Revision) {
        let mut shard = self.shard(revision);
        shard.remove(revision);
        shard.hot.remove(revision);
    }

    pub(crate) fn stats(&self) -> CacheStats {
        let mut stats = CacheStats { bytes_max: self.bytes_max(), ..CacheStats::default() };
        for shard in self.shards.iter().map(Mutex::lock) {
            stats.bytes += shard.bytes + shard.hot.bytes;
            stats.hits += shard.hits;
            stats.misses += shard.misses;
        }
        stats
    }
}

impl Shared {
    /// Begins the read of a range, or of one of its pages.
    pub(crate) fn live_read(&self, tree: &Tree, options: &RangeOptions, revision: i64) -> LiveRead {
        let is_list = !(options.range_end.is_empty() || options.count_only || options.keys_only)
            && self.values.cold_bytes_max.load(Ordering::Relaxed) != usize::MAX
            && range::ranks(tree, options.span()).len() >= ration::LIST_KEYS;
        if is_list {
            self.values.ration.lock().begin_page(options, revision);
        }
        LiveRead { revision, is_list }
    }

    /// Returns the messages of these changes from the cache, and the others from `load`. It keeps those, if the caller
    /// knows a revision at which all were live.
    pub(crate) fn cached(
        &self,
        revisions: &[Revision],
        live: Option<LiveRead>,
        load: impl FnOnce(&[Revision]) -> Result<Vec<Option<Bytes>>>,
    ) -> Result<Vec<Option<Bytes>>> {
        let cache = &self.values;
        if cache.bytes_max() == 0 {
            return load(revisions);
        }
        let mut found: Vec<_> =
            revisions.iter().map(|revision| cache.get(*revision, live.is_some())).collect();
        let missing = revisions.iter().zip(&found).filter(|(_, message)| message.is_none());
        let missing: Vec<_> = missing.map(|(revision, _)| *revision).collect();
        if missing.is_empty() {
            return Ok(found);
        }
        let (cold, hot) = cache.shard_budgets();
        let is_list = live.is_some_and(|live| live.is_list);
        let mut added = 0;
        let allowed = if is_list { cache.ration.lock().bytes() } else { usize::MAX };
        let gaps = found.iter_mut().filter(|message| message.is_none());
        for ((gap, loaded), revision) in gaps.zip(load(&missing)?).zip(missing) {
            if let (Some(message), Some(live)) = (&loaded, live.filter(|_| added < allowed)) {
                let mut shard = cache.shard(revision);
                let before = shard.bytes + shard.hot.bytes;
                shard.credit_bytes = shard.credit_bytes.saturating_add(cost(message));
                // A compaction that is published later takes this lock later, and removes the message.
                if live.revision >= self.compact_revision() {
                    if shard.bytes + cost(message) <= cold {
                        shard.insert(revision, message[..].into());
                    } else {
                        shard.hot.count_miss(revision, message, hot);
                    }
                }
                added += (shard.bytes + shard.hot.bytes).saturating_sub(before);
            }
            *gap = loaded;
        }
        if is_list {
            cache.ration.lock().spend(added);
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

    /// Regression: the third list of a large store copied all of it into memory.
    #[test]
    fn one_list_adds_one_ration_in_all_its_pages_and_a_repeated_list_gets_cached() {
        const VALUE_BYTES: usize = ration::BYTES / 128;
        let backend = Arc::new(MemBackend::new());
        let mut store = Store::open(backend.clone()).unwrap();
        let mut txn = store.write();
        for key in 0..400_u16 {
            txn.put(key.to_be_bytes().to_vec().into(), vec![0; VALUE_BYTES].into(), LeaseId::NONE).unwrap();
        }
        txn.commit().unwrap();
        for first_revision in [0, 2] {
            let reader = Store::open_with_cache(backend.clone(), 8 * ration::BYTES).unwrap().reader();
            reader.limit_cold_values(ration::BYTES);
            let list = || {
                let before = reader.cache_stats();
                for first in (0..400_u16).step_by(80) {
                    let all = RangeOptions::new(first.to_be_bytes().to_vec(), vec![0]);
                    let revision = if first == 0 { first_revision } else { 2 };
                    assert_eq!(
                        reader.range(&RangeOptions { limit: 80, revision, ..all }).unwrap().kvs.len(),
                        80
                    );
                }
                let after = reader.cache_stats();
                assert!(after.bytes - before.bytes < ration::BYTES + 2 * VALUE_BYTES, "{before:?} {after:?}");
                after.misses - before.misses
            };
            let misses = [(); 8].map(|()| list());
            assert!(misses[0] == 400 && misses[7] == 0, "{misses:?}");
        }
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

    /// A store whose cache has room for one cold value and three hot values. The cold value belongs to `z`.
    fn with_hot_set(keys: &str) -> Store {
        let mut store = Store::open_with_cache(Arc::new(MemBackend::new()), 1300 + BUDGET).unwrap();
        store.reader().limit_cold_values(1300);
        put(&mut store, keys);
        put(&mut store, "zz");
        store
    }

    fn values(store: &Store) -> usize {
        store.reader().cache_stats().bytes / 1200
    }

    fn age(store: &Store, times: u8) {
        (0..times).for_each(|_| store.reader().age_hot_values());
    }

    #[test]
    fn beyond_the_cold_share_only_the_third_read_keeps_a_value() {
        let store = with_hot_set("abcdabcd");
        assert_eq!((hits(&store, "abcdabcd"), values(&store)), (String::new(), 1));
        assert_eq!((hits(&store, "abcd"), values(&store)), (String::new(), 4));
        assert_eq!(hits(&store, "abcdzabcd"), "abczabc", "a full hot set stays as it is");
        store.reader().limit_caches(1300 + BUDGET / 3, 0);
        assert_eq!(hits(&store, "abcz"), "cz");
    }

    #[test]
    fn a_hot_value_stays_as_long_as_it_is_read_and_its_room_is_then_free() {
        let store = with_hot_set("abcde");
        hits(&store, "abcabcabc");
        for _ in 0..3 {
            age(&store, hot_set::AGE_MAX - 1);
            assert_eq!(hits(&store, "c"), "c");
        }
        assert_eq!((values(&store), hits(&store, "dededede")), (2, "de".into()));
        age(&store, hot_set::AGE_MAX);
        assert!(!store.reader().has_hot_values());
        assert_eq!(hits(&store, "abcdez"), "z");
    }

    #[test]
    fn reads_that_are_far_apart_never_keep_a_value() {
        let store = with_hot_set("a");
        for _ in 0..9 {
            assert_eq!((hits(&store, "aa"), values(&store)), (String::new(), 1));
            age(&store, hot_set::AGE_MAX);
        }
    }

    #[test]
    fn an_update_stays_hot_but_does_not_count_as_a_read() {
        let mut store = with_hot_set("ab");
        hits(&store, "ababab");
        age(&store, hot_set::AGE_MAX - 1);
        put(&mut store, "abzz");
        assert_eq!(hits(&store, "a"), "a");
        age(&store, 1);
        assert_eq!(hits(&store, "ab"), "a");
    }

    #[test]
    fn a_key_that_is_read_before_each_update_becomes_hot() {
        let mut store = with_hot_set("a");
        let cycle = |_| {
            let hit = hits(&store, "a");
            put(&mut store, "azz");
            hit
        };
        assert_eq!([(); 5].map(cycle), ["", "", "", "a", "a"]);
    }

    #[test]
    fn the_previous_value_of_a_hot_key_stays_for_watchers() {
        let mut store = with_hot_set("a");
        hits(&store, "aaa");
        put(&mut store, "a");
        assert!(store.shared.values.find(Revision::new(2, 0)).is_some());
    }

    #[test]
    fn a_read_that_races_with_a_compaction_keeps_no_deleted_record() {
        testing::races::check(|| {
            let backend = Arc::new(MemBackend::forgetful());
            put(&mut Store::open(backend.clone()).unwrap(), "aa");
            let mut store = Store::open_with_cache(backend, BUDGET).unwrap();
            let reader = store.reader();
            let is_done = Arc::new(Mutex::new(false));
            let check_if_last = move |reader: &crate::Reader| {
                let is_last = std::mem::replace(&mut *is_done.lock(), true);
                assert!(!is_last || reader.cache_stats().bytes == 0);
            };
            let check = check_if_last.clone();
            testing::races::spawn(move || {
                let mut txn = store.write();
                let compaction = txn.compact(3).unwrap();
                txn.commit().unwrap();
                while compaction.run_chunk(9).unwrap() {}
                check(&store.reader());
            });
            drop(reader.range(&RangeOptions { revision: 2, ..RangeOptions::new("a", "") }));
            check_if_last(&reader);
        });
    }
}
