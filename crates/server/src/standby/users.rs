//! Copies the users and roles of the source, and knows when the copy is too old.
//!
//! The standby forwards requests as root, so only its copy keeps a deleted user out of the source. The leader makes
//! the copy. But each member asks the source for changes by itself, and so needs no working leader to refuse requests.

use std::time::Duration;

use api::etcdserverpb::AuthenticateRequest;
use api::internal::standby_command::Step;
use api::{Method, status};
use changes::{Source, UsersVersion};
use diagnosis::Scrape;
use prost::Message as _;
use tokio::time::Instant;

use super::link::SourceMember;
use super::{Standby, snapshot_file, within};
use crate::grpc::{Failure, blocking};

/// The users are compared once in this many ticks, because `AuthStatus` is an entry in etcd's log.
pub(super) const USERS_TICKS: u32 = 5;
/// A copy may take this many ticks, plus the time to download the data at this rate.
const GRACE_TICKS: u32 = 60;
const GRACE_BYTES_PER_SECOND: u64 = 10 << 20;

/// A difference between the users of this member and the source's users.
#[derive(Clone, Copy, Debug)]
pub(super) struct OldUsers {
    since: Instant,
    own: UsersVersion,
    wanted: UsersVersion,
}

impl OldUsers {
    /// Whether a member with these users still lacks the change. Later changes have their own time, so a source whose
    /// users change all the time causes no refusal.
    fn lasts(&self, own: UsersVersion) -> bool {
        own == self.own || own.revision < self.wanted.revision
    }

    /// Without authentication, old users grant no right.
    const fn matters(&self) -> bool {
        self.wanted.enabled
    }
}

impl Standby {
    fn own_users(&self) -> UsersVersion {
        let rules = self.member.users.rules();
        UsersVersion { revision: rules.revision(), enabled: rules.enabled() }
    }

    /// The users of the source, for a comparison with `own`; `None` for an etcd 3.4 whose metrics do not tell.
    async fn users_at(
        &self,
        member: &SourceMember,
        own: UsersVersion,
    ) -> Result<Option<UsersVersion>, Failure> {
        if let Some(users) = member.source.users().await? {
            return Ok(Some(users));
        }
        // The metric is no linearizable read, but the member has all earlier changes once it has served one.
        member.source.revision().await?;
        let metrics = self.link.dialer.metrics(&member.url).await;
        let Some(revision) = metrics.ok().as_deref().and_then(auth_revision) else { return Ok(None) };
        // `auth disable` raises the revision, but `auth enable` does not.
        let enabled = own.enabled || self.asks_for_logins(&member.source).await?;
        Ok(Some(UsersVersion { revision, enabled }))
    }

    /// Whether a source has authentication, by its refusal of a login without a name. It logs that refusal only if it has.
    async fn asks_for_logins(&self, source: &Source) -> Result<bool, Failure> {
        let request = AuthenticateRequest::default().encode_to_vec().into();
        let login = source.client().call_encoded(Method::Authenticate.path(), request);
        match within(self.request_timeout, login).await {
            Err(failure) if failure.text == status::AUTH_NOT_ENABLED.text() => Ok(false),
            Err(failure) if failure.text != status::AUTH_FAILED.text() => Err(failure),
            _ => Ok(true),
        }
    }

    /// Notes when the users of the source begin to differ.
    pub(super) async fn watch_users(&self, generation: u64) {
        loop {
            let member = self.link.member(generation).await;
            // Before the call, so that a late response is not compared with a newer copy.
            let own = self.own_users();
            if let Ok(Some(wanted)) = self.users_at(&member, own).await {
                let earlier = self.old_rights().filter(|_| wanted.enabled);
                let old = earlier.unwrap_or(OldUsers { since: Instant::now(), own, wanted });
                self.old_users.send_replace((own != wanted).then_some(old));
            }
            tokio::time::sleep(USERS_TICKS * self.tick).await;
            if let Some(old) = self.old_rights().filter(|_| self.record().stopped.is_empty()) {
                let age = old.since.elapsed();
                let limit = self.grace();
                tracing::warn!(
                    ?age,
                    ?limit,
                    "the standby has old users; past the limit it forwards no request"
                );
            }
        }
    }

    /// Waits until this member has seen a change of the users that it lacks.
    pub(super) async fn lacks_users(&self) {
        let mut old_users = self.old_users.subscribe();
        drop(old_users.wait_for(|old| old.is_some_and(|old| old.lasts(self.own_users()))).await);
    }

    fn old_rights(&self) -> Option<OldUsers> {
        let old = *self.old_users.borrow();
        old.filter(|old| old.matters() && old.lasts(self.own_users()))
    }

    fn grace(&self) -> Duration {
        GRACE_TICKS * self.tick
            + Duration::from_secs(self.member.reader.live_bytes() / GRACE_BYTES_PER_SECOND)
    }

    /// Announces the refusal of [`check_rights`](Self::check_rights).
    pub(super) fn users_warning(&self) -> Option<String> {
        let left = self.grace().checked_sub(self.old_rights()?.since.elapsed())?.as_secs();
        Some(format!(
            "the users of the source have changed; unless they arrive within {left} s, the standby refuses requests"
        ))
    }

    /// Fails if this member has known for too long that its users or roles are old.
    pub(super) fn check_rights(&self) -> Result<(), Failure> {
        match self.old_rights().map(|old| old.since.elapsed()).filter(|age| *age > self.grace()) {
            None => Ok(()),
            Some(age) => Err(Failure::unavailable(format!(
                "etcd-rs: the standby has old users: it has not copied a change at its source for {} s; the log of its \
                 leader has the cause",
                age.as_secs()
            ))),
        }
    }

    /// Whether the users and roles are the same as at the source; `None` for etcd 3.4, whose API does not tell. A
    /// promotion relies on this, because writes must not wait for a page of metrics.
    pub(super) async fn has_users_of(&self, source: &Source) -> Result<Option<bool>, Failure> {
        Ok(source.users().await?.map(|found| found == self.own_users()))
    }

    /// Like [`has_users_of`](Self::has_users_of), but also reads the metrics of an etcd 3.4.
    pub(super) async fn has_users_at(&self, member: &SourceMember) -> Result<Option<bool>, Failure> {
        let own = self.own_users();
        Ok(self.users_at(member, own).await?.map(|found| found == own))
    }

    /// Replaces the users and roles. Only a snapshot has the hashes of the passwords.
    pub(super) async fn copy_users(&self, member: &SourceMember) -> Result<(), Failure> {
        let source = &member.source;
        let host = self.member.host;
        let snapshot = snapshot_file::download_without_keys(source, host, &self.member.data_dir).await?;
        let users = blocking(host, move || datadir::standby::users(snapshot)).await?;
        let users = users.map_err(|error| Failure::unknown(error.to_string()))?;
        // The users of a restored source must not replace the users of a standby that is about to stop or to save
        // its state.
        if self.life_of(source, member.generation).await?.1 != Some(true) {
            let own = self.member.reader.revision();
            let revision = source.revision().await?;
            if revision < own || within(self.request_timeout, self.reach(revision)).await.is_err() {
                return Err(Failure::unavailable(
                    "etcd-rs: the standby copies the users only when it has caught up",
                ));
            }
        }
        self.propose(member.generation, Step::Users(users)).await?;
        Ok(())
    }
}

/// The auth revision in the metrics of a member, which etcd has from 3.4.8 on. A proxy's own page has no member.
fn auth_revision(metrics: &str) -> Option<u64> {
    let scrape = Scrape::parse(metrics);
    scrape.member_id()?;
    let revision = scrape.value("etcd_debugging_auth_revision")?.ok()?;
    format!("{revision:.0}").parse().ok().filter(|revision| *revision > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_auth_revision_is_read_from_the_metrics_of_a_member() {
        let member = "etcd_server_id{server_id=\"ab\"} 1\n";
        let page = |value: &str| auth_revision(&format!("etcd_debugging_auth_revision {value}\n{member}"));
        assert_eq!(["3", "1.234567e+06", "0", "NaN"].map(page), [Some(3), Some(1_234_567), None, None]);
        assert_eq!([member, "etcd_debugging_auth_revision 3"].map(auth_revision), [None, None]);
    }

    #[test]
    fn users_are_old_until_the_first_missed_change_arrives() {
        let users = |revision| UsersVersion { revision, enabled: true };
        let old = |own, wanted| OldUsers { since: Instant::now(), own, wanted };
        assert_eq!(
            [3, 4, 5, 6].map(|own| old(users(3), users(5)).lasts(users(own))),
            [true, true, false, false]
        );
        assert_eq!([5, 3].map(|own| old(users(5), users(3)).lasts(users(own))), [true, false]);
        let disabled = UsersVersion { enabled: false, ..users(3) };
        assert!(old(disabled, users(3)).lasts(disabled) && old(disabled, users(3)).matters());
        assert!(!old(users(2), disabled).matters());
    }
}
