//! Distributed locks.

use std::sync::Arc;

use api::etcdserverpb::{ResponseHeader, TxnResponse};
use bytes::Bytes;

use super::Session;
use super::candidate::{Candidate, prefix};
use crate::task::AbortOnDrop;
use crate::{Error, Result};

impl Session {
    /// Acquires the lock with this name, waiting until other sessions have released it. If this session holds
    /// the lock, the call returns at once.
    ///
    /// Dropping the future leaves the queue.
    ///
    /// # Errors
    /// Any of [`Error`]; [`Error::LeaseExpired`] if the session ended while waiting.
    pub async fn lock(&self, name: impl Into<Bytes>) -> Result<Lock> {
        let name = name.into();
        let (candidate, _) = Candidate::create(self, &name, Bytes::new()).await?;
        self.acquire(candidate, prefix(&name)).await
    }

    /// Waits until no older key with the prefix exists, and returns the lock that the candidate then holds.
    pub(crate) async fn acquire(&self, mut candidate: Candidate, prefix: Bytes) -> Result<Lock> {
        match candidate.wait(self, prefix).await {
            Ok(false) => {}
            Ok(true) => {
                if candidate.read().await?.is_none() {
                    return Err(Error::LeaseExpired { id: self.lease() });
                }
            }
            Err(error) => {
                candidate.leave().await;
                return Err(error);
            }
        }
        candidate.keep();
        Ok(Lock { candidate, _renewal: self.renewal.clone() })
    }
}

/// A lock that is held. If it is dropped without [`unlock`](Self::unlock), the session holds it until it
/// ends.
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

    /// Releases the lock.
    ///
    /// # Errors
    /// Any of [`Error`]. If the request fails or the future is dropped, a background task retries it until
    /// the lock is released.
    pub async fn unlock(self) -> Result<TxnResponse> {
        self.candidate.delete().await
    }
}
