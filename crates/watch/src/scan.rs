//! The scan of one chunk of history, which several reads may share.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use mvcc::Changes;
use parking_lot::Mutex;

/// The changes of consecutive revisions.
pub(crate) type History = Arc<Vec<Changes>>;

/// Watchers that replay the history together stay within a few chunks, because the oldest ones get most reads.
const RECENT_SCANS_MAX: usize = 4;

/// The scans that were used last, with the latest first.
#[derive(Debug, Default)]
pub(crate) struct RecentScans(VecDeque<Arc<Scan>>);

impl RecentScans {
    /// The scan for a read from the revision `next`. A chunk has `revisions` at most.
    pub(crate) fn share(&mut self, next: i64, revisions: usize, published: i64) -> Arc<Scan> {
        let revisions = i64::try_from(revisions).unwrap_or(i64::MAX);
        let known = self.0.iter().position(|scan| scan.may_have(next, revisions));
        let scan = known.and_then(|at| self.0.remove(at)).unwrap_or_else(|| Scan::new(next, published, None));
        self.0.truncate(RECENT_SCANS_MAX - 1);
        self.0.push_front(Arc::clone(&scan));
        scan
    }
}

/// A chunk that the first of its reads scans. The others wait only for that scan, and never for previous values.
#[derive(Debug)]
pub(crate) struct Scan {
    from: i64,
    /// A revision that the store had before the scan began.
    pub(crate) published: i64,
    /// Set after the scan. The chunk takes each watcher further whose next revision is at most this one.
    last: OnceLock<i64>,
    /// Only reads lock it, so the hub never waits for the disk.
    history: Mutex<Option<History>>,
}

impl Scan {
    pub(crate) fn new(from: i64, published: i64, history: Option<History>) -> Arc<Self> {
        Arc::new(Self { from, published, last: OnceLock::new(), history: Mutex::new(history) })
    }

    /// Whether the chunk has this revision. Until the scan has ended, that is a guess by the most `revisions` of a chunk.
    fn may_have(&self, revision: i64, revisions: i64) -> bool {
        let last = self.last.get().copied().unwrap_or(self.from.saturating_add(revisions - 1));
        (self.from..=last).contains(&revision)
    }

    /// A chunk with the revision `next`; `None` if that revision is too large. `scan` reads a chunk from the store.
    pub(crate) fn history(
        &self,
        next: i64,
        scan: impl Fn(i64) -> mvcc::Result<Option<Vec<Changes>>>,
    ) -> mvcc::Result<Option<History>> {
        let shared = self.scan_once(&scan);
        if next == self.from || self.may_have(next, 0) {
            return shared;
        }
        Ok(scan(next)?.map(Arc::new))
    }

    fn scan_once(
        &self,
        scan: impl Fn(i64) -> mvcc::Result<Option<Vec<Changes>>>,
    ) -> mvcc::Result<Option<History>> {
        let mut history = self.history.lock();
        let found =
            history.clone().map_or_else(|| Ok(scan(self.from)?.map(Arc::new)), |chunk| Ok(Some(chunk)));
        *history = found.as_ref().ok().cloned().flatten();
        self.last.get_or_init(|| {
            let Some(chunk) = &*history else { return self.from - 1 };
            chunk
                .iter()
                .map(|changes| changes.main)
                .rfind(|main| *main <= self.published)
                .unwrap_or(self.published)
        });
        found
    }
}
