//! Reads records into the caches on several threads. One thread gets about a thousand records per second from a cloud disk.

use std::thread;

/// Fewer keys are not worth the start of a thread.
const KEYS_PER_THREAD: usize = 4;
/// A sync of the log may wait behind this many reads.
const THREADS_MAX: usize = 8;

/// Calls `read` for each key, or for none if only one thread would. Skips the keys of a thread that does not start.
pub(super) fn in_parallel(keys: &[&[u8]], read: impl Fn(&[u8]) + Sync) {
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
        assert_eq!(Vec::from_iter(cached), keys[..101]);
    }
}
