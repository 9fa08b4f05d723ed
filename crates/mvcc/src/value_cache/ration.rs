//! What lists may still add to the value cache.
//!
//! Most lists are not repeated soon, and fresh memory costs more than reading a value again. So a list that is repeated
//! enters the cache bit by bit. Concurrent lists share the ration, and each renews it once.

use bytes::Bytes;

use crate::RangeOptions;

/// What one list may add. Tests fill it sooner.
pub(super) const BYTES: usize = if cfg!(test) { 1 << 20 } else { 16 << 20 };
/// A range with fewer keys is no list.
pub(super) const LIST_KEYS: usize = 64;

pub(super) struct Ration {
    bytes: usize,
    /// The revision and the first key of the last page.
    page: (i64, Bytes),
}

impl Default for Ration {
    fn default() -> Self {
        Self { bytes: BYTES, page: Default::default() }
    }
}

impl Ration {
    /// Renews the ration if a list begins. A later page names its revision, and begins at a higher key.
    pub(super) fn begin_page(&mut self, options: &RangeOptions, revision: i64) {
        if options.revision <= 0 || (revision == self.page.0 && options.key <= self.page.1) {
            self.bytes = BYTES;
        }
        self.page = (revision, Bytes::copy_from_slice(&options.key));
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) const fn spend(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}
