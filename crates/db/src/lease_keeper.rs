//! Keeps leases alive. The writer renews such a lease when it is due, so a busy runtime cannot make it expire.

use std::collections::HashMap;

use mvcc::LeaseId;

use crate::writer::{Job, JobQueue};

/// Keeps a lease from expiring, from [`Db::keep_alive`](crate::Db::keep_alive). Once the last keeper of a lease is dropped,
/// its full time to live remains. A keeper does not keep the database open.
#[derive(Debug)]
#[must_use = "the lease expires after its keeper is dropped; bind it to `_keeper`, not to `_`"]
pub struct LeaseKeeper {
    pub(crate) jobs: JobQueue,
    pub(crate) lease: LeaseId,
}

impl LeaseKeeper {
    /// The lease.
    #[must_use]
    pub fn id(&self) -> LeaseId {
        self.lease
    }
}

impl Drop for LeaseKeeper {
    fn drop(&mut self) {
        self.jobs.send(Job::Renew(self.lease, Renewal::DroppedKeeper, Box::new(drop)));
    }
}

/// Why a lease is renewed.
#[derive(Clone, Copy)]
pub(crate) enum Renewal {
    Call,
    NewKeeper,
    DroppedKeeper,
}

/// The number of keepers of each lease that has some.
#[derive(Default)]
pub(crate) struct KeeperCounts(HashMap<LeaseId, usize>);

impl KeeperCounts {
    pub(crate) fn keeps(&self, lease: LeaseId) -> bool {
        self.0.contains_key(&lease)
    }

    /// A failed renewal creates no keeper.
    pub(crate) fn count(&mut self, lease: LeaseId, renewal: Renewal, has_succeeded: bool) {
        match renewal {
            Renewal::NewKeeper if has_succeeded => *self.0.entry(lease).or_default() += 1,
            Renewal::DroppedKeeper => {
                if let Some(count @ 2..) = self.0.remove(&lease) {
                    self.0.insert(lease, count - 1);
                }
            }
            Renewal::NewKeeper | Renewal::Call => {}
        }
    }
}
