//! Reads records into the caches on several threads. One thread gets about a thousand records per second from a cloud disk.

use std::thread;

/// Fewer keys are not worth the start of a thread. A watcher that catches up reads about 32 Kubernetes objects at once.
const KEYS_PER_THREAD: usize = 8;
/// A sync of the log may wait behind this many reads.
const THREADS_MAX: usize = 8;
/// A thread may hold a large value twice. A small cache means that there is no memory for that.
const CACHE_BYTES_PER_THREAD: usize = 4 << 20;

/// Calls `read` for each key, or for none if only one thread would. Skips the keys of a thread that does not start.
pub(super) fn in_parallel(keys: &[&[u8]], cache_bytes: usize, read: impl Fn(&[u8]) + Sync) {
    let threads = (keys.len() / KEYS_PER_THREAD).min(cache_bytes / CACHE_BYTES_PER_THREAD).min(THREADS_MAX);
    if threads < 2 {
        return;
    }
    thread::scope(|scope| {
        for part in keys.chunks(keys.len().div_ceil(threads)) {
            let read_part = || part.iter().copied().for_each(&read);
            drop(thread::Builder::new().name("prefetch".to_owned()).spawn_scoped(scope, read_part));
        }
    });
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::Mutex;

    use rocksdb::{ReadOptions, ReadTier};

    use super::*;
    use crate::{Backend as _, DiskBackend, Options, Table};

    #[test]
    fn threads_grow_with_the_keys_unless_memory_is_small() {
        let threads = |keys: usize, cache_mib: usize| {
            let readers = Mutex::new(HashSet::new());
            in_parallel(&vec![&b"k"[..]; keys], cache_mib << 20, |_| {
                readers.lock().unwrap().insert(thread::current().id());
            });
            readers.into_inner().unwrap().len()
        };
        assert_eq!([0, 15, 16, 63, 64, 5000].map(|keys| threads(keys, 64)), [0, 0, 2, 7, 8, 8]);
        assert_eq!([0, 7, 8, 32].map(|cache_mib| threads(5000, cache_mib)), [0, 0, 2, 8]);
    }

    #[test]
    fn prefetched_records_are_read_without_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let backend = DiskBackend::open(dir.path(), Options::default()).unwrap();
        let (bytes, mut tx) = (Vec::from_iter(0..200), backend.begin());
        let keys = Vec::from_iter(bytes.chunks(1));
        for key in &keys {
            tx.put(Table::Rev, key, &[0; 8000]);
        }
        backend.commit(tx).and_then(|()| backend.flush()).unwrap();

        backend.prefetch(Table::Rev, &keys[..101]);

        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::BlockCache);
        let cached = keys.iter().copied().filter(|key| {
            matches!(backend.db.get_cf_opt(backend.family(Table::Rev), key, &options), Ok(Some(_)))
        });
        assert_eq!(Vec::from_iter(cached), keys[..101]);
    }
}
