//! Lets the appends to a directory take turns on a member.
//!
//! Of concurrent appends, only one commits, because the names must rise in the order of their creation. Each other one would
//! write a failed transaction to the log, and start over. The transaction alone keeps that order, so a turn is no lock.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::path::NodePath;

/// Without a leader, each append waits for its own timeout instead of those of all others.
const WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Appends(Mutex<BTreeMap<String, Weak<Semaphore>>>);

impl Appends {
    /// Waits for the earlier appends to this directory. `None` if that takes too long.
    pub(crate) async fn turn(&self, directory: &NodePath) -> Option<OwnedSemaphorePermit> {
        tokio::time::timeout(WAIT_MAX, self.queue(directory).acquire_owned()).await.ok()?.ok()
    }

    fn queue(&self, directory: &NodePath) -> Arc<Semaphore> {
        let mut queues = self.0.lock();
        queues.get(directory.as_str()).and_then(Weak::upgrade).unwrap_or_else(|| {
            let queue = Arc::new(Semaphore::new(1));
            queues.retain(|_, queue| queue.strong_count() > 0);
            queues.insert(directory.as_str().to_owned(), Arc::downgrade(&queue));
            queue
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_append_waits_only_for_its_own_directory_and_not_for_ever() {
        let (appends, [one, other]) = (Appends::default(), ["/a", "/b"].map(NodePath::new));
        let first = appends.turn(&one).await.unwrap();
        assert!(appends.turn(&other).await.is_some());
        assert!(appends.turn(&one).await.is_none());
        drop(first);
        assert!(appends.turn(&one).await.is_some());
        assert_eq!(appends.0.lock().len(), 1);
    }
}
