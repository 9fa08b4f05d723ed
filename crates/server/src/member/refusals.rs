//! Counts and logs failed logins, denied requests, failed changes, and writes that a quota refuses.
//!
//! A client can cause any number of them, so each kind has a limited number of log lines. The next line tells how
//! many were left out.

use std::time::Duration;

use parking_lot::Mutex;
use state::{OverQuota, Resource};

use super::access_sampler::ClientName;
use crate::clock::Clock;
use crate::counter::Counter;

/// Each kind of refusal has at most this many log lines in a [`WINDOW`].
const LINES_MAX: u32 = 10;
const WINDOW: Duration = Duration::from_secs(60);
/// The number of characters of a user's name that are logged. A client may send any name.
const NAME_CHARS_MAX: usize = 128;

/// The refusals of a member since its start.
#[derive(Debug)]
pub(crate) struct Refusals {
    clock: Clock,
    pub(crate) logins: RefusalKind,
    /// Expired tokens are common, and must not hide the missing permissions of a user.
    credentials: RefusalKind,
    permissions: RefusalKind,
    /// Changes that fail for any other reason.
    changes: RefusalKind,
    /// By the quota of a member, or for lack of disk space.
    pub(crate) store: RefusalKind,
    /// By the limits of the quota of a prefix.
    pub(crate) bytes: RefusalKind,
    pub(crate) keys: RefusalKind,
    pub(crate) history: RefusalKind,
}

/// The refusals of one kind.
#[derive(Debug, Default)]
pub(crate) struct RefusalKind {
    pub(crate) count: Counter,
    window: Mutex<LogWindow>,
}

#[derive(Debug, Default)]
struct LogWindow {
    end: Duration,
    lines: u32,
    /// The refusals since the last line.
    unlogged: u64,
}

impl RefusalKind {
    /// Counts a refusal. If it is to be logged, returns how many before it were not.
    fn add(&self, now: Duration) -> Option<u64> {
        self.count.add(1);
        let mut window = self.window.lock();
        if now >= window.end {
            window.end = now + WINDOW;
            window.lines = 0;
        }
        if window.lines == LINES_MAX {
            window.unlogged += 1;
            return None;
        }
        window.lines += 1;
        Some(std::mem::take(&mut window.unlogged))
    }
}

impl Refusals {
    pub(crate) fn new(clock: Clock) -> Self {
        let [logins, credentials, permissions, changes, store, bytes, keys, history] =
            std::array::from_fn(|_| RefusalKind::default());
        Self { clock, logins, credentials, permissions, changes, store, bytes, keys, history }
    }

    /// Reports a wrong password, or a user that does not exist or has no password.
    pub(crate) fn failed_login(&self, user: &str, address: Option<std::net::IpAddr>) {
        if let Some(unlogged) = self.logins.add(self.clock.now()) {
            let user: String = user.chars().take(NAME_CHARS_MAX).collect();
            let address = address.map(tracing::field::display);
            tracing::warn!(user = %user.escape_debug(), address, unlogged, "login failed");
        }
    }

    /// Reports a request without valid credentials or without permission. `details` are its client and its summary.
    pub(crate) fn denied(&self, method: &str, error: &str, details: impl FnOnce() -> (ClientName, String)) {
        let has_user = error == api::status::PERMISSION_DENIED.text();
        let kind = if has_user { &self.permissions } else { &self.credentials };
        self.log_request(kind, "request denied", (method, error), details);
    }

    /// Reports a change that has failed, such as a put with an ended lease.
    pub(crate) fn failed(&self, method: &str, error: &str, details: impl FnOnce() -> (ClientName, String)) {
        self.log_request(&self.changes, "request failed", (method, error), details);
    }

    fn log_request(
        &self,
        kind: &RefusalKind,
        message: &str,
        (method, error): (&str, &str),
        details: impl FnOnce() -> (ClientName, String),
    ) {
        if let Some(unlogged) = kind.add(self.clock.now()) {
            let (client, request) = details();
            let user = client.user().escape_debug();
            let address = client.address.map(tracing::field::display);
            // An error may repeat an argument of any length.
            let error: String = error.chars().take(4 * NAME_CHARS_MAX).collect();
            tracing::warn!(%user, address, method, request, error, unlogged, "{message}");
        }
    }

    /// Reports a write that was refused with etcd's `database space exceeded`.
    pub(crate) fn no_space(&self, client: impl FnOnce() -> ClientName) {
        if let Some(unlogged) = self.store.add(self.clock.now()) {
            let client = client();
            let user = client.user().escape_debug();
            let address = client.address.map(tracing::field::display);
            tracing::warn!(%user, address, unlogged, "write refused because the store is full");
        }
    }

    /// Reports a write that the quota of a prefix has refused.
    pub(crate) fn over_quota(&self, excess: &OverQuota, client: impl FnOnce() -> ClientName) {
        let (kind, resource) = match excess.resource {
            Resource::Keys => (&self.keys, "keys"),
            Resource::History => (&self.history, "history"),
            _ => (&self.bytes, "bytes"),
        };
        if let Some(unlogged) = kind.add(self.clock.now()) {
            let client = client();
            let user = client.user().escape_debug();
            let address = client.address.map(tracing::field::display);
            let prefix = excess.prefix.escape_ascii();
            let limit = excess.limit;
            tracing::warn!(%prefix, resource, limit, %user, address, unlogged, "write refused by the quota of a prefix");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_counted_and_only_its_start_is_logged() {
        let kind = RefusalKind::default();
        let logged: Vec<u64> = (0..1000).filter_map(|at| kind.add(Duration::from_millis(at))).collect();
        assert_eq!(logged, [0; LINES_MAX as usize]);
        assert_eq!([kind.add(WINDOW), kind.add(WINDOW)], [Some(990), Some(0)]);
        assert_eq!(kind.count.get(), 1002);
    }
}
