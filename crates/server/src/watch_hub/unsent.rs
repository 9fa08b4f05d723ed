//! Counts the memory of the watch responses that clients have not read.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Each stream may hold this much, so that clients that read make progress beside any number of paused ones.
const STREAM_BYTES_MIN: usize = 16 * 1024;

/// The unsent responses of all streams.
#[derive(Debug)]
pub(super) struct UnsentMemory {
    pub(super) used: AtomicUsize,
    pub(super) limit: AtomicUsize,
}

impl Default for UnsentMemory {
    fn default() -> Self {
        Self { used: AtomicUsize::new(0), limit: AtomicUsize::new(usize::MAX) }
    }
}

impl UnsentMemory {
    /// What one stream may hold at the moment: an eighth of what is free.
    pub(super) fn stream_bytes(&self) -> usize {
        let free = self.limit.load(Ordering::Relaxed).saturating_sub(self.used.load(Ordering::Relaxed));
        (free / 8).max(STREAM_BYTES_MIN)
    }
}

/// Counts the memory of a buffer until it is dropped.
#[derive(Debug, Default)]
pub(super) struct UnsentCharge {
    pub(super) memory: Arc<UnsentMemory>,
    bytes: usize,
}

impl UnsentCharge {
    pub(super) fn new(memory: &Arc<UnsentMemory>) -> Self {
        Self { memory: Arc::clone(memory), bytes: 0 }
    }

    pub(super) fn raise_to(&mut self, bytes: usize) {
        if bytes > self.bytes {
            self.memory.used.fetch_add(bytes - self.bytes, Ordering::Relaxed);
            self.bytes = bytes;
        }
    }

    /// Moves the counted bytes to a new charge.
    pub(super) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(&self.memory))
    }
}

impl Drop for UnsentCharge {
    fn drop(&mut self) {
        self.memory.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
