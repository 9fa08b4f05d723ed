//! Counts the requests of a batch by kind, for etcd's metrics.

use api::internal::auth_change::Change;
use api::internal::request::Command;
use api::status;

use crate::{ApplyResult, Output};

/// etcd's name for the request, and whether it succeeded.
pub type RequestKind = (&'static str, bool);

/// The number of requests of each kind in a batch.
#[derive(Debug, Default)]
pub struct RequestCounts(Vec<(RequestKind, u64)>);

impl RequestCounts {
    /// Counts a request that etcd calls `op`.
    pub fn add(&mut self, op: &'static str, result: &ApplyResult) {
        // As in etcd, `COMPACTED` is not counted as a failure.
        let succeeded = match result {
            Ok(output) => !matches!(output, Output::OverQuota(_)),
            Err(refusal) => *refusal == status::COMPACTED,
        };
        let kind = (op, succeeded);
        match self.0.iter_mut().find(|(known, _)| *known == kind) {
            Some((_, count)) => *count += 1,
            None => self.0.push((kind, 1)),
        }
    }

    /// Each kind that occurred, with its number of requests.
    pub fn iter(&self) -> impl Iterator<Item = (RequestKind, u64)> {
        self.0.iter().copied()
    }
}

/// etcd's name for a request of this kind, or `None` if etcd does not measure it.
pub(crate) fn op(command: &Command) -> Option<&'static str> {
    Some(match command {
        Command::Put(_) | Command::ExemptPut(_) => "Put",
        Command::DeleteRange(_) => "DeleteRange",
        Command::Txn(_) | Command::ExemptTxn(_) => "Txn",
        Command::Compaction(_) => "Compaction",
        Command::LeaseGrant(_) => "LeaseGrant",
        Command::LeaseRevoke(_) | Command::LeaseExpire(_) => "LeaseRevoke",
        Command::LeaseCheckpoint(_) => "LeaseCheckpoint",
        Command::Alarm(_) | Command::QuotaAlarm(_) => "Alarm",
        Command::AuthChange(request) => auth_op(request.change.as_ref()?),
        Command::ClusterVersionSet(_) => "ClusterVersionSet",
        Command::MemberPublish(_) => "ClusterMemberAttrSet",
        Command::DowngradeSet(_) => "DowngradeInfoSet",
        Command::MembersFound(_)
        | Command::MemberAdd(_)
        | Command::MemberRemove(_)
        | Command::MemberUpdate(_)
        | Command::MemberPromote(_)
        | Command::MembersKeep(_)
        | Command::RevisionRaise(_)
        | Command::PrefixQuotaSet(_)
        | Command::HistoryQuotaSet(_)
        | Command::Standby(_) => return None,
    })
}

fn auth_op(change: &Change) -> &'static str {
    match change {
        Change::Enable(_) => "AuthEnable",
        Change::Disable(_) => "AuthDisable",
        Change::UserAdd(_) => "AuthUserAdd",
        Change::UserDelete(_) => "AuthUserDelete",
        Change::UserChangePassword(_) => "AuthUserChangePassword",
        Change::UserGrantRole(_) => "AuthUserGrantRole",
        Change::UserRevokeRole(_) => "AuthUserRevokeRole",
        Change::RoleAdd(_) => "AuthRoleAdd",
        Change::RoleDelete(_) => "AuthRoleDelete",
        Change::RoleGrantPermission(_) => "AuthRoleGrantPermission",
        Change::RoleRevokePermission(_) => "AuthRoleRevokePermission",
        Change::TokenAssign(_) => "Authenticate",
    }
}
