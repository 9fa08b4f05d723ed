//! Lets the first entries for a voter with a slow disk include the proposals that have waited for the election.
//!
//! A new leader first sends only its blank entry, and nothing more until that is synced. The waiting proposals would need a
//! second slow sync. So after a slow vote, the next stream to that voter fails after a short pause, in which the leader
//! appends them. openraft then plans again with its whole log. To raft this is one lost message per election.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

/// The pause is this fraction of the time that the vote took.
const PAUSE_PARTS: u32 = 50;

#[derive(Debug, Default)]
pub(crate) struct SlowVotes(Mutex<BTreeMap<u64, Duration>>);

impl SlowVotes {
    /// Notes how long a voter took for its vote.
    pub(super) fn record(&self, voter: u64, took: Duration, heartbeat: Duration) {
        if took > heartbeat {
            self.0.lock().insert(voter, took / PAUSE_PARTS);
        } else {
            self.0.lock().remove(&voter);
        }
    }

    /// The pause after which the next stream to this member fails, if it does.
    pub(super) fn take_pause(&self, member: u64) -> Option<Duration> {
        self.0.lock().remove(&member)
    }
}
