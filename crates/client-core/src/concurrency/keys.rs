//! The keys of a session's locks and elections, with the number of their users.
//!
//! All calls of a session for the same name share one key, and the last one to give up deletes it. Without a
//! leader the deletion can take a while. A new call for the same name must wait until it is done: otherwise
//! it would use a key that is about to disappear, and hold nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;

use crate::Error;

/// Cloning is cheap; clones belong to the same session.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    /// The number of calls and handles that use each key; 0 while the key is being deleted.
    users: Arc<watch::Sender<BTreeMap<Bytes, usize>>>,
    /// Why the session was lost; `None` while it is alive.
    lost: watch::Receiver<Option<Error>>,
}

impl Keys {
    pub(super) fn new(lost: watch::Receiver<Option<Error>>) -> Self {
        Self { users: Arc::default(), lost }
    }

    /// Whether the lease is no longer renewed, so that the server will delete the keys.
    pub(super) fn will_expire(&self) -> bool {
        self.lost.has_changed().is_err() || self.lost.borrow().is_some()
    }

    /// Registers a user of the key, after waiting for a running deletion. The caller must
    /// [`leave`](Self::leave) it.
    pub(super) async fn join(&self, key: &Bytes) {
        let mut changes = self.users.subscribe();
        while !self.users.send_if_modified(|users| has_joined(users, key)) {
            // Cannot fail: the sender is in `self`.
            changes.changed().await.unwrap_or(());
        }
    }

    /// Whether another call or handle uses the key, too.
    pub(super) fn is_shared(&self, key: &Bytes) -> bool {
        self.users.borrow().get(key).is_some_and(|&users| users > 1)
    }

    /// Removes a user of the key. For the last user this returns a guard; the caller must delete the key and
    /// then drop the guard.
    pub(super) fn leave(&self, key: &Bytes) -> Option<Leaving> {
        let mut is_last = false;
        self.users.send_if_modified(|users| {
            if let Some(count) = users.get_mut(key) {
                *count = count.saturating_sub(1);
                is_last = *count == 0;
            }
            false
        });
        is_last.then(|| Leaving { keys: self.clone(), key: key.clone() })
    }
}

/// Adds a user, unless the key is being deleted.
fn has_joined(users: &mut BTreeMap<Bytes, usize>, key: &Bytes) -> bool {
    match users.get_mut(key) {
        Some(0) => return false,
        Some(count) => *count += 1,
        None => {
            users.insert(key.clone(), 1);
        }
    }
    true
}

/// Marks a key as being deleted. After it is dropped, the key may be created again.
#[derive(Debug)]
pub(super) struct Leaving {
    pub(super) keys: Keys,
    pub(super) key: Bytes,
}

impl Drop for Leaving {
    fn drop(&mut self) {
        self.keys.users.send_modify(|users| {
            users.remove(&self.key);
        });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn the_last_user_deletes_a_key_and_the_next_one_waits_for_it() {
        let (_session, lost) = watch::channel(None);
        let (keys, key) = (Keys::new(lost), Bytes::from("l/7"));
        keys.join(&key).await;
        keys.join(&key).await;
        assert!(keys.is_shared(&key));
        assert!(keys.leave(&key).is_none(), "the key has another user");
        let leaving = keys.leave(&key).expect("the key has no other user");

        let mut next = pin!(keys.join(&key));
        tokio::select! {
            biased;
            () = &mut next => panic!("the key is still being deleted"),
            () = std::future::ready(()) => {}
        }
        drop(leaving);
        next.await;
        assert!(!keys.is_shared(&key));
    }

    #[test]
    fn keys_expire_when_their_session_is_lost_or_dropped() {
        let (session, lost) = watch::channel(None);
        let keys = Keys::new(lost);
        assert!(!keys.will_expire());
        session.send_replace(Some(Error::Closed));
        assert!(keys.will_expire());

        let (session, lost) = watch::channel(None);
        drop(session);
        assert!(Keys::new(lost).will_expire());
    }
}
