//! Decides when the keys of a session are deleted, and deletes them.
//!
//! An abandoned key would block all later ones for as long as its session lives. The rules:
//!
//! - The calls that wait with a key are its users. The last user deletes the key, unless the session holds it.
//!   Only a release deletes a key that the session holds.
//! - Each deletion compares the create revision, so a delayed deletion cannot hit a later key with the same name.
//! - A new call waits for a pending deletion. Otherwise it would use a key that is about to disappear.
//! - A creation without a response may still be applied. A task watches for that key and deletes it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::LeaseId;
use api::etcdserverpb::TxnResponse;
use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use crate::error::is_transient;
use crate::retry::{Backoff, Repeat};
use crate::writes::ABANDONED_WRITE_TIMEOUT;
use crate::{Client, Compare, Delete, Error, FilterType, Result, Txn};

/// How long a request without a response may still reach a member. Linux retransmits for about 15 minutes.
const REQUEST_LIFETIME: Duration = Duration::from_secs(20 * 60);

/// Receives the outcome of the first attempt to delete a key. Further attempts follow in the background.
pub(super) type Deletion = oneshot::Receiver<Result<TxnResponse>>;

/// Cloning is cheap; clones belong to the same session.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    pub(super) client: Client,
    pub(super) lease: LeaseId,
    states: Arc<Mutex<BTreeMap<Bytes, KeyState>>>,
    /// Why the session was lost; `None` while it is alive.
    lost: watch::Receiver<Option<Error>>,
}

/// A key that has users, or that the session holds. The revisions are the latest create revisions at which the
/// key was found, held and released.
#[derive(Debug, Default)]
struct KeyState {
    users: usize,
    found: Option<i64>,
    held: Option<i64>,
    released: Option<i64>,
}

impl Keys {
    pub(super) fn new(client: Client, lease: LeaseId, lost: watch::Receiver<Option<Error>>) -> Self {
        Self { client, lease, states: Arc::default(), lost }
    }

    fn states(&self) -> MutexGuard<'_, BTreeMap<Bytes, KeyState>> {
        self.states.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state of a key that the caller has joined.
    fn update<T>(&self, key: &Bytes, change: impl FnOnce(&mut KeyState) -> T) -> T {
        change(self.states().entry(key.clone()).or_default())
    }

    /// Whether the lease is no longer renewed, so that the server will delete the keys.
    pub(super) fn will_expire(&self) -> bool {
        self.lost.has_changed().is_err() || self.lost.borrow().is_some()
    }

    /// Registers a user of the key. The caller must [`leave`](Self::leave) it.
    pub(super) fn join(&self, key: &Bytes) {
        self.update(key, |state| state.users += 1);
    }

    /// Records that the key exists with this create revision.
    pub(super) fn found(&self, key: &Bytes, revision: i64) {
        self.update(key, |state| state.found = state.found.max(Some(revision)));
    }

    /// Records that the session holds the key. Returns `false` if another user has released it.
    pub(super) fn hold(&self, key: &Bytes, revision: i64) -> bool {
        self.update(key, |state| {
            state.held = state.held.max(Some(revision));
            state.released < Some(revision)
        })
    }

    pub(super) fn is_released(&self, key: &Bytes, revision: i64) -> bool {
        self.update(key, |state| state.released >= Some(revision))
    }

    /// Deletes a key that the session holds, even if it has users.
    pub(super) fn release(&self, key: &Bytes, revision: i64) -> Deletion {
        let mut states = self.states();
        if let Some(state) = states.get_mut(key) {
            state.released = state.released.max(Some(revision));
            if state.users == 0 && state.held <= state.released {
                states.remove(key);
            }
        }
        self.delete(key.clone(), revision)
    }

    /// Removes a user of the key. The last user deletes the key, unless the session holds it.
    pub(super) fn leave(&self, key: &Bytes) -> Option<Deletion> {
        let mut states = self.states();
        let state = states.get_mut(key)?;
        state.users -= 1;
        if state.users > 0 || (state.held == state.found && state.held > state.released) {
            return None;
        }
        let state = states.remove(key)?;
        let revision = state.found.filter(|_| state.found > state.released)?;
        Some(self.delete(key.clone(), revision))
    }

    /// Starts a deletion. The caller has locked the states, so that each later user finds the deletion pending.
    fn delete(&self, key: Bytes, revision: i64) -> Deletion {
        let keys = self.clone();
        let pending = self.client.core.writes.begin(key.clone());
        let (caller, deletion) = oneshot::channel();
        self.client.core.runtime.spawn(async move {
            if !keys.keep_deleting(&key, revision, Some(caller)).await
                && let Some(state) = keys.states().get_mut(&key)
            {
                // The key remains, so the next call may use it.
                state.released.take_if(|released| *released == revision);
            }
            drop(pending);
        });
        deletion
    }

    /// Retries until the key is deleted, the error is permanent, or the session has ended. Returns whether the
    /// key is deleted.
    async fn keep_deleting(
        &self,
        key: &Bytes,
        revision: i64,
        mut caller: Option<oneshot::Sender<Result<TxnResponse>>>,
    ) -> bool {
        let is_there = Compare::create_revision(key.clone()).equal(revision);
        let txn = Txn::new().when([is_there]).then([Delete::new(key.clone())]);
        let mut backoff = Backoff::new();
        let mut limit = ABANDONED_WRITE_TIMEOUT;
        loop {
            let silence = async {
                if let Some(caller) = &mut caller {
                    caller.closed().await;
                }
                tokio::time::sleep(limit).await;
                limit *= 2;
            };
            let outcome = tokio::select! {
                outcome = self.client.txn_as(Repeat::Harmless, txn.clone()) => outcome,
                () = silence => Err(Error::DeadlineExceeded),
            };
            let is_deleted = outcome.is_ok();
            let may_retry = outcome.as_ref().is_err_and(is_transient) && !self.will_expire();
            if let Some(caller) = caller.take() {
                drop(caller.send(outcome));
            }
            if !may_retry {
                return is_deleted;
            }
            backoff.pause().await;
        }
    }

    /// Deletes the key if a delayed request creates it while it has no user.
    pub(super) fn expect_late_creation(&self, key: Bytes) {
        let keys = self.clone();
        let mut lost = self.lost.clone();
        self.client.core.runtime.spawn(async move {
            let watching = async {
                let mut backoff = Backoff::new();
                while keys.delete_when_unused(&key).await.is_err_and(|error| is_transient(&error)) {
                    backoff.pause().await;
                }
            };
            tokio::select! {
                _ = tokio::time::timeout(REQUEST_LIFETIME, watching) => {}
                _ = lost.wait_for(Option::is_some) => {}
            }
        });
    }

    /// Joins and leaves the key whenever it is written. Returns only an error.
    async fn delete_when_unused(&self, key: &Bytes) -> Result<()> {
        loop {
            let found = self.client.get(key.clone()).await?;
            if let Some(kv) = found.kvs.first().filter(|kv| kv.lease == self.lease.get()) {
                self.join(key);
                self.found(key, kv.create_revision);
                drop(self.leave(key));
            }
            let next = found.header.map_or(0, |header| header.revision) + 1;
            self.client
                .watch(key.clone())
                .start_revision(next)
                .filter(FilterType::Nodelete)
                .first_event()
                .await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ConnectOptions;

    static KEY: Bytes = Bytes::from_static(b"l/7");

    async fn keys(lost: watch::Receiver<Option<Error>>) -> Keys {
        let client = Client::connect(ConnectOptions::new(["127.0.0.1:0"])).await.unwrap();
        Keys::new(client, LeaseId::new(7), lost)
    }

    /// Whether a call that finds the key at this revision and gives up deletes it.
    fn giving_up_deletes(keys: &Keys, revision: i64) -> bool {
        keys.join(&KEY);
        keys.found(&KEY, revision);
        keys.leave(&KEY).is_some()
    }

    #[tokio::test]
    async fn the_last_user_deletes_a_key_that_the_session_does_not_hold() {
        let keys = keys(watch::channel(None).1).await;
        keys.join(&KEY);
        assert!(!giving_up_deletes(&keys, 5), "the key has another user");
        assert!(keys.leave(&KEY).is_some(), "also a user that got no response");

        keys.join(&KEY);
        keys.found(&KEY, 6);
        assert!(keys.hold(&KEY, 6) && keys.leave(&KEY).is_none());
        assert!(!giving_up_deletes(&keys, 6), "the session holds the key");
        assert!(giving_up_deletes(&keys, 7), "the session held an earlier key");
        assert!(keys.states().is_empty());
    }

    #[tokio::test]
    async fn a_released_key_cannot_be_held() {
        let keys = keys(watch::channel(None).1).await;
        keys.join(&KEY);
        keys.found(&KEY, 5);
        drop(keys.release(&KEY, 5));
        assert!(!keys.hold(&KEY, 5));
        assert!(keys.leave(&KEY).is_none() && keys.states().is_empty());
    }

    #[tokio::test]
    async fn keys_expire_when_their_session_is_lost_or_dropped() {
        let (session, lost) = watch::channel(None);
        let alive = keys(lost).await;
        assert!(!alive.will_expire());
        session.send_replace(Some(Error::Closed));
        assert!(alive.will_expire());

        let (session, lost) = watch::channel(None);
        drop(session);
        assert!(keys(lost).await.will_expire());
    }
}
