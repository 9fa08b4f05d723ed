//! Leases: keys that are deleted when their owner no longer keeps them alive.
//!
//! ```no_run
//! # async fn example(client: etcd_rs_client::Client) -> etcd_rs_client::Result<()> {
//! use etcd_rs_client::LeaseId;
//!
//! let granted = client.lease_grant(10).await?;
//! let lease = LeaseId::new(granted.id);
//! client.put("service/a", "10.0.0.1").lease(lease).await?;
//! let mut keeper = client.lease_keep_alive(lease);
//! while let Some(renewed) = keeper.next().await {
//!     println!("{} more seconds", renewed?.ttl);
//! }
//! # Ok(()) }
//! ```

pub(crate) mod keeper;

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use api::LeaseId;
use api::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use tokio::sync::mpsc;
use tokio_stream::Stream;

use crate::lease::keeper::{KeeperCommand, KeeperKey};
use crate::retry::{Repeat, unary};
use crate::{Client, Error, Result};

/// The maximum number of unread responses that a keeper buffers.
const UNREAD_MAX: usize = 16;

impl Client {
    /// Grants a lease with this time to live in seconds. The server chooses the id and may increase the time.
    ///
    /// # Errors
    /// Any of [`Error`], as for all methods below.
    pub async fn lease_grant(&self, ttl: i64) -> Result<LeaseGrantResponse> {
        self.lease_grant_as(LeaseId::NONE, ttl).await
    }

    /// Grants a lease with the given id.
    pub async fn lease_grant_as(&self, id: LeaseId, ttl: i64) -> Result<LeaseGrantResponse> {
        unary!(self, Repeat::Unsafe, lease.lease_grant(LeaseGrantRequest { ttl, id: id.get() })).await
    }

    /// Revokes a lease and deletes its keys.
    pub async fn lease_revoke(&self, id: LeaseId) -> Result<LeaseRevokeResponse> {
        unary!(self, Repeat::Unsafe, lease.lease_revoke(LeaseRevokeRequest { id: id.get() })).await
    }

    /// Keeps a lease alive until the returned keeper is dropped. All keepers of a client share one stream.
    #[must_use]
    pub fn lease_keep_alive(&self, id: LeaseId) -> LeaseKeeper {
        static NEXT_KEY: AtomicU64 = AtomicU64::new(0);
        let commands = self.keep_alive_commands().clone();
        let key = KeeperKey(NEXT_KEY.fetch_add(1, Ordering::Relaxed));
        let (sender, answers) = mpsc::channel(UNREAD_MAX);
        // If the task has ended, the sender is dropped, which ends the keeper.
        commands.send(KeeperCommand::Keep { key, id, answers: sender }).unwrap_or(());
        LeaseKeeper { key, id, answers, ended: false, commands }
    }

    /// Renews a lease once.
    ///
    /// # Errors
    /// [`api::status::LEASE_NOT_FOUND`] if the lease does not exist.
    pub async fn lease_keep_alive_once(&self, id: LeaseId) -> Result<LeaseKeepAliveResponse> {
        let answer = self.lease_keep_alive_each(&[id]).await?.pop().filter(|answer| answer.ttl > 0);
        answer.ok_or_else(|| tonic::Status::not_found(api::status::LEASE_NOT_FOUND.text()).into())
    }

    /// Renews each of these leases once, on one stream. The TTL in a response is 0 if that lease does not exist.
    pub async fn lease_keep_alive_each(&self, ids: &[LeaseId]) -> Result<Vec<LeaseKeepAliveResponse>> {
        let call = self.unary(Repeat::Harmless, (), |stub, signed| async move {
            let requests: Vec<_> = ids.iter().map(|id| LeaseKeepAliveRequest { id: id.get() }).collect();
            let stream = signed.map(|()| tokio_stream::iter(requests));
            let mut responses = stub.lease().lease_keep_alive(stream).await?.into_inner();
            let mut answers = Vec::with_capacity(ids.len());
            while answers.len() < ids.len() {
                let closed = || tonic::Status::unavailable("the server closed the keep-alive stream");
                answers.push(responses.message().await?.ok_or_else(closed)?);
            }
            Ok(tonic::Response::new(answers))
        });
        call.await
    }

    /// The remaining time to live of a lease, and with `keys` the attached keys. The time is -1 if the lease
    /// does not exist.
    pub async fn lease_time_to_live(&self, id: LeaseId, keys: bool) -> Result<LeaseTimeToLiveResponse> {
        let request = LeaseTimeToLiveRequest { id: id.get(), keys };
        unary!(self, Repeat::Harmless, lease.lease_time_to_live(request)).await
    }

    /// All leases, sorted by their expiry.
    pub async fn leases(&self) -> Result<LeaseLeasesResponse> {
        unary!(self, Repeat::Harmless, lease.lease_leases(LeaseLeasesRequest {})).await
    }
}

/// Keeps one lease alive by renewing it after each third of its time to live. This works whether or not the
/// responses are read; only the first few unread ones are buffered.
///
/// Dropping the keeper stops the renewal but does not revoke the lease.
#[derive(Debug)]
pub struct LeaseKeeper {
    key: KeeperKey,
    id: LeaseId,
    answers: mpsc::Receiver<Result<LeaseKeepAliveResponse>>,
    /// Whether the last item was returned.
    ended: bool,
    commands: mpsc::UnboundedSender<KeeperCommand>,
}

impl LeaseKeeper {
    /// The id of the lease.
    #[must_use]
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// The next renewal. An error is the last item: [`Error::LeaseExpired`] if the lease has expired, or
    /// could not be renewed within its time to live and must be considered expired.
    ///
    /// # Cancel safety
    /// Cancel safe: no renewal is lost.
    pub async fn next(&mut self) -> Option<Result<LeaseKeepAliveResponse>> {
        std::future::poll_fn(|cx| self.poll(cx)).await
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<LeaseKeepAliveResponse>>> {
        let item = std::task::ready!(self.answers.poll_recv(cx));
        let last = !matches!(item, Some(Ok(_)));
        if std::mem::replace(&mut self.ended, last) {
            return Poll::Ready(None);
        }
        // The last item is missing if the task has ended, or if the channel was full.
        let missing =
            || if self.commands.is_closed() { Error::Closed } else { Error::LeaseExpired { id: self.id } };
        Poll::Ready(Some(item.unwrap_or_else(|| Err(missing()))))
    }
}

impl Stream for LeaseKeeper {
    type Item = Result<LeaseKeepAliveResponse>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll(cx)
    }
}

impl Drop for LeaseKeeper {
    fn drop(&mut self) {
        // Fails if the task has ended, which then renews nothing.
        self.commands.send(KeeperCommand::Release { key: self.key, id: self.id }).unwrap_or(());
    }
}
