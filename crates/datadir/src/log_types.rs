//! Converts between the types of the log and the types of the state machine, which do not know each other.

use raftlog::{Applied, Entry, LogId};
use state::AppliedMeta;

/// Converts an entry of the log for the state machine.
#[inline]
#[must_use]
pub fn state_entry(entry: &Entry) -> state::Entry {
    state::Entry::new(entry.term, entry.index, entry.data.clone()).with_membership(entry.membership.clone())
}

/// Converts the applied position for the log.
#[must_use]
pub fn log_position(meta: &AppliedMeta) -> Applied {
    let last = meta.last().map(|last| LogId { term: last.term, index: last.index });
    Applied { last, membership: meta.membership().cloned() }
}
