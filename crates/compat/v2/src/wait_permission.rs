//! The permission of a waiter, which is checked again when the users or roles of either API change.
//!
//! Both notifications precede the later changes of nodes that a waiter gets from the [kept changes](crate::recent_changes).
//! The history may be ahead of the notifications, so a waiter also checks after it has found changes there.

use std::pin::pin;
use std::sync::Arc;

use api::etcdserverpb::{RangeRequest, RangeResponse};
use api::status::PERMISSION_DENIED;
use bytes::Bytes;
use futures_util::future::select;
use tokio::sync::watch;

use crate::accounts::{self, Login, Wanted};
use crate::error::Refusal;
use crate::member::Member;
use crate::path::Range;
use crate::recent_changes::Interest;
use crate::view::{RANGE, request};

/// What the accounts of the v2 API have permitted a request.
#[derive(Debug)]
pub(crate) struct Permitted {
    pub(crate) login: Login,
    /// The path for which the request needs a permission.
    pub(crate) path: String,
    /// Notified of the changes of accounts since before the check.
    pub(crate) account_changes: watch::Receiver<()>,
}

/// What a waiter may see.
#[derive(Debug)]
pub(crate) struct WaitPermission {
    permitted: Permitted,
    /// The user in the v3 API.
    user: Option<Arc<str>>,
    rule_changes: watch::Receiver<()>,
    /// Whether the client may read the file with the awaited path.
    pub(crate) sees_file: bool,
    /// Whether the client may read the directory with the awaited path.
    pub(crate) sees_directory: bool,
}

impl WaitPermission {
    /// Checks the credentials of a new waiter.
    pub(crate) async fn new<M: Member>(
        member: &M,
        permitted: Permitted,
        interest: &Interest,
    ) -> Result<Self, Refusal> {
        let rule_changes = member.rule_changes();
        let [file, directory] = ranges(interest);
        let sees_directory = may_read(member, directory).await?;
        let sees_file = may_read(member, file).await?;
        let permission =
            Self { permitted, user: member.user().await?, rule_changes, sees_file, sees_directory };
        permission.suffices(interest)?;
        Ok(permission)
    }

    fn suffices(&self, interest: &Interest) -> Result<(), Refusal> {
        if self.sees_directory || (self.sees_file && !interest.recursive) { Ok(()) } else { Err(denied()) }
    }

    /// Whether users or roles have changed since the last check.
    pub(crate) fn is_stale(&self) -> bool {
        [&self.rule_changes, &self.permitted.account_changes]
            .iter()
            .any(|changes| changes.has_changed().unwrap_or(true))
    }

    /// Waits until users or roles change. The waiter keeps both senders alive.
    pub(crate) async fn changed(&mut self) {
        select(pin!(self.rule_changes.changed()), pin!(self.permitted.account_changes.changed())).await;
    }

    /// Checks the user by the current rules. `member` has all permissions.
    pub(crate) async fn check<M: Member>(&mut self, member: &M, interest: &Interest) -> Result<(), Refusal> {
        self.rule_changes.mark_unchanged();
        self.permitted.account_changes.mark_unchanged();
        [self.sees_file, self.sees_directory] =
            ranges(interest).map(|range| member.permits(self.user.as_ref(), &range));
        self.suffices(interest)?;
        let wanted = Wanted { path: &self.permitted.path, recursive: interest.recursive, is_write: false };
        if accounts::may_still_use(member, &self.permitted.login, wanted).await? {
            Ok(())
        } else {
            Err(denied())
        }
    }
}

fn denied() -> Refusal {
    Refusal { code: PERMISSION_DENIED.code(), text: PERMISSION_DENIED.text().to_owned() }
}

/// The keys of the file and of the directory with the awaited path. A permission may include only one of them.
fn ranges(Interest { path, recursive }: &Interest) -> [Range; 2] {
    [(path.file(), Bytes::new()), if *recursive { path.subtree() } else { (path.directory(), Bytes::new()) }]
}

async fn may_read<M: Member>(member: &M, range: Range) -> Result<bool, Refusal> {
    let probe = RangeRequest { count_only: true, serializable: true, ..request(range) };
    match member.call::<_, RangeResponse>(RANGE, probe).await {
        Err(refusal) if refusal.is_unauthorized() => Ok(false),
        probed => probed.map(|_| true),
    }
}
