//! Keeps an address registered.
//!
//! The key of an address has a lease. If the lease is lost, because the cluster could not be reached for too
//! long or because an operator revoked it, the address is registered again with a new one.

use std::future::IntoFuture;

use bytes::Bytes;
use serde_json::Value;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::record::encode;
use super::{Endpoint, Service};
use crate::kv::Call;
use crate::retry::{Backoff, Repeat};
use crate::{Client, Compare, Error, LeaseId, Put, Result, Session, Txn};

/// How long an address stays registered after its server has died, in seconds.
const TTL: i64 = 10;

/// A registration that is being configured; created by [`Service::register`].
#[derive(Clone, Debug)]
#[must_use]
pub struct Register<'s> {
    service: &'s Service,
    endpoint: Endpoint,
    ttl: i64,
}

impl<'s> Register<'s> {
    pub(super) fn new(service: &'s Service, address: String) -> Self {
        Self { service, endpoint: Endpoint { address, metadata: Value::Null }, ttl: TTL }
    }

    /// Adds information for clients, such as the zone or the version of the server.
    pub fn metadata(mut self, metadata: impl Into<Value>) -> Self {
        self.endpoint.metadata = metadata.into();
        self
    }

    /// How many seconds the address stays registered after its server has died (default: 10).
    pub fn ttl(mut self, seconds: i64) -> Self {
        self.ttl = seconds;
        self
    }
}

impl<'s> IntoFuture for Register<'s> {
    type Output = Result<Registration>;
    type IntoFuture = Call<'s, Registration>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let record = RegisteredKey {
                client: self.service.client.clone(),
                key: (self.service.prefix() + &self.endpoint.address).into(),
                value: encode(&self.endpoint).into(),
                ttl: self.ttl,
            };
            let session = record.write().await?;
            let (problem, state) = watch::channel(None);
            let (stop, stopped) = oneshot::channel();
            let task = self.service.client.core.runtime.spawn(record.keep(session, problem, stopped));
            Ok(Registration { stop, state, task })
        })
    }
}

/// An address that stays registered until this is closed or dropped.
#[derive(Debug)]
pub struct Registration {
    /// Ends the task when it is used or dropped.
    stop: oneshot::Sender<()>,
    state: watch::Receiver<Option<Error>>,
    task: JoinHandle<Result<()>>,
}

impl Registration {
    /// Why the address is not registered at the moment; `None` if it is. It is registered again as soon as
    /// the cluster allows it.
    #[must_use]
    pub fn problem(&self) -> Option<Error> {
        self.state.borrow().clone()
    }

    /// Removes the address, so that clients stop using it at once. After dropping the registration, this
    /// happens in the background if the program goes on.
    ///
    /// # Cancel safety
    /// Cancel safe: a background task removes the address.
    ///
    /// # Errors
    /// Any of [`Error`]. In any case the address is no longer kept, and is removed when its time to live
    /// ends.
    pub async fn close(self) -> Result<()> {
        drop(self.stop);
        self.task.await.map_err(|_| Error::Closed)?
    }
}

/// Revokes the lease of a write that is dropped, which removes the key.
struct RevokeOnDrop<'c> {
    client: &'c Client,
    lease: Option<LeaseId>,
}

impl Drop for RevokeOnDrop<'_> {
    fn drop(&mut self) {
        let Some(lease) = self.lease else { return };
        let client = self.client.clone();
        // If this fails, the lease expires.
        self.client.core.runtime.spawn(async move { client.lease_revoke(lease).await });
    }
}

/// The key of an address.
struct RegisteredKey {
    client: Client,
    key: Bytes,
    value: Bytes,
    ttl: i64,
}

impl RegisteredKey {
    /// Writes the key with a new lease.
    async fn write(&self) -> Result<Session> {
        let session = self.client.session(self.ttl).await?;
        let mut unfinished = RevokeOnDrop { client: &self.client, lease: Some(session.lease()) };
        let written = self.put(session.lease()).await;
        let outcome = match written {
            Ok(()) => Ok(session),
            Err(error) => {
                // The write may still take effect, and would then attach the key to a lease that is not renewed.
                // Once the lease is revoked, the write fails.
                drop(session.close().await);
                Err(error)
            }
        };
        unfinished.lease = None;
        outcome
    }

    /// Writes the key. Each request fails if the key is newer than the last response, so that a delayed request
    /// cannot take the key from a later registration.
    async fn put(&self, lease: LeaseId) -> Result<()> {
        let mut seen = 0;
        loop {
            let unchanged = Compare::mod_revision(self.key.clone()).less(seen + 1);
            let put = Put::new(self.key.clone(), self.value.clone()).lease(lease);
            let response =
                self.client.txn_as(Repeat::Harmless, Txn::new().when([unchanged]).then([put])).await?;
            if response.succeeded {
                return Ok(());
            }
            seen = response.header.map_or(0, |header| header.revision);
        }
    }

    /// Keeps the key until `stopped` ends.
    async fn keep(
        self,
        mut session: Session,
        problem: watch::Sender<Option<Error>>,
        mut stopped: oneshot::Receiver<()>,
    ) -> Result<()> {
        loop {
            tokio::select! {
                _ = &mut stopped => return session.close().await.map(drop),
                why = session.lost() => problem.send_replace(Some(why)),
            };
            session = tokio::select! {
                _ = &mut stopped => return Ok(()),
                session = self.write_again(&problem) => session,
            };
            problem.send_replace(None);
        }
    }

    async fn write_again(&self, problem: &watch::Sender<Option<Error>>) -> Session {
        let mut backoff = Backoff::new();
        loop {
            match self.write().await {
                Ok(session) => return session,
                Err(error) => problem.send_replace(Some(error)),
            };
            backoff.pause().await;
        }
    }
}
