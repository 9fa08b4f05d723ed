//! The rules of `--force-new-cluster`: when a forgotten flag is ignored, and when the revision is raised.
//!
//! A member has every acknowledged write if it is one of at most two voters in the newest membership of its log. Each
//! quorum then includes this member, also for the next change of the membership. Any other member may lack revisions that
//! clients have seen, so its forced start [raises the revision](state::raise).
//!
//! The data directory records a forced start when the new membership is durable, and before the member responds to
//! anyone. So after a crash without the record, the cluster has not grown, and forcing again does no harm. With the
//! record, the flag counts only if the member has every write.
//!
//! The decisions read only this member's files. They cannot depend on whether peers respond, because those may boot later.

use std::path::Path;

use api::etcdserverpb::Member;
use api::internal::MembersKeep;
use bytes::Bytes;
use config::flags;
use datadir::DataDir;
use raftlog::Node;
use state::{Command, raise};

use super::check_files::CheckedFiles;
use crate::error::Result;
use crate::member::{MemberState, life};

/// A start that makes this member the only one.
#[derive(Clone, Copy)]
pub(super) struct ForcedStart {
    pub(super) may_lack_writes: bool,
}

impl ForcedStart {
    /// Returns `None` if the flag is a forgotten one, and logs the remedy then.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub(super) async fn of(data_dir: &DataDir, files: &CheckedFiles) -> Result<Option<Self>> {
        let newest = files.memberships().await?.pop();
        let may_lack_writes = files
            .member_id()
            .zip(newest)
            .is_some_and(|(id, newest)| newest.voters.len() > 2 || !newest.voters.contains(&id));
        if may_lack_writes && data_dir.was_forced() {
            tracing::warn!(
                "ignoring --force-new-cluster, because an earlier start has used it, and the cluster has grown since. Remove the \
                 flag. To force a cluster again, first start this member once without the flag; that start needs no quorum"
            );
            return Ok(None);
        }
        Ok(Some(Self { may_lack_writes }))
    }

    /// The data of the entry with the new membership.
    pub(super) fn entry(self, member: &MemberState, own: Member) -> Bytes {
        let keep = Command::members_keep(&MembersKeep { member: Some(own), mark: life::random(member.host) });
        if !self.may_lack_writes {
            return keep.entry();
        }
        // Two encoded batches in a row are one batch.
        [keep.entry(), raise::after_forced_start(member.host.unix_time()).entry()].concat().into()
    }
}

/// Waits until the entry of a forced start is applied. It reverts a removal of this member among the last entries of the old
/// log. A failure of the log is reported later.
pub(super) async fn complete(member: &MemberState, node: &Node) {
    let Some(forced) = node.status().committed else { return };
    drop(node.wait_applied(forced.index).await);
    // A member of 0.2.0 does not know the raise, so it can join only by a snapshot. An interrupted start may have raised.
    if member.life.has_forced_raise()
        && let Err(error) = node.purge_applied().await
    {
        tracing::warn!(%error, "cannot purge the log after the forced start");
    }
}

/// Ends the record of a forced start if the configuration file has lost the setting. Some tools remove it without a
/// restart, and set it again for the next recovery. Call this when the member stops.
pub(super) fn end_if_unset(data_dir: &DataDir, config_file: &Path) {
    if data_dir.was_forced()
        && flags::is_unforced_in(config_file)
        && let Err(error) = data_dir.forget_forced()
    {
        tracing::warn!(%error, "cannot end the record of the forced start");
    }
}
