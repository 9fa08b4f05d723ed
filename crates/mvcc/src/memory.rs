//! Limits the memory that only makes reads faster.

use crate::{Reader, recent_deletes};

impl Reader {
    /// The memory that old versions of the index take in addition to the [current one](Self::index_bytes). It includes
    /// the recent deletes, which serve counts at old revisions.
    #[must_use]
    pub fn old_index_bytes(&self) -> u64 {
        let shared = self.current.load();
        let delete_bytes = shared.deletes.lock().memory_bytes();
        (shared.view.load().tree.memory_bytes_of_clones() + delete_bytes) as u64
    }

    /// Sets the budgets of the [value cache](crate::Store::open_with_cache), and of the old indexes that serve later pages
    /// of a range. The recent deletes get an eighth of the second budget, up to 4 MiB. The budgets hold until the store is
    /// replaced. This frees the excess at once.
    pub fn limit_caches(&self, value_bytes: usize, old_index_bytes: usize) {
        let shared = self.current.load();
        shared.values.resize(value_bytes);
        let delete_bytes = recent_deletes::BYTES_MAX.min(old_index_bytes / 8);
        shared.deletes.lock().resize(delete_bytes);
        let view = shared.view.load();
        let mut pins = shared.pins.lock();
        pins.bytes_max = Some(old_index_bytes - delete_bytes);
        pins.trim(&view.tree);
    }

    /// Limits the share of the value cache for values that were only written, or read once or twice. The rest of its budget
    /// is then for hot values, which need calls of [`age_hot_values`](Self::age_hot_values). This holds until the store is
    /// replaced.
    pub fn limit_cold_values(&self, bytes: usize) {
        self.current.load().values.limit_cold(bytes);
    }

    /// Whether [`age_hot_values`](Self::age_hot_values) has work to do.
    #[must_use]
    pub fn has_hot_values(&self) -> bool {
        self.current.load().values.has_hot_set()
    }

    /// Drops the hot values that were not read during the last six calls. It visits all of them.
    pub fn age_hot_values(&self) {
        self.current.load_full().values.age();
    }

    /// Drops the old indexes from which no page was read since the last call.
    pub fn expire_old_indexes(&self) {
        self.current.load().pins.lock().expire();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backend::MemBackend;

    use crate::{LeaseId, RangeOptions, Store};

    /// Reads a first page, and puts each `step`th key. Returns the options of a later page.
    fn page_and_put(store: &mut Store, step: usize) -> RangeOptions {
        let page = RangeOptions { limit: 1, ..RangeOptions::prefix("") };
        let revision = store.reader().range(&page).unwrap().revision;
        let mut txn = store.write();
        for key in (0..3000_u16).step_by(step) {
            txn.put(key.to_be_bytes().to_vec().into(), "value".into(), LeaseId::NONE).unwrap();
        }
        txn.commit().unwrap();
        RangeOptions { revision, ..page }
    }

    #[test]
    fn old_indexes_stay_while_they_are_read_and_fit() {
        let mut store = Store::open(Arc::new(MemBackend::forgetful())).unwrap();
        let reader = store.reader();
        page_and_put(&mut store, 1);
        let limit = reader.index_bytes() * 3 / 2;
        reader.limit_caches(0, usize::try_from(limit).unwrap());
        for (step, kept) in [(3000, 8), (10, 1)] {
            let pages = [(); 8].map(|()| page_and_put(&mut store, step));
            assert!(reader.old_index_bytes() <= limit);
            assert_eq!(pages.iter().filter(|page| !reader.walks(page)).count(), kept);
            assert!(pages.iter().all(|page| reader.range(page).unwrap().count == 3000));
        }
        reader.expire_old_indexes();
        assert!(reader.old_index_bytes() > 0);
        reader.expire_old_indexes();
        assert_eq!(reader.old_index_bytes(), 0);
    }

    #[test]
    fn the_value_cache_follows_its_budget() {
        let mut store = Store::open_with_cache(Arc::new(MemBackend::forgetful()), 1 << 20).unwrap();
        page_and_put(&mut store, 1);
        let reader = store.reader();
        for budget in [10_000, 0, 20_000] {
            reader.limit_caches(budget, 0);
            assert_eq!(reader.range(&RangeOptions::prefix("")).unwrap().kvs.len(), 3000);
            assert!((budget / 2..=budget).contains(&reader.cache_stats().bytes));
        }
    }
}
