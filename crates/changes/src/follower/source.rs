//! The calls to the member, and the differences between its versions.

use std::fs::File;
use std::io;
use std::time::Duration;

use api::etcdserverpb::{SnapshotResponse, WatchResponse};
use api::internal::{HistoryQuota, PrefixQuota};
use api::{LeaseId, status};
use client::{Client, Code};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{Clock, within};
use crate::{Discontinuity, Lease, QuotaList, Result, Snapshot, UsersVersion};

/// The timeout of a short call.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time until a request for progress is repeated.
const PROGRESS_PAUSE: Duration = Duration::from_millis(200);
/// The number of lease lookups in flight.
const LOOKUPS_IN_FLIGHT: usize = 64;
/// etcd sends a late watcher 1,000 revisions at a time, and each time reads the whole backlog under a lock that delays
/// writes. Beyond this many revisions a snapshot costs the source less.
const ETCD_BACKLOG_MAX: i64 = 100_000;

/// One member of the source. Each call has a timeout, and fails with [`Error::Source`](crate::Error::Source).
#[derive(Clone, Debug)]
pub struct Source {
    pub(super) client: Client,
    pub(super) cluster: u64,
    pub(super) is_before_3_6: bool,
    pub(super) is_etcd: bool,
    /// Whether the reader of the stream cannot take a new snapshot instead.
    pub(super) is_irreplaceable: bool,
}

impl Source {
    /// Opens a connection to the member at `endpoint`, with the options of `client`.
    pub async fn connect(client: &Client, endpoint: &str) -> Result<Self> {
        let client = within(CALL_TIMEOUT, client.only(endpoint)).await?;
        let status = within(CALL_TIMEOUT, client.status()).await?;
        let is_etcd = supported(within(CALL_TIMEOUT, client.stored_limits()).await)?.is_none();
        let is_before_3_6 = ["3.3.", "3.4.", "3.5."].iter().any(|old| status.version.starts_with(old));
        let cluster = status.header.unwrap_or_default().cluster_id;
        Ok(Self { client, cluster, is_before_3_6, is_etcd, is_irreplaceable: false })
    }

    /// The client of this member alone.
    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// The id of the cluster.
    #[must_use]
    pub const fn cluster(&self) -> u64 {
        self.cluster
    }

    /// Whether the member reports a version before etcd 3.6.
    #[must_use]
    pub const fn is_before_3_6(&self) -> bool {
        self.is_before_3_6
    }

    /// Whether the member is an etcd, or an etcd-rs from before quotas.
    #[must_use]
    pub const fn is_etcd(&self) -> bool {
        self.is_etcd
    }

    /// Receives a snapshot into an empty file.
    pub async fn snapshot(&self, file: File) -> Result<Snapshot> {
        Snapshot::receive(&self.client, &Clock::default(), file).await
    }

    /// Passes each piece of a snapshot to `write`, and then checks the hash.
    pub async fn snapshot_pieces(
        &self,
        write: impl FnMut(&SnapshotResponse) -> io::Result<()>,
    ) -> Result<()> {
        crate::snapshot::receive_pieces(&self.client, &Clock::default(), write).await.map(drop)
    }

    /// Fails if the source is an etcd and the backlog exceeds `ETCD_BACKLOG_MAX` revisions.
    pub(super) fn check_backlog(&self, revisions: i64) -> Result<(), Discontinuity> {
        if self.is_etcd && !self.is_irreplaceable && revisions > ETCD_BACKLOG_MAX {
            Err(Discontinuity::FarBehind(revisions))
        } else {
            Ok(())
        }
    }

    /// The current revision, by a linearizable read. An etcd-rs that a promotion has fenced serves only this read.
    pub async fn revision(&self) -> Result<i64> {
        let response = within(CALL_TIMEOUT, self.client.get("\0").count_only()).await?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Whether the compacted revision is above this revision.
    pub(super) async fn is_compacted(&self, revision: i64) -> Result<bool> {
        let read = self.client.get("\0").revision(revision).serializable().count_only();
        match within(CALL_TIMEOUT, read).await {
            Ok(_) => Ok(false),
            Err(error) if error.is(status::COMPACTED) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    /// The compacted revision, which was `known` before; 0 for none. The API has no call for it, so this bisects up to
    /// `current`. A concurrent compaction may be found only by the next call.
    pub(super) async fn compacted(&self, known: i64, current: i64) -> Result<i64> {
        let mut gone = known.max(1);
        let mut kept = current;
        if !self.is_compacted(gone).await? {
            return Ok(known);
        }
        while kept - gone > 1 {
            let middle = gone + (kept - gone) / 2;
            if self.is_compacted(middle).await? { gone = middle } else { kept = middle }
        }
        Ok(kept)
    }

    /// Whether a revision that is not compacted has an event. After a restore by prefix, the earlier ones may have none.
    pub(super) async fn has_event(&self, revision: i64) -> Result<bool> {
        if self.is_etcd {
            return Ok(true);
        }
        let asking = async {
            let mut watch =
                self.client.watch("").prefix().start_revision(revision).fragment().direct().await?;
            loop {
                watch.request_progress();
                if let Ok(response) = tokio::time::timeout(PROGRESS_PAUSE, watch.next()).await {
                    let WatchResponse { header, events, .. } = response?;
                    match events.first().and_then(|event| event.kv.as_ref()) {
                        Some(first) => return Ok(first.mod_revision == revision),
                        None if header.unwrap_or_default().revision >= revision => return Ok(false),
                        None => tokio::time::sleep(PROGRESS_PAUSE).await,
                    }
                }
            }
        };
        Ok(within(CALL_TIMEOUT, asking).await?)
    }

    /// Looks up the granted TTL of leases.
    pub async fn leases(&self, ids: Vec<i64>) -> Result<Vec<Lease>> {
        let lookups = stream::iter(ids).map(|id| async move {
            let response =
                within(CALL_TIMEOUT, self.client.lease_time_to_live(LeaseId::new(id), false)).await?;
            Ok(Lease::new(id, response.granted_ttl))
        });
        lookups.buffered(LOOKUPS_IN_FLIGHT).try_collect().await
    }

    /// The ids of all leases, in ascending order.
    pub(super) async fn lease_ids(&self) -> Result<Vec<i64>> {
        let response = within(CALL_TIMEOUT, self.client.leases()).await?;
        let mut ids: Vec<i64> = response.leases.iter().map(|lease| lease.id).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// The state of users and roles; `None` for etcd 3.4.
    pub async fn users(&self) -> Result<Option<UsersVersion>> {
        let response = supported(within(CALL_TIMEOUT, self.client.auth_status()).await)?;
        Ok(response.map(|status| UsersVersion { revision: status.auth_revision, enabled: status.enabled }))
    }

    /// The quotas; `None` for an etcd.
    pub async fn quotas(&self) -> Result<Option<QuotaList>> {
        if self.is_etcd {
            return Ok(None);
        }
        let limits = within(CALL_TIMEOUT, self.client.stored_limits()).await?.limits;
        let limits = limits.into_iter().filter_map(|limit| Some((limit.quota?, limit.history_bytes)));
        let quotas = limits.map(|(quota, history_bytes)| {
            let bytes = quota.bytes.unsigned_abs();
            let keys = quota.keys.unsigned_abs();
            let quota = Some(PrefixQuota { prefix: quota.prefix, bytes, keys });
            HistoryQuota { quota, history_bytes: history_bytes.unsigned_abs() }
        });
        Ok(Some(QuotaList { quotas: quotas.collect() }))
    }
}

/// The response, or `None` if the member does not have the call.
fn supported<T>(result: client::Result<T>) -> client::Result<Option<T>> {
    match result {
        Err(error) if error.code() == Some(Code::Unimplemented) => Ok(None),
        result => result.map(Some),
    }
}
