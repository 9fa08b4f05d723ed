//! A session: a lease that is kept alive for locks and elections.

use std::sync::Arc;

use api::LeaseId;
use api::etcdserverpb::LeaseRevokeResponse;
use tokio::sync::watch;

use super::keys::Keys;
use crate::task::AbortOnDrop;
use crate::{Client, Error, Result};

impl Client {
    /// Starts a session: grants a lease with this time to live in seconds, and keeps it alive until the
    /// session is dropped.
    ///
    /// # Cancel safety
    /// Cancel safe: a lease that was granted expires unused.
    ///
    /// # Errors
    /// As [`lease_grant`](Self::lease_grant).
    pub async fn session(&self, ttl: i64) -> Result<Session> {
        let granted = self.lease_grant(ttl).await?;
        Ok(self.session_of(LeaseId::new(granted.id)))
    }

    /// Starts a session with an existing lease.
    #[must_use]
    pub fn session_of(&self, lease: LeaseId) -> Session {
        let mut keeper = self.lease_keep_alive(lease);
        let (end, lost) = watch::channel(None);
        let keeping = self.core.runtime.spawn(async move {
            while let Some(renewed) = keeper.next().await {
                if let Err(error) = renewed {
                    end.send_replace(Some(error));
                    return;
                }
            }
        });
        let keys = Keys::new(self.clone(), lease, lost.clone());
        let renewal = Arc::new(AbortOnDrop::new(&keeping));
        Session { client: self.clone(), lease, keys, lost, renewal }
    }
}

/// A lease that is kept alive, for distributed locks and elections.
///
/// ```no_run
/// # async fn example(client: etcd_rs_client::Client) -> etcd_rs_client::Result<()> {
/// use etcd_rs_client::{Compare, Put, Txn};
///
/// let session = client.session(10).await?;
/// // An early return or a cancellation drops these two, which ends the leadership and releases the lock.
/// let leadership = session.campaign("scheduler", "host1").await?.resign_on_drop();
/// let guard = session.lock_guard("jobs/nightly").await?;
///
/// let held = Compare::create_revision(guard.key()).equal(guard.revision());
/// client.txn(Txn::new().when([held]).then([Put::new("report", "done")])).await?;
///
/// guard.unlock().await?;
/// leadership.resign().await?;
/// session.close().await?;
/// # Ok(()) }
/// ```
///
/// When the lease expires, the session loses its locks and leaderships, and [`lost`](Self::lost) returns. A lease
/// alone cannot prevent two clients from believing that they hold the same lock: one may be paused until after
/// its lease has expired. So each write under a lock should compare the key of the lock, as above.
///
/// When the session and all its locks and guards are dropped, the lease is no longer renewed and expires after its
/// time to live. To share a session between tasks, put it into an [`Arc`].
#[derive(Debug)]
pub struct Session {
    client: Client,
    lease: LeaseId,
    pub(super) keys: Keys,
    lost: watch::Receiver<Option<Error>>,
    /// The task that keeps the lease alive.
    pub(super) renewal: Arc<AbortOnDrop>,
}

impl Session {
    /// The lease of the session.
    #[must_use]
    pub fn lease(&self) -> LeaseId {
        self.lease
    }

    /// The client of the session.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Waits until the lease has expired, or must be considered expired because it could not be renewed.
    /// Returns the reason.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn lost(&self) -> Error {
        let mut lost = self.lost.clone();
        match lost.wait_for(Option::is_some).await {
            Ok(why) => why.clone().unwrap_or(Error::Closed),
            // The task was aborted or its runtime is shutting down.
            Err(_) => Error::Closed,
        }
    }

    /// Waits for the result of `step`. Fails if the session is lost first.
    pub(crate) async fn unless_lost<T>(&self, step: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            outcome = step => outcome,
            why = self.lost() => Err(why),
        }
    }

    /// Ends the session: revokes the lease, which releases all its locks and leaderships.
    ///
    /// # Cancel safety
    /// Not cancel safe: the lease may not be revoked. Its locks then last until it expires.
    ///
    /// # Errors
    /// As [`lease_revoke`](Client::lease_revoke). In any case the lease is no longer renewed.
    pub async fn close(self) -> Result<LeaseRevokeResponse> {
        self.renewal.abort();
        self.client.lease_revoke(self.lease).await
    }
}
