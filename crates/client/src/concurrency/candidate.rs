//! A session's key in the queue for a lock or an election.
//!
//! The session with the oldest key is first. Each of the others waits until the key created just before its
//! own is deleted. So each deletion wakes one waiter, and the waiters proceed in the order of their keys' creation.
//!
//! The calls of a session for the same name share one key, as in Go. A call that must exclude the other calls of
//! its session uses a key with a unique name instead. [`Keys`] deletes the keys.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::{ResponseHeader, TxnResponse};
use api::mvccpb::KeyValue;
use bytes::Bytes;

use super::Session;
use super::keys::Keys;
use crate::{Client, Compare, Error, FilterType, Get, Put, Result, SortOrder, SortTarget, Txn};

/// One user of a session's key. When the last user is dropped before [`hold`](Self::hold), the key is deleted, so
/// that it blocks no other session.
#[derive(Debug)]
pub(crate) struct Candidate {
    keys: Keys,
    pub(crate) key: Bytes,
    /// The revision at which the key was created. It distinguishes the key from later ones with the same
    /// name. 0 before the first response.
    pub(crate) revision: i64,
    pub(super) header: ResponseHeader,
    on_drop: OnDrop,
}

#[derive(Debug)]
enum OnDrop {
    Leave,
    Release,
    Nothing,
}

/// The outcome of a request to create a key.
enum Creation {
    Created,
    Found(KeyValue),
    /// The key does not exist, but another key has failed the comparison.
    Refused,
}

/// The prefix of all keys for this name.
pub(super) fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// The key of a session: the name followed by the lease id in hexadecimal, as Go formats it (negative numbers
/// with a sign).
fn key(name: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [name, format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// `name`, a slash and a [`unique_time`], as Go's recipes do.
pub(crate) fn unique_key(name: &[u8]) -> Bytes {
    [name, format!("/{}", unique_time()).as_bytes()].concat().into()
}

/// The current time in nanoseconds. No two calls in a process get the same number.
pub(crate) fn unique_time() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX / 2);
    let later = |last: u64| now.max(last + 1);
    let last = LAST.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(later(last)));
    later(last.unwrap_or_default())
}

impl Candidate {
    /// Waits until the session's key for this name is the oldest, and holds it. A `value` replaces the key's value.
    pub(super) async fn acquire_shared(session: &Session, name: &[u8], value: Option<Bytes>) -> Result<Self> {
        loop {
            let key = key(name, session.lease().get());
            let is_free = Compare::create_revision(key.clone()).equal(0);
            let (candidate, creation) =
                Self::create(session, key, value.clone().unwrap_or_default(), is_free).await?;
            let new_value =
                value.clone().filter(|value| matches!(creation, Creation::Found(kv) if kv.value != value));
            if let Some(held) = candidate.acquire(session, prefix(name), new_value).await? {
                return Ok(held);
            }
        }
    }

    /// Creates a unique key below `name`, waits until no older key with the prefix exists, and holds the key.
    pub(super) async fn acquire_unique(session: &Session, name: &[u8], prefix: Bytes) -> Result<Self> {
        let held = Self::create_unique(session, name).await?.acquire(session, prefix, None).await?;
        Ok(held.expect("no other call can release a unique key"))
    }

    /// Creates and holds a unique key below `name`, unless there is a key already.
    pub(super) async fn try_acquire(session: &Session, name: &[u8]) -> Result<Option<Self>> {
        session.client().core.writes.wait_for_prefix(&prefix(name)).await;
        let is_free = Compare::create_revision(prefix(name)).equal(0).prefix();
        let (mut candidate, creation) =
            Self::create(session, unique_key(name), Bytes::new(), is_free).await?;
        Ok((candidate.owns(&creation) && candidate.hold()).then_some(candidate))
    }

    /// Creates a key that belongs to this call alone: `name`, a slash and the time, as Go's recipes do.
    pub(crate) async fn create_unique(session: &Session, name: &[u8]) -> Result<Self> {
        loop {
            let key = unique_key(name);
            let is_free = Compare::create_revision(key.clone()).equal(0);
            let (candidate, creation) = Self::create(session, key, Bytes::new(), is_free).await?;
            // Otherwise another session created the same key in the same nanosecond.
            if candidate.owns(&creation) {
                return Ok(candidate);
            }
        }
    }

    async fn create(
        session: &Session,
        key: Bytes,
        value: Bytes,
        is_free: Compare,
    ) -> Result<(Self, Creation)> {
        // From here on, no other user deletes the key as unused.
        session.keys.join(&key);
        let keys = session.keys.clone();
        let header = ResponseHeader::default();
        let candidate = Self { keys, key: key.clone(), revision: 0, header, on_drop: OnDrop::Leave };
        session.client().write_in_order(key, Box::pin(candidate.put(value, is_free))).await
    }

    async fn put(mut self, value: Bytes, is_free: Compare) -> Result<(Self, Creation)> {
        let txn = Txn::new()
            .when([is_free])
            .then([Put::new(self.key.clone(), value).lease(self.keys.lease)])
            .otherwise([Get::new(self.key.clone())]);
        let attempts = PutAttempts { candidate: &self, in_flight: AtomicUsize::new(0) };
        // Idempotent: a second attempt finds the key of the first.
        let response = self.keys.client.txn_counting(txn, &attempts.in_flight).await?;
        drop(attempts);
        self.header = response.header.unwrap_or_default();
        let creation = match response.succeeded {
            true => Creation::Created,
            false => first(response).map_or(Creation::Refused, Creation::Found),
        };
        self.revision = match &creation {
            Creation::Found(kv) => kv.create_revision,
            _ => self.header.revision,
        };
        if self.owns(&creation) {
            self.keys.found(&self.key, self.revision);
        }
        Ok((self, creation))
    }

    fn owns(&self, creation: &Creation) -> bool {
        match creation {
            Creation::Created => true,
            Creation::Found(kv) => kv.lease == self.keys.lease.get(),
            Creation::Refused => false,
        }
    }

    /// Waits until no older key with this prefix exists, and holds the key. Returns `None` if another call of the
    /// session has acquired and released the key meanwhile.
    async fn acquire(
        mut self,
        session: &Session,
        prefix: Bytes,
        value: Option<Bytes>,
    ) -> Result<Option<Self>> {
        match self.wait(session, prefix, value).await {
            Ok(true) => Ok(self.hold().then_some(self)),
            Ok(false) if self.keys.is_released(&self.key, self.revision) => Ok(None),
            Ok(false) => Err(Error::LeaseExpired { id: session.lease() }),
            Err(error) => {
                self.leave().await;
                Err(error)
            }
        }
    }

    /// Sets the value and waits for the older keys. Returns whether the key still exists.
    async fn wait(&mut self, session: &Session, prefix: Bytes, value: Option<Bytes>) -> Result<bool> {
        if let Some(value) = value
            && !self.set_value(value).await?
        {
            return Ok(false);
        }
        let has_waited = session.unless_lost(self.oldest(prefix)).await?;
        Ok(!has_waited || self.exists().await?)
    }

    /// Waits until no older key with this prefix exists. Returns whether there was one.
    async fn oldest(&self, prefix: Bytes) -> Result<bool> {
        let mut waited = false;
        loop {
            let older = self
                .keys
                .client
                .get(prefix.clone())
                .prefix()
                .sort(SortTarget::Create, SortOrder::Descend)
                .limit(1)
                .max_create_revision(self.revision - 1);
            let found = older.await?;
            let Some(before) = found.kvs.into_iter().next() else { return Ok(waited) };
            waited = true;
            let revision = found.header.map_or(0, |header| header.revision);
            deleted(&self.keys.client, before.key, revision).await?;
        }
    }

    /// Returns `false` if the key was deleted, even if a new one has the same name.
    async fn exists(&mut self) -> Result<bool> {
        let found = self.keys.client.get(self.key.clone()).await?;
        self.header = found.header.unwrap_or_default();
        Ok(found.kvs.iter().any(|kv| kv.create_revision == self.revision))
    }

    /// Changes the value of the key. Returns `false` if the key was deleted.
    pub(super) async fn set_value(&mut self, value: Bytes) -> Result<bool> {
        let txn = Txn::new()
            .when([Compare::create_revision(self.key.clone()).equal(self.revision)])
            .then([Put::new(self.key.clone(), value).lease(self.keys.lease)]);
        let response = self.keys.client.txn_in_order(self.key.clone(), txn).await?;
        if response.succeeded {
            self.header = response.header.unwrap_or_default();
        }
        Ok(response.succeeded)
    }

    /// Ends the wait, and keeps the key until it is released. Returns `false` if it was released already.
    pub(crate) fn hold(&mut self) -> bool {
        let is_held = self.keys.hold(&self.key, self.revision);
        self.on_drop = OnDrop::Nothing;
        drop(self.keys.leave(&self.key));
        is_held
    }

    /// Makes a drop delete the held key in the background.
    pub(crate) fn release_on_drop(&mut self) {
        self.on_drop = OnDrop::Release;
    }

    /// Deletes the held key. If this fails or the future is dropped, a background task continues.
    pub(crate) async fn release(mut self) -> Result<TxnResponse> {
        self.on_drop = OnDrop::Nothing;
        self.keys.release(&self.key, self.revision).await.unwrap_or(Err(Error::Closed))
    }

    /// Like a drop, but waits for the first attempt to delete the key, unless the lease has ended.
    pub(crate) async fn leave(mut self) {
        self.on_drop = OnDrop::Nothing;
        if let Some(deletion) = self.keys.leave(&self.key).filter(|_| !self.keys.will_expire()) {
            // The caller returns the original error instead.
            drop(deletion.await);
        }
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        match self.on_drop {
            OnDrop::Leave => drop(self.keys.leave(&self.key)),
            OnDrop::Release => drop(self.keys.release(&self.key, self.revision)),
            OnDrop::Nothing => {}
        }
    }
}

/// The attempts to create a key. When this is dropped, it arranges the cleanup of those without a response.
struct PutAttempts<'c> {
    candidate: &'c Candidate,
    in_flight: AtomicUsize,
}

impl Drop for PutAttempts<'_> {
    fn drop(&mut self) {
        if *self.in_flight.get_mut() > 0 {
            self.candidate.keys.expect_late_creation(self.candidate.key.clone());
        }
    }
}

fn first(response: TxnResponse) -> Option<KeyValue> {
    match response.responses.into_iter().next()?.response? {
        Response::ResponseRange(range) => range.kvs.into_iter().next(),
        _ => None,
    }
}

/// Waits until a key that existed at `revision` is deleted. May also return earlier.
pub(crate) async fn deleted(client: &Client, key: Bytes, revision: i64) -> Result<()> {
    client.watch(key).start_revision(revision).filter(FilterType::Noput).first_event().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_contains_the_lease_id_as_formatted_by_go() {
        assert_eq!(key(b"l", 0x694d_a203_842f_e33d), "l/694da203842fe33d");
        assert_eq!(key(b"l", -10), "l/-a");
        assert_eq!(prefix(b"l"), "l/");
    }

    #[test]
    fn unique_keys_end_in_a_growing_time() {
        let keys: Vec<Bytes> = (0..1000).map(|_| unique_key(b"q")).collect();
        assert!(keys.is_sorted_by(|one, next| one < next), "{keys:?}");
        assert!(keys[0].starts_with(b"q/1") && keys[0].len() == "q/".len() + 19, "{:?}", keys[0]);
    }
}
