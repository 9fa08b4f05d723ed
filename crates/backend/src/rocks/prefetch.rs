//! Reads records into the caches on several threads. One thread gets about a thousand records per second from a cloud disk.

use std::thread;
use std::time::{Duration, Instant};

/// Fewer keys are not worth the start of a thread.
const KEYS_PER_THREAD: usize = 4;
/// A sync of the log may wait behind this many reads.
const THREADS_MAX: usize = 8;
/// A read from the page cache is faster than this, and than the start of a thread.
const DISK_READ: Duration = Duration::from_micros(60);

/// Calls `read` for the keys, on several threads once it has waited for the disk.
pub(super) fn prefetch(keys: &[&[u8]], read: impl Fn(&[u8]) + Sync) {
    in_parallel(after_slow_read(keys, &read, DISK_READ), read);
}

/// Reads keys until one takes this long, and returns the others.
fn after_slow_read<'a, 'k>(keys: &'a [&'k [u8]], read: impl Fn(&[u8]), slow: Duration) -> &'a [&'k [u8]] {
    let is_slow = |key: &&[u8]| {
        let began = Instant::now();
        read(key);
        began.elapsed() >= slow
    };
    // Too few keys for threads need no second read either.
    let first = if keys.len() < 2 * KEYS_PER_THREAD { None } else { keys.iter().position(is_slow) };
    first.map_or(&[], |at| &keys[at + 1..])
}

/// Calls `read` for each key, or for none if only one thread would. Skips the keys of a thread that does not start.
fn in_parallel(keys: &[&[u8]], read: impl Fn(&[u8]) + Sync) {
    let threads = (keys.len() / KEYS_PER_THREAD).min(THREADS_MAX);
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

    use super::*;
    use crate::{Backend as _, DiskBackend, Options, Table};

    #[test]
    fn threads_grow_with_the_keys() {
        let threads = |keys: usize| {
            let readers = Mutex::new(HashSet::new());
            in_parallel(&vec![&b"k"[..]; keys], |_| {
                readers.lock().unwrap().insert(thread::current().id());
            });
            readers.into_inner().unwrap().len()
        };
        assert_eq!([0, 7, 8, 28, 32, 5000].map(threads), [0, 0, 2, 7, 8, 8]);
    }

    /// Regression: starting threads for records in the page cache doubled the CPU time of a watcher with `prev_kv`.
    #[test]
    fn only_a_slow_read_leaves_keys_to_other_threads() {
        let left = |slow| after_slow_read(&[&b"k"[..]; 64], |_| {}, slow).len();
        assert_eq!([Duration::MAX, Duration::ZERO].map(left), [0, 63]);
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

        let cached = keys.iter().copied().filter(|key| backend.get_in_memory(Table::Rev, key).is_some());
        // After a late slow read, too few keys are left for threads.
        let cached = Vec::from_iter(cached);
        assert!(cached.len() > 101 - 2 * KEYS_PER_THREAD && keys[..101].starts_with(&cached), "{cached:?}");
    }
}
