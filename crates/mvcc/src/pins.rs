//! Keeps old roots of the index for clients that read a range in pages.
//!
//! A page is a limited range with more keys after it. The client reads the following pages at the same
//! revision. Reading an old revision from disk scans the `index` table; keeping the root that served the
//! first page costs only the nodes that have been replaced since. So a few such roots are kept for a while.
//! There is no clock here: a root expires after a number of commits without a read, or when the caller says so.

use crate::tree::Tree;
use crate::view::View;

/// The maximum number of pinned roots. Each may come to keep a whole old tree in memory.
const PINS_MAX: usize = 8;
/// A root that no client reads is dropped after this many commits.
const IDLE_COMMITS_MAX: u64 = 4096;

#[derive(Debug, Default)]
pub(crate) struct Pins {
    commits: u64,
    /// The memory that old roots may take.
    pub(crate) bytes_max: Option<usize>,
    pins: Vec<Pin>,
}

#[derive(Debug)]
struct Pin {
    revision: i64,
    tree: Tree,
    used: u64,
    /// Whether no client has read it since the last [expiry](Pins::expire).
    is_idle: bool,
}

impl Pins {
    pub(crate) fn pin(&mut self, view: &View) {
        let commits = self.commits;
        if let Some(pin) = self.pins.iter_mut().find(|pin| pin.revision == view.revision) {
            pin.used = commits;
            pin.is_idle = false;
            return;
        }
        if self.pins.len() == PINS_MAX {
            self.evict();
        }
        self.pins.push(Pin {
            revision: view.revision,
            tree: view.tree.clone(),
            used: commits,
            is_idle: false,
        });
    }

    pub(crate) fn find(&mut self, revision: i64) -> Option<Tree> {
        let pin = self.pins.iter_mut().find(|pin| pin.revision == revision)?;
        pin.used = self.commits;
        pin.is_idle = false;
        Some(pin.tree.clone())
    }

    fn evict(&mut self) {
        let idlest = (0..self.pins.len()).min_by_key(|at| self.pins[*at].used).expect("there are pins");
        self.pins.swap_remove(idlest);
    }

    /// Drops roots until the rest fits beside the current tree.
    pub(crate) fn trim(&mut self, current: &Tree) {
        while !self.pins.is_empty()
            && self.bytes_max.is_some_and(|max| current.memory_bytes_of_clones() > max)
        {
            self.evict();
        }
    }

    /// Drops the roots that no client has read since the last call.
    pub(crate) fn expire(&mut self) {
        self.pins.retain_mut(|pin| !std::mem::replace(&mut pin.is_idle, true));
    }

    /// Counts a commit, after which revisions below `compact_revision` cannot be read.
    pub(crate) fn commit(&mut self, compact_revision: i64) {
        self.commits += 1;
        let oldest = self.commits.saturating_sub(IDLE_COMMITS_MAX);
        self.pins.retain(|pin| pin.used >= oldest && pin.revision >= compact_revision);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pinned(revisions: std::ops::Range<i64>) -> Pins {
        let mut pins = Pins::default();
        revisions.for_each(|revision| pins.pin(&View { tree: Tree::default(), revision }));
        pins
    }

    #[test]
    fn a_full_list_evicts_the_least_recently_used_root() {
        let mut pins = pinned(1..5);
        pins.commit(-1);
        assert!(pins.find(1).is_some());
        (5..10).for_each(|revision| pins.pin(&View { tree: Tree::default(), revision }));
        assert_eq!(pins.pins.len(), PINS_MAX);
        assert!(pins.find(1).is_some() && pins.find(2).is_none() && pins.find(9).is_some());
    }

    #[test]
    fn a_root_that_is_not_read_expires() {
        let mut pins = pinned(1..3);
        for _ in 0..IDLE_COMMITS_MAX {
            pins.commit(-1);
            assert!(pins.find(2).is_some());
        }
        pins.commit(-1);
        assert!(pins.find(1).is_none() && pins.find(2).is_some());
    }

    #[test]
    fn a_root_is_dropped_when_its_revision_is_compacted() {
        let mut pins = pinned(1..5);
        pins.commit(3);
        assert!(pins.find(2).is_none() && pins.find(3).is_some());
    }
}
