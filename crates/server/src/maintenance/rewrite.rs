//! Rewrites the tables of the state without their deleted records, which gives that space back to the disk.
//!
//! RocksDB does this by itself only as new data arrives, and a member with a full disk takes no new data. So a
//! member that is short of space rewrites its tables after each compaction. `defrag` does the same on request.

use std::sync::Arc;

use backend::Table;
use tokio::sync::OwnedMutexGuard;

use crate::member::MemberState;

/// Less is not worth a rewrite. The unused parts of the write buffer look like dead records, too.
const DEAD_BYTES_MIN: u64 = 4 << 20;

/// Rewrites all tables. Returns `false` if the disk lacks the space for that; a failed attempt would stop the
/// member.
///
/// # Errors
/// Fails if the backend does.
pub(crate) fn tables(member: &MemberState, _rewriting: OwnedMutexGuard<()>) -> backend::Result<bool> {
    let backend = member.backend.get();
    let size = backend.size()?;
    let live = member.reader.live_bytes();
    if !member.disk.decide_for(size, live).can_rewrite {
        return Ok(false);
    }
    let before = size.total_bytes;
    tracing::info!(current_db_size_bytes = before, "defragmenting");
    Table::ALL.iter().try_for_each(|table| backend.compact(*table))?;
    let after = backend.size()?.total_bytes;
    tracing::info!(
        current_db_size_bytes_diff = after.cast_signed().wrapping_sub(before.cast_signed()),
        current_db_size_bytes = after,
        "finished defragmenting directory"
    );
    Ok(true)
}

/// Decides when the files of the state are rewritten without a request.
#[derive(Debug, Default)]
pub(super) struct Rewriter {
    /// The last compaction before the last rewrite; `None` if there was no rewrite since the start.
    rewritten: Option<i64>,
}

impl Rewriter {
    /// Pauses or resumes RocksDB's own compactions, and rewrites the tables if that is due.
    pub(super) fn step(&mut self, member: &MemberState) -> backend::Result<()> {
        let backend = member.backend.get();
        let size = backend.size()?;
        let live = member.reader.live_bytes();
        let decision = member.disk.decide_for(size, live);
        backend.pause_compactions(decision.pauses_compactions)?;
        let compacted = Some(member.compactions.last_finished());
        if decision.rewrites
            && compacted != self.rewritten
            && backend.uncompressed_bytes()? > live + live / 100 + DEAD_BYTES_MIN
            && let Ok(rewriting) = Arc::clone(&member.disk.rewriting).try_lock_owned()
            && tables(member, rewriting)?
        {
            self.rewritten = compacted;
        }
        Ok(())
    }
}
