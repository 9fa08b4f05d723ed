//! Keeps a forgotten `--force-new-cluster` from forcing a cluster a second time.
//!
//! The data directory records a forced start when the new membership is durable, and before the member responds to
//! anyone. So after a crash without the record, the cluster has not grown, and forcing again does no harm. With the
//! record, the flag counts only if this member is one of at most two voters in the newest membership of its log. Each
//! quorum then includes this member, also for the next change of the membership, so it has every acknowledged write.
//!
//! The decision reads only this member's files. It cannot depend on whether peers respond, because they may boot later.

use datadir::DataDir;

use super::check_files::CheckedFiles;
use crate::error::Result;

/// Whether a start with `--force-new-cluster` must ignore that flag. Logs the remedy if so.
///
/// # Errors
/// Fails if the log cannot be read.
pub(super) async fn is_forgotten(data_dir: &DataDir, files: &CheckedFiles) -> Result<bool> {
    let Some(id) = files.member_id().filter(|_| data_dir.was_forced()) else { return Ok(false) };
    let newest = files.memberships().await?.pop();
    if newest.is_none_or(|newest| newest.voters.len() <= 2 && newest.voters.contains(&id)) {
        return Ok(false);
    }
    tracing::warn!(
        "ignoring --force-new-cluster, because an earlier start has used it, and the cluster has grown since. Remove the \
         flag. To force a cluster again, first start this member once without the flag; that start needs no quorum"
    );
    Ok(true)
}
