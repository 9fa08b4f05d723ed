//! Reads records on several threads. One thread gets about a thousand records per second from a cloud disk.

use std::thread;
use std::time::{Duration, Instant};

/// Fewer keys are not worth the start of a thread.
const KEYS_PER_THREAD: usize = 4;
/// A sync of the log may wait behind this many reads.
const THREADS_MAX: usize = 8;
/// A read from the page cache is faster than this, and than the start of a thread.
const DISK_READ: Duration = Duration::from_micros(60);

/// Calls `read` once for each key, on several threads once it waits for the disk.
pub(super) fn read_all<T: Send>(keys: &[&[u8]], read: impl Fn(&[u8]) -> T + Sync) -> Vec<T> {
    let mut results = while_fast(keys, &read, DISK_READ);
    results.extend(in_parallel(&keys[results.len()..], read));
    results
}

/// Reads keys until they have taken this long on average.
fn while_fast<T>(keys: &[&[u8]], read: impl Fn(&[u8]) -> T, slow: Duration) -> Vec<T> {
    let began = Instant::now();
    let fast = keys.iter().zip(0..).take_while(|(_, done)| *done == 0 || began.elapsed() < slow * *done);
    fast.map(|(key, _)| read(key)).collect()
}

/// The calling thread reads the first part, and those for which no thread starts.
fn in_parallel<T: Send>(keys: &[&[u8]], read: impl Fn(&[u8]) -> T + Sync) -> Vec<T> {
    let threads = (keys.len() / KEYS_PER_THREAD).clamp(1, THREADS_MAX);
    let mut parts = keys.chunks(keys.len().div_ceil(threads).max(1));
    let read_part = |part: &[&[u8]]| part.iter().map(|key| read(key)).collect::<Vec<_>>();
    thread::scope(|scope| {
        let first = parts.next().unwrap_or_default();
        let spawn = |part| {
            thread::Builder::new().name("read".to_owned()).spawn_scoped(scope, move || read_part(part))
        };
        let others: Vec<_> = parts.map(|part| (part, spawn(part))).collect();
        let mut results = read_part(first);
        for (part, thread) in others {
            results.extend(match thread {
                Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
                Err(_) => read_part(part),
            });
        }
        results
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn threads_grow_with_the_keys() {
        let threads = |keys: usize| {
            let readers = in_parallel(&vec![&b"k"[..]; keys], |_| thread::current().id());
            readers.into_iter().collect::<HashSet<_>>().len()
        };
        assert_eq!([0, 7, 8, 28, 32, 5000].map(threads), [0, 1, 2, 7, 8, 8]);
    }

    /// Regression: starting threads for records in the page cache doubled the CPU time of a watcher with `prev_kv`.
    #[test]
    fn only_slow_reads_leave_keys_to_other_threads() {
        let read = |slow| while_fast(&[&b"k"[..]; 64], |_| {}, slow).len();
        assert_eq!([Duration::from_secs(3600), Duration::ZERO].map(read), [64, 1]);
    }

    #[test]
    fn the_results_have_the_order_of_the_keys() {
        let bytes = Vec::from_iter(0..200);
        let read = |key: &[u8]| {
            thread::sleep(DISK_READ);
            key[0]
        };
        assert_eq!(read_all(&Vec::from_iter(bytes.chunks(1)), read), bytes);
    }
}
