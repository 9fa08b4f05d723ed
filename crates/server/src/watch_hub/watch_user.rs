//! The user of a watch stream. The hub checks that user again when users or roles change.
//!
//! The check needs no credentials, so an expired token or a new password ends no watch.
//!
//! **Safety.** The Applier replaces the rules before it commits a later change, also for a snapshot and on a standby. The hub
//! takes its commits first, then compares the rules, and only then sends events. So the rules of the check are never older
//! than an event, however late the hub runs. Each creation is checked by the same rules, because they may have changed while
//! the request was queued.
//!
//! **Progress.** The check reads only memory, and waits for nothing. It skips the streams of users that have not changed.

use std::sync::Arc;

use ::auth::{Access, Identity, Rules};

/// The client of a watch.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchUser {
    /// While authentication is disabled, only a certificate names a user.
    pub(crate) name: Option<Arc<str>>,
    /// Whether the watch was permitted while authentication was enabled. Otherwise the client may have credentials that it
    /// has not sent, so it gets the chance to resume with them.
    pub(crate) is_authenticated: bool,
    /// Whether the client would take a cancellation for its own, because it ignores the reason. Its whole stream ends
    /// instead. It then creates its watches again, and reports each one that is refused.
    pub(crate) ignores_cancel_reason: bool,
}

impl WatchUser {
    /// Whether the user may read the range of a request.
    pub(crate) fn may_read(&self, rules: &Rules, key: &[u8], range_end: &[u8]) -> bool {
        let identity = self.name.clone().map(|username| Identity { username, revision: rules.revision() });
        rules.check(identity.as_ref(), Access::Read, key, range_end).is_ok()
    }

    /// Whether the new rules may permit less than the old ones.
    pub(super) fn is_affected(&self, old: &Rules, new: &Rules) -> bool {
        // A change of a role replaces the users that hold it.
        let record = |rules: &Rules| rules.user(self.name.as_deref()?).map(std::ptr::from_ref);
        new.enabled() && (!old.enabled() || record(old) != record(new))
    }
}
