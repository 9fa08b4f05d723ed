//! Distributed locks.

use std::sync::Arc;

use api::etcdserverpb::{ResponseHeader, TxnResponse};
use bytes::Bytes;

use super::Session;
use super::candidate::{Candidate, prefix};
use crate::Result;
use crate::task::AbortOnDrop;

impl Session {
    /// Acquires the lock with this name, and returns a guard that releases it when dropped. Waits until all that
    /// asked before have released the lock, other tasks of this session included.
    ///
    /// The lock is not reentrant. It excludes [`lock`](Self::lock), etcdctl and Go's mutex with the same name.
    /// As in etcd, names nest: the lock `jobs` also waits for the lock `jobs/nightly`.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future leaves the queue.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error); [`LeaseExpired`](crate::Error::LeaseExpired) if the session ended while
    /// waiting.
    pub async fn lock_guard(&self, name: impl AsRef<[u8]>) -> Result<LockGuard> {
        let name = name.as_ref();
        Ok(self.lock_with_unique_key(name, prefix(name)).await?.into_guard())
    }

    /// Like [`lock_guard`](Self::lock_guard), but returns `None` if anyone holds the lock or waits for it.
    ///
    /// The call first waits for this client's background releases of the lock. So a guard or a call that was just
    /// dropped does not count.
    ///
    /// # Cancel safety
    /// Cancel safe: if the dropped call has acquired the lock, a background task releases it.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error).
    pub async fn try_lock(&self, name: impl AsRef<[u8]>) -> Result<Option<LockGuard>> {
        let held = Candidate::try_acquire(self, name.as_ref()).await?;
        Ok(held.map(|candidate| self.lock_of(candidate).into_guard()))
    }

    /// Acquires the lock with this name for the whole session, as Go's mutex does. Waits until other sessions have
    /// released it.
    ///
    /// Most programs want [`lock_guard`](Self::lock_guard). With this method, all tasks of the session get the lock
    /// together, the first [`unlock`](Lock::unlock) releases it for all, and a drop does not release it.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future leaves the queue. A lock that the session already holds stays held.
    ///
    /// # Errors
    /// As [`lock_guard`](Self::lock_guard).
    pub async fn lock(&self, name: impl Into<Bytes>) -> Result<Lock> {
        let name = name.into();
        Ok(self.lock_of(Candidate::acquire_shared(self, &name, None).await?))
    }

    /// Creates a unique key below `name`, and waits until no older key with the prefix exists.
    pub(crate) async fn lock_with_unique_key(&self, name: &[u8], prefix: Bytes) -> Result<Lock> {
        Ok(self.lock_of(Candidate::acquire_unique(self, name, prefix).await?))
    }

    fn lock_of(&self, candidate: Candidate) -> Lock {
        Lock { candidate, _renewal: self.renewal.clone() }
    }
}

/// A lock that is held. If it is dropped without [`unlock`](Self::unlock), the session holds it until it
/// ends. A [`LockGuard`] releases the lock instead.
#[derive(Debug)]
pub struct Lock {
    candidate: Candidate,
    /// Keeps the lease alive even if the session is dropped. Otherwise the lock would expire unnoticed.
    _renewal: Arc<AbortOnDrop>,
}

impl Lock {
    /// The key that represents the lock.
    #[must_use]
    pub fn key(&self) -> Bytes {
        self.candidate.key.clone()
    }

    /// The revision at which the key was created. Compare it in transactions that run under the lock.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.candidate.revision
    }

    /// The header of the response that granted the lock.
    #[must_use]
    pub fn header(&self) -> ResponseHeader {
        self.candidate.header
    }

    /// Returns a guard that releases this lock when dropped.
    pub fn into_guard(mut self) -> LockGuard {
        self.candidate.release_on_drop();
        LockGuard { lock: self }
    }

    /// Releases the lock.
    ///
    /// # Cancel safety
    /// Cancel safe after the first poll: a background task releases the lock. Dropping the future earlier drops the
    /// `Lock`, which stays held.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error). If the cluster is unavailable, a background task retries until the lock is
    /// released.
    pub async fn unlock(self) -> Result<TxnResponse> {
        self.candidate.release().await
    }
}

/// A lock that is held until this is dropped; created by [`Session::lock_guard`] or [`Session::try_lock`].
///
/// A drop releases the lock in the background, and retries while the cluster is unavailable. If the program exits
/// first, the lock lasts until its lease expires. [`unlock`](Self::unlock) waits for the release.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    lock: Lock,
}

impl LockGuard {
    /// The key that represents the lock.
    #[must_use]
    pub fn key(&self) -> Bytes {
        self.lock.key()
    }

    /// The revision at which the key was created. Compare it in transactions that run under the lock.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.lock.revision()
    }

    /// Releases the lock.
    ///
    /// # Cancel safety
    /// Cancel safe: a background task releases the lock.
    ///
    /// # Errors
    /// As [`Lock::unlock`].
    pub async fn unlock(self) -> Result<()> {
        self.lock.unlock().await.map(drop)
    }
}
