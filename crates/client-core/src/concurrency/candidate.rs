//! A session's key in the queue for a lock or an election.
//!
//! The session with the oldest key is first. Each of the others waits until the key created just before its
//! own is deleted. So each deletion wakes one waiter, and the order is that of creation.
//!
//! An abandoned key would block all later ones for as long as its session lives. It is therefore always
//! deleted: also if the client does not know whether its creation succeeded, and if the cluster has no leader
//! at the time.
//!
//! The recipes that let a session take part more than once, such as the read-write lock, use keys with a
//! unique name instead of the session's.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use api::LeaseId;
use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::{ResponseHeader, TxnResponse};
use api::mvccpb::KeyValue;
use bytes::Bytes;

use super::Session;
use super::keys::{Keys, Leaving};
use crate::retry::{Backoff, Repeat};
use crate::{Client, Code, Compare, Delete, Error, FilterType, Get, Put, Result, SortOrder, SortTarget, Txn};

/// The key of a session. When it is dropped before [`keep`](Self::keep), the key is deleted, so that it
/// blocks no other session.
#[derive(Debug)]
pub(crate) struct Candidate {
    client: Client,
    keys: Keys,
    pub(crate) key: Bytes,
    /// The revision at which the key was created. It distinguishes the key from later ones with the same
    /// name. 0 before the first response.
    pub(crate) revision: i64,
    pub(super) header: ResponseHeader,
    kept: bool,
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

/// `name`, a slash and the current time in nanoseconds, as Go's recipes do. No two calls in a process get the
/// same key.
pub(crate) fn unique_key(name: &[u8]) -> Bytes {
    static LAST: AtomicU64 = AtomicU64::new(0);
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX / 2);
    let later = |last: u64| now.max(last + 1);
    let last = LAST.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(later(last)));
    [name, format!("/{}", later(last.unwrap_or_default())).as_bytes()].concat().into()
}

impl Candidate {
    /// Creates the session's key. If it exists, returns its current value, too.
    pub(super) async fn create(
        session: &Session,
        name: &[u8],
        value: Bytes,
    ) -> Result<(Self, Option<KeyValue>)> {
        Self::create_key(session, key(name, session.lease().get()), value).await
    }

    /// Creates a key that belongs to this call alone: `name`, a slash and the time, as Go's recipes do.
    pub(crate) async fn create_unique(session: &Session, name: &[u8]) -> Result<Self> {
        loop {
            let (candidate, found) = Self::create_key(session, unique_key(name), Bytes::new()).await?;
            // The key may be from the first attempt of a repeated request.
            if found.is_none_or(|kv| kv.lease == session.lease().get()) {
                return Ok(candidate);
            }
            // Another session created the same key in the same nanosecond.
            candidate.forget();
        }
    }

    async fn create_key(session: &Session, key: Bytes, value: Bytes) -> Result<(Self, Option<KeyValue>)> {
        session.keys.join(&key).await;
        let candidate = Self {
            client: session.client().clone(),
            keys: session.keys.clone(),
            key,
            revision: 0,
            header: ResponseHeader::default(),
            kept: false,
        };
        // Runs as a task, which also ends if the caller is dropped. Deleting the key before its creation has
        // been answered could leave it behind.
        let created = tokio::spawn(candidate.put(session.lease(), value));
        created.await.map_err(|_| Error::Closed)?
    }

    async fn put(mut self, lease: LeaseId, value: Bytes) -> Result<(Self, Option<KeyValue>)> {
        let txn = Txn::new()
            .when([Compare::create_revision(self.key.clone()).equal(0)])
            .then([Put::new(self.key.clone(), value).lease(lease)])
            .otherwise([Get::new(self.key.clone())]);
        // Idempotent: a second attempt finds the key of the first.
        let response = self.client.txn_as(Repeat::Harmless, txn).await?;
        self.header = response.header.unwrap_or_default();
        let found = if response.succeeded { None } else { first(response) };
        self.revision = found.as_ref().map_or(self.header.revision, |kv| kv.create_revision);
        Ok((self, found))
    }

    /// Waits until no older key with this prefix exists. Returns whether there was one. Fails if the session
    /// ends first.
    pub(super) async fn wait(&self, session: &Session, prefix: Bytes) -> Result<bool> {
        session.unless_lost(self.oldest(prefix)).await
    }

    async fn oldest(&self, prefix: Bytes) -> Result<bool> {
        let mut waited = false;
        loop {
            let older = self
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
            deleted(&self.client, before.key, revision).await?;
        }
    }

    /// Reads the key; `None` if it was deleted, even if a new one has the same name.
    pub(super) async fn read(&mut self) -> Result<Option<KeyValue>> {
        let found = self.client.get(self.key.clone()).await?;
        self.header = found.header.unwrap_or_default();
        Ok(found.kvs.into_iter().find(|kv| kv.create_revision == self.revision))
    }

    /// Changes the value of the key. Returns `false` if the key was deleted.
    pub(super) async fn set_value(&mut self, session: &Session, value: Bytes) -> Result<bool> {
        let txn = Txn::new()
            .when([Compare::create_revision(self.key.clone()).equal(self.revision)])
            .then([Put::new(self.key.clone(), value).lease(session.lease())]);
        let response = self.client.txn(txn).await?;
        if response.succeeded {
            self.header = response.header.unwrap_or_default();
        }
        Ok(response.succeeded)
    }

    /// Does not delete the key when this is dropped.
    pub(crate) fn keep(&mut self) {
        self.kept = true;
    }

    /// Undoes [`keep`](Self::keep).
    pub(crate) fn discard(&mut self) {
        self.kept = false;
    }

    /// Drops this without deleting the key, which belongs to another session.
    fn forget(mut self) {
        self.kept = true;
        drop(self.keys.leave(&self.key));
    }

    /// Deletes the key. If this fails or the future is dropped, a background task continues.
    pub(crate) async fn delete(mut self) -> Result<TxnResponse> {
        self.kept = false;
        let response = remove(&self.client, self.key.clone(), self.revision).await?;
        self.kept = true;
        drop(self.keys.leave(&self.key));
        Ok(response)
    }

    /// Leaves the queue. The key stays if another call or handle of the session uses it. If the lease has
    /// ended, it deletes the key itself.
    pub(crate) async fn leave(self) {
        if !self.keys.is_shared(&self.key) && !self.keys.will_expire() {
            // The caller returns the original error instead.
            drop(self.delete().await);
        }
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        if self.kept {
            return;
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let Some(leaving) = self.keys.leave(&self.key) else { return };
        runtime.spawn(clear(self.client.clone(), leaving, self.revision));
    }
}

/// Deletes a key that the session no longer uses. Retries until this succeeds, fails permanently, or the
/// session has ended, whose lease then deletes the key.
async fn clear(client: Client, leaving: Leaving, revision: i64) {
    let mut backoff = Backoff::new();
    while let Err(error) = remove(&client, leaving.key.clone(), revision).await {
        if !is_transient(&error) || leaving.keys.will_expire() {
            return;
        }
        backoff.pause().await;
    }
}

/// Whether the same request may succeed later.
pub(crate) fn is_transient(error: &Error) -> bool {
    match error {
        Error::Rpc { code, .. } => matches!(code, Code::Unavailable | Code::Internal | Code::Unknown),
        other => matches!(other, Error::Unreachable { .. } | Error::DeadlineExceeded),
    }
}

fn first(response: TxnResponse) -> Option<KeyValue> {
    match response.responses.into_iter().next()?.response? {
        Response::ResponseRange(range) => range.kvs.into_iter().next(),
        _ => None,
    }
}

/// Deletes a key if it was created at this revision; if `revision` is 0, whatever its revision.
async fn remove(client: &Client, key: Bytes, revision: i64) -> Result<TxnResponse> {
    let created = Compare::create_revision(key.clone());
    let is_there = if revision == 0 { created.greater(0) } else { created.equal(revision) };
    // A later key with the same name has another revision.
    client.txn_as(Repeat::Harmless, Txn::new().when([is_there]).then([Delete::new(key)])).await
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
