//! The calls of a node that only a [`Replica`](crate::Replica) makes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;

use super::Node;
use crate::disk_space;
use crate::error::Error;
use crate::network::wire::{self, CallMessage};
use crate::types::membership::Membership;

impl Node {
    /// Waits until this member has applied all that any member had applied before. Returns `None` if the node stops.
    pub(crate) async fn catch_up(&self) -> Option<()> {
        self.wait_applied(self.read_index().await.ok()?).await.ok()
    }

    /// The membership that openraft has now. [`membership`](Self::membership) follows a moment later.
    pub(crate) fn newest_membership(&self) -> Membership {
        Membership::of_raft(self.inner.raft.server_metrics().borrow_watched().membership_config.membership())
    }

    /// Sends an empty [request](Self::call) to a process that is no member yet.
    pub(crate) async fn call_at(&self, id: u64, url: &str, timeout: Duration) -> Option<Bytes> {
        let call = self.inner.links.unary_at::<_, CallMessage>(id, url, wire::CALL, CallMessage::default());
        Some(tokio::time::timeout(timeout, call).await.ok()?.ok()?.body)
    }

    /// Purges the log after the application has flushed by itself: as configured, at least `upto` this index, and to
    /// `bytes_max`.
    pub(crate) async fn purge_flushed(&self, upto: Option<u64>, bytes_max: usize) {
        let purged = async {
            self.inner.raft.trigger().snapshot().await.ok();
            if upto.is_some() {
                disk_space::purge(&self.inner.raft, &self.inner.log, upto).await?;
            }
            self.limit_log(bytes_max).await
        };
        if let Err(error) = purged.await {
            tracing::warn!(%error, "cannot free the disk space of the log");
        }
    }

    /// Stops the member for an error of the application outside the apply thread.
    pub(crate) fn fail(&self, operation: &'static str, error: io::Error) {
        self.inner.failure.set(Error::Application { operation, source: Arc::new(error) });
    }
}
