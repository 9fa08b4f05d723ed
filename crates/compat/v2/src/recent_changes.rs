//! The last changes of all nodes, and the waiters for the next changes.
//!
//! One watch of the member feeds them. A change wakes only the waiters of its node, of the directories above
//! it and, if it deletes a directory, of the nodes below it. So a waiter costs nothing while other nodes
//! change. A waiter that is not waiting has only a [`Cursor`]; if that is older than the kept changes, the
//! waiter reads the history of the store.
//!
//! A waiter looks for a change and registers under one lock, which publishing takes, too. So the waiter either
//! finds a change or is woken by it, however long it pauses between two changes.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::occurrence::{Cursor, Occurrence};
use crate::path::NodePath;

/// The number of kept changes. etcd keeps 1000, so clients rarely ask for older changes.
pub(crate) const CHANGES_MAX: usize = 2048;
/// The size of the paths of the kept changes.
const PATH_BYTES_MAX: usize = 1024 * 1024;

/// The nodes that a client waits for.
#[derive(Clone, Debug)]
pub(crate) struct Interest {
    pub(crate) path: NodePath,
    pub(crate) recursive: bool,
}

impl Interest {
    /// Whether a change may concern the client. The deletion of a directory above the node concerns it only if
    /// the node existed.
    pub(crate) fn includes(&self, occurrence: &Occurrence) -> bool {
        let path = &self.path;
        let changed = &occurrence.path;
        path == changed
            || (self.recursive && path.shows(changed))
            || (occurrence.deletes_directory() && changed.relative(path).is_some())
    }
}

/// The last changes and the waiters of a member.
#[derive(Debug, Default)]
pub(crate) struct RecentChanges {
    kept: Mutex<KeptChanges>,
    /// Notified when users or roles of the v2 API may have changed, before a later change is published.
    pub(crate) accounts: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct KeptChanges {
    /// All changes from `first` to before `next`.
    occurrences: VecDeque<Arc<Occurrence>>,
    first: Cursor,
    next: Cursor,
    path_bytes: usize,
    /// By path, then by whether they are recursive and by id.
    waiters: BTreeMap<String, BTreeMap<(bool, u64), Subscriber>>,
    last_id: u64,
}

#[derive(Debug)]
struct Subscriber {
    from: Cursor,
    sender: oneshot::Sender<NextChange>,
}

/// The result of a wait.
#[derive(Debug)]
pub(crate) enum NextChange {
    Found(Arc<Occurrence>),
    /// No change before this place concerns the waiter, and the changes that follow may not be kept.
    InHistory(Cursor),
}

impl RecentChanges {
    /// Begins to keep the changes from this revision on. The changes since the last published one are missing,
    /// so all waiters read them from the history.
    pub(crate) fn restart(&self, revision: i64) {
        self.accounts.send_replace(());
        let mut kept = self.kept.lock();
        let first = Cursor::at(revision);
        let last_id = kept.last_id;
        let old = std::mem::replace(
            &mut *kept,
            KeptChanges { first, next: first, last_id, ..KeptChanges::default() },
        );
        for Subscriber { from, sender } in old.waiters.into_values().flat_map(BTreeMap::into_values) {
            // This fails only if the client has gone.
            drop(sender.send(NextChange::InHistory(from.max(old.next))));
        }
    }

    /// Keeps the next change, and wakes its waiters.
    pub(crate) fn publish(&self, occurrence: Occurrence) {
        let occurrence = Arc::new(occurrence);
        let mut kept = self.kept.lock();
        kept.wake_all(&occurrence);
        kept.next = occurrence.cursor.next();
        kept.path_bytes += occurrence.path.as_str().len();
        kept.occurrences.push_back(occurrence);
        while (kept.occurrences.len() > CHANGES_MAX || kept.path_bytes > PATH_BYTES_MAX)
            && let Some(oldest) = kept.occurrences.pop_front()
        {
            kept.path_bytes -= oldest.path.as_str().len();
            kept.first = oldest.cursor.next();
        }
    }

    /// Waits for the first change from a place on.
    pub(crate) async fn next(&self, interest: &Interest, from: Cursor) -> NextChange {
        let (sender, receiver) = oneshot::channel();
        let _subscription = {
            let mut kept = self.kept.lock();
            if from < kept.first {
                return NextChange::InHistory(from);
            }
            let skipped = kept.occurrences.partition_point(|occurrence| occurrence.cursor < from);
            if let Some(found) = kept.occurrences.range(skipped..).find(|found| interest.includes(found)) {
                return NextChange::Found(Arc::clone(found));
            }
            kept.last_id += 1;
            let key = (interest.recursive, kept.last_id);
            let waiters = kept.waiters.entry(interest.path.as_str().to_owned()).or_default();
            waiters.insert(key, Subscriber { from, sender });
            Subscription { recent_changes: self, path: interest.path.as_str(), key }
        };
        receiver.await.unwrap_or(NextChange::InHistory(from))
    }

    /// The number of paths that have waiters.
    #[cfg(test)]
    pub(crate) fn awaited_paths(&self) -> usize {
        self.kept.lock().waiters.len()
    }
}

impl KeptChanges {
    /// Wakes the waiters whose interest [includes](Interest::includes) the change.
    fn wake_all(&mut self, occurrence: &Arc<Occurrence>) {
        let path = occurrence.path.as_str();
        self.wake(path, false, occurrence);
        let mut below = path;
        while let Some((directory, name)) = below.rsplit_once('/')
            && !name.starts_with('_')
        {
            self.wake(directory, true, occurrence);
            below = directory;
        }
        if occurrence.deletes_directory() {
            // `0` follows the slash.
            let range = (Bound::Included(format!("{path}/")), Bound::Excluded(format!("{path}0")));
            let paths: Vec<String> = self.waiters.range(range).map(|(path, _)| path.clone()).collect();
            for path in paths {
                self.wake(&path, false, occurrence);
            }
        }
    }

    fn wake(&mut self, path: &str, only_recursive: bool, occurrence: &Arc<Occurrence>) {
        let Some(waiters) = self.waiters.get_mut(path) else { return };
        for (key, subscriber) in waiters.split_off(&(only_recursive, 0)) {
            if subscriber.from <= occurrence.cursor {
                // This fails only if the client has gone.
                drop(subscriber.sender.send(NextChange::Found(Arc::clone(occurrence))));
            } else {
                waiters.insert(key, subscriber);
            }
        }
        if waiters.is_empty() {
            self.waiters.remove(path);
        }
    }
}

/// Removes a waiter when its client has gone.
struct Subscription<'a> {
    recent_changes: &'a RecentChanges,
    path: &'a str,
    key: (bool, u64),
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        let mut kept = self.recent_changes.kept.lock();
        let Some(waiters) = kept.waiters.get_mut(self.path) else { return };
        waiters.remove(&self.key);
        if waiters.is_empty() {
            kept.waiters.remove(self.path);
        }
    }
}
