//! What happens at startup before the member joins the cluster: the log and the state are compared, and
//! committed entries are replayed to the state.
//!
//! ```text
//! log          purged ├───────────────────────┤ last
//! committed                            │
//! state               ├──────┤ applied └ replayed up to here
//! ```
//!
//! - The state is never ahead of the log, because an entry is applied only once it is durable in the log. If
//!   it is ahead, the log has lost entries; the only exception is a state that is exactly the last installed
//!   snapshot, because the log continues from there only afterwards.
//! - The log never begins after the state, because it is only purged up to the flushed state.
//! - At the same index both have the same entry.

use openraft::storage::RaftLogStorage;

use crate::application::LogId;
use crate::apply_queue::{ApplyQueue, Job};
use crate::error::{Error, Result};
use crate::log_store::LogStore;
use crate::types;

/// Refuses a log and a state that do not match.
pub(crate) async fn check(log: &LogStore, applied: Option<LogId>) -> Result<()> {
    let positions = log.positions();
    let path = || log.path().to_owned();
    if let Some(purged) = positions.purged.filter(|purged| applied.is_none_or(|a| a.index < purged.index)) {
        return Err(Error::StateLost { path: path(), purged, applied });
    }
    let Some(applied) = applied else { return Ok(()) };
    if positions.last.is_none_or(|last| last.index < applied.index) {
        if log.installed()? == Some(applied) {
            return Ok(());
        }
        return Err(Error::LogLost { path: path(), last: positions.last, applied });
    }
    let entry = log.read(applied.index, applied.index + 1).await?;
    let found = entry.first().map(|entry| entry.position()).or(positions.purged);
    if found.is_some_and(|found| found.index == applied.index && found != applied) {
        let reason = format!(
            "the state has applied {applied}, but the log has a different entry at this index: {found:?}"
        );
        return Err(Error::Damaged { path: path(), reason });
    }
    Ok(())
}

/// Finishes an installation that a crash has interrupted: if the state is ahead of the log, the log continues after the
/// state. Call [`check`] first.
///
/// openraft does this only if the log ends in the term of the snapshot or an earlier one. Entries of a later term before
/// the end of a snapshot come from a leader that committed none of them.
pub(crate) async fn skip_to_state(log: &mut LogStore, applied: Option<LogId>) -> Result<()> {
    let last = log.positions().last;
    let Some(ahead) = applied.filter(|state| last.is_none_or(|last| last.index < state.index)) else {
        return Ok(());
    };
    let purged = log.purge(types::to_raft(ahead)).await;
    purged.map_err(|error| Error::Core(format!("cannot continue the log after the snapshot: {error}")))
}

/// Passes the committed entries that are not applied yet to the application. openraft would do this too, but
/// in batches of 64.
pub(crate) async fn replay(log: &LogStore, queue: &ApplyQueue, applied: Option<LogId>) -> Result<()> {
    let end = log.positions().committed.map_or(0, |committed| committed.index + 1);
    let begin = applied.map_or(0, |applied| applied.index + 1);
    let mut next = begin;
    while next < end {
        let entries = log.read(next, end).await?;
        next = entries.last().map_or(end, |entry| entry.index + 1);
        queue.push(entries.into_iter().map(|entry| Job::Entry(entry, None)));
        queue.room().await;
    }
    if begin < end {
        tracing::info!(entries = end - begin, "replaying committed entries");
    }
    Ok(())
}
